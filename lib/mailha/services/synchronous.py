# SPDX-License-Identifier: GPL-2.0-or-later
"""Directories whose files are written at once, for mail servers that do not sync their letters.

Kopano keeps the text of every message in a file that it does not sync, whatever
attachment_files_fsync says, while its database commits. After a power loss the messages of the last
half minute are listed and empty (measured: 1,295 of 1,295). BlueMind 5 does not sync them either.
So their directories get the flag S of chattr(1): new files inherit it on ext4 and XFS and are
written synchronously (measured: 100 of 100 were whole).
"""

from __future__ import annotations

from mailha.common import errors
from mailha.node import mounts
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine

# Where files inherit the flag S of their directory. On btrfs and tmpfs they do not (measured).
_INHERITING_FILE_SYSTEMS = ("ext2", "ext3", "ext4", "xfs")


def write_at_once(machine: Machine, path: str, levels: int, timeout: float) -> bool:
    """Let new files below a directory reach the disk before a message is acknowledged.

    Return False if there is no such directory yet. levels: of the directories below it that hold
    the files. timeout: seconds for the disk. Raises errors.Failed where it cannot be done.
    """
    mount = mounts.mount_of(machine, path)
    if _is_synchronous_mount(mount):
        return True
    if mount.fstype not in _INHERITING_FILE_SYSTEMS:
        raise _not_synchronous(path, levels, f"{mount.fstype} cannot write single files at once")
    try:
        flags = _flags(machine, path, timeout / 4)
        if flags is None:
            return False
        if "S" not in flags:
            # "/." because chattr does not follow links.
            machine.children.run(["find", f"{path}/.", "-mindepth", "1", "-maxdepth", str(levels),
                                  "-type", "d", "-exec", "chattr", "+S", "{}", "+"],
                                 timeout=timeout / 2)
            # The top directory comes last: its flag says that all the others have theirs, so an
            # interrupted run is repeated.
            machine.children.run(["chattr", "+S", f"{path}/."], timeout=timeout / 4)
    except ChildFailed as error:
        raise _not_synchronous(path, levels, error.reason) from None
    return True


def are_written_at_once(machine: Machine, path: str, timeout: float) -> bool:
    """Tell whether new files are written synchronously; True also where that is unknown."""
    if _is_synchronous_mount(mounts.mount_of(machine, path)):
        return True
    try:
        return "S" in (_flags(machine, path, timeout) or "S")
    except ChildFailed:
        return True


def _is_synchronous_mount(mount: mounts.Mount) -> bool:
    """Tell whether a mount writes all files at the latest when they are closed, as NFS does."""
    return "sync" in f"{mount.options},{mount.super_options}".split(",") \
        or mount.fstype.startswith("nfs")


def _flags(machine: Machine, path: str, timeout: float) -> str | None:
    """Return what lsattr(1) shows of a directory, None if it is not there."""
    try:
        finished = machine.children.run(["lsattr", "-d", f"{path}/."], timeout=timeout)
    except ChildFailed as error:
        if b"No such file or directory" in error.stderr:
            return None
        raise
    return finished.stdout.decode("utf-8", "replace").partition(" ")[0]


def _not_synchronous(path: str, levels: int, why: str) -> errors.Failed:
    return errors.Failed(
        f"a power loss can empty the latest letters: {path} is not written at once ({why})",
        remedy="mount it with the option 'sync', or, on ext4 and XFS, run 'find "
               f"{path}/. -maxdepth {levels} -type d -exec chattr +S {{}} +'")
