# SPDX-License-Identifier: GPL-2.0-or-later
"""Enable synchronous writes in a directory, for mail servers that do not fsync their messages.

Kopano stores the body of every message in a file, and does not sync that file even with
attachment_files_fsync. Its database does commit the message. After a power loss, messages from the
last 30 seconds are therefore listed but empty (measured: 1,295 of 1,295). BlueMind 5 does not sync
its message files either.

The directories of these files get the 'S' flag of chattr(1). On ext4 and XFS, new files inherit the
flag and are written synchronously (measured: 100 of 100 were intact).
"""

from __future__ import annotations

import shlex

from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine

# File systems on which files inherit the 'S' flag. On btrfs and tmpfs they do not (measured).
_INHERITING_FILE_SYSTEMS = ("ext2", "ext3", "ext4", "xfs")
_KINDS_ON_DISKS = (mounts.DISK, mounts.CLUSTER, mounts.POOL)


def require_possible(machine: Machine, path: str, timeout: float) -> None:
    """Raise errors.NotAllowedHere if a power cut would empty the new files below a directory."""
    mount = paths.locate(machine, path, timeout).mount
    if mount.fstype in _INHERITING_FILE_SYSTEMS:
        return
    if mounts.kind_of(mount.fstype) not in _KINDS_ON_DISKS:
        return
    if _is_synchronous_mount(machine, mount, timeout):
        return
    remedy = "mount it with the 'sync' option, or use ext4 or XFS"
    if mount.fstype == "zfs":
        remedy = f"run 'zfs set sync=always {shlex.quote(mount.source)}'"
    raise errors.NotAllowedHere(
        f"a power cut would empty recent messages: {path} is on {mount.fstype}", remedy=remedy)


def enable(machine: Machine, path: str, levels: int, timeout: float) -> bool:
    """Enable synchronous writes below a directory. Return False if it does not exist yet.

    levels: the depth of the subdirectories that hold the files.
    timeout: the total time for all disk accesses, in seconds.

    Raises errors.Failed if synchronous writes cannot be enabled.
    """
    deadline = machine.clock.monotonic() + timeout
    mount = paths.locate(machine, path, timeout / 4).mount
    if _is_synchronous_mount(machine, mount, timeout / 4):
        return True
    if mount.fstype not in _INHERITING_FILE_SYSTEMS:
        raise _not_synchronous(path, levels, f"{mount.fstype} does not support chattr +S")
    try:
        lacking = _without_flag(machine, path, levels, timeout / 2)
        if lacking is None:
            return False
        if lacking:
            machine.children.run(["xargs", "-0", "chattr", "+S"], stdin=b"\0".join(lacking),
                                 timeout=deadline - machine.clock.monotonic())
    except ChildFailed as error:
        raise _not_synchronous(path, levels, error.reason) from None
    return True


def is_enabled(machine: Machine, path: str, timeout: float, levels: int = 2) -> bool:
    """Return True if new files are written synchronously, or if that is unknown. See enable()."""
    try:
        if _is_synchronous_mount(machine, paths.locate(machine, path, timeout).mount, timeout):
            return True
        return not _without_flag(machine, path, levels, timeout)
    except (ChildFailed, paths.DiskTimedOut):
        return True


def _is_synchronous_mount(machine: Machine, mount: mounts.Mount, timeout: float) -> bool:
    """Return True if the mount writes every file when it is closed or earlier, as NFS does."""
    if mount.fstype == "zfs":
        query = ["zfs", "get", "-H", "-o", "value", "sync", mount.source]
        try:
            return machine.children.run(query, timeout=timeout).stdout.strip() == b"always"
        except ChildFailed:
            return True     # a doubt must not stop the mail
    return "sync" in f"{mount.options},{mount.super_options}".split(",") \
        or mount.fstype.startswith("nfs")


def _without_flag(machine: Machine, path: str, levels: int, timeout: float) -> list[bytes] | None:
    """Return the directories that lack the flag, or None if the top one does not exist.

    The flag of a directory says nothing about those below it: a restore moves them in.
    """
    # The path may be a symbolic link, which is not followed unless "/." is added. A name with a
    # newline would forge a line of the output.
    command = ["find", f"{path}/.", "-maxdepth", str(levels), "-name", "*\n*", "-prune", "-o",
               "-type", "d", "-exec", "lsattr", "-d", "{}", "+"]
    try:
        output = machine.children.run(command, timeout=timeout).stdout
    except ChildFailed as error:
        if b"/.': No such file or directory" in error.stderr:
            return None
        raise
    lines = (line.partition(b" ") for line in output.split(b"\n") if line)
    return [directory for flags, _, directory in lines if b"S" not in flags]


def _not_synchronous(path: str, levels: int, reason: str) -> errors.Failed:
    return errors.Failed(
        f"a power loss can empty recent messages: {path} is not written synchronously ({reason})",
        remedy="mount it with the 'sync' option, or, on ext4 and XFS, run 'find "
               f"{path}/. -maxdepth {levels} -type d -exec chattr +S {{}} +'")
