# SPDX-License-Identifier: GPL-2.0-or-later
"""Check that the data directories are mounted, writable and not full."""

from __future__ import annotations

import contextlib
import errno
import os
from typing import Iterable

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.services import contents
from mailha.services.service import Group

MARKER = ".mailha-data"
"""A file with this name marks a directory as the data directory even if it is not a mount point."""

MIN_FREE = 15_360_000
"""The minimum free space in bytes: 1.5 times Postfix's default message_size_limit."""

DISK_TIMEOUT = 5.0
"""Timeout for checking whether the data disks are full, in seconds."""

PROBE_PREFIX = ".mailha-probe."
"""The name of the test file on file systems without O_TMPFILE. The node's name is appended,
because nodes may share the disk (GFS2)."""

_TEST_SIZE = 1 << 16
"""Bytes allocated to test a quota. This is kept small, so that the test does not cause another
process to run out of space."""

_BLOCK_SIZE = 4096

_OUT_OF_RESOURCES = (errno.EAGAIN, errno.ENOMEM, errno.EMFILE, errno.ENFILE)
"""Errors caused by a resource shortage on the machine rather than by the disk."""


class DiskFailed(errors.Failed):
    """A write to the disk failed, and the disk is not full."""


class NotMounted(errors.Failed):
    """The data is not mounted at its directory, or the mount is unusable."""

    is_lasting = True
    protects_data = True


def require(machine: Machine, directory: str, *, timeout: float) -> str:
    """Check that the data is mounted at a directory, and return the mount point.

    This is needed because mail software creates missing directories. On an empty mount point,
    Kopano creates a new attachments directory on the system disk, and after the next failover the
    mail is split between two disks.

    The directory must be writable. It must be a mount point, contain the MARKER file, or exist in
    a directory that site-mounts has mounted. A bind mount from the root file system does not count
    as a mount point. Symbolic links are followed only on local file systems.

    timeout: the timeout for each disk access, in seconds.

    Raises NotMounted, errors.Failed for an invalid path, or mailha.node.paths.DiskTimedOut.
    """
    real_path = paths.resolve(machine, directory, timeout=timeout,
                              accept=lambda mount: mounts.is_local(mount)
                              or mount.mount_point == mounts.normalize_path(directory))
    table = mounts.mounts(machine)
    mount = table.find(real_path)
    name = f"'{directory}'" if real_path == directory \
        else f"'{directory}' (resolves to '{real_path}')"
    if mount.mount_point != real_path and not _is_marked(machine, real_path, timeout) \
            and not _moves_with_site(machine, table, directory, real_path, timeout):
        alternative = "" if mount.mount_point == "/" \
            else f", or, if this is the data disk, create '{real_path}/{MARKER}'"
        raise NotMounted(
            f"{name} is not a mount point: it is on {mount.source} ({mount.fstype}), mounted at "
            f"'{mount.mount_point}', and has no file {MARKER}",
            remedy="let the cluster mount the data there first (ocf:heartbeat:Filesystem, earlier "
                   f"in the group){alternative}")
    if mount.mount_point == real_path != "/" and mount.device == table.find("/").device \
            and not _is_marked(machine, real_path, timeout):
        raise NotMounted(
            f"{name} is a bind mount of '{mount.root}' from this node's root file system: it was "
            "bound before the data disk was mounted",
            remedy="let the cluster mount the disk first and then bind the directory "
                   "(ocf:heartbeat:Filesystem for both, not /etc/fstab), or, if the data is "
                   f"meant to be on the system disk, create '{real_path}/{MARKER}'")
    if mount.read_only:
        raise NotMounted(f"{name} is mounted read-only from {mount.source}",
                         remedy="find the cause in the kernel log, check the file system, and "
                                "mount it again")
    if mount.deleted:
        raise NotMounted(f"the directory that is mounted at {name} has been removed",
                         remedy="unmount it and mount the data again")
    return mount.mount_point


def _moves_with_site(machine: Machine, table: mounts.MountTable, directory: str, real_path: str,
                     timeout: float) -> bool:
    """Return True if a directory is within one that site-mounts has mounted from the mail disk."""
    def has_data() -> bytes:
        # An empty directory that no link leads to may be the mount point of another disk.
        is_linked = real_path != mounts.normalize_path(directory)
        found = machine.files.exists(real_path) if is_linked else machine.files.names(real_path)
        return b"yes" if found else b"no"

    mount = table.find(real_path)
    if mount.mount_point not in contents.directories(machine):
        return False
    disk = table.find(contents.read(machine).mounts[mount.mount_point])
    return mount.device == disk.device != table.find("/").device \
        and paths.access_in_child(machine, real_path, has_data, timeout) == b"yes"


def _is_marked(machine: Machine, directory: str, timeout: float) -> bool:
    """Return True if the directory contains MARKER."""
    def marker() -> bytes:
        return b"yes" if machine.files.exists(os.path.join(directory, MARKER)) else b"no"

    try:
        return paths.access_in_child(machine, directory, marker, timeout) == b"yes"
    except ChildFailed as error:
        raise NotMounted(f"cannot access '{directory}': {error.reason}") from None


def find_full(machine: Machine, directories_to_check: Iterable[str],
              timeout: float) -> errors.Degraded | None:
    """Write to each directory, and return a finding for the first full one; None if none is full.

    A directory is full if a write fails for lack of space, because Cyrus and Kopano then refuse
    mail (451). It is also full if less than MIN_FREE is left, because Postfix already refuses all
    mail at that point (queue_minfree in postconf(5)). MIN_FREE is a size rather than a percentage,
    because one percent of a large disk lasts for months.

    A directory that cannot be tested, for example on NFS with quotas, counts as not full.

    timeout: the total time for all directories, in seconds.

    Raises mailha.node.paths.DiskTimedOut or ChildFailed.
    """
    places = list(directories_to_check)

    def check_all() -> bytes:
        for place in places:
            reason = _why_full(machine.root + place)
            if reason:
                return os.fsencode(_full_message(place, reason))
        return b""

    message = paths.access_in_child(machine, ", ".join(places), check_all, timeout)
    if not message:
        return None
    return errors.Degraded(
        os.fsdecode(message),
        remedy="free some space there, or run 'mailha grow'; the senders keep the refused mail and "
               "retry, and the cluster does not restart the mail server")


def probe_write(machine: Machine, path: str, *, timeout: float, mount_point: str) -> str:
    """Write to the disk that holds a path. Return a warning if the disk is full, otherwise "".

    Only a write reveals a failed disk: reads may be served from the cache for hours, and /proc and
    /sys do not show the failure. Unlike find_full(), this function treats every write error other
    than a lack of space as a disk failure.

    If path is a file or does not exist, the nearest directory above it is used, up to mount_point.
    The timeout is in seconds.

    Raises DiskFailed, paths.DiskTimedOut on timeout, or errors.Failed if this machine is out of
    memory, file descriptors or processes.
    """
    def write() -> bytes:
        directory, top = machine.root + path, machine.root + mount_point
        while not os.path.isdir(directory) and directory != top:
            directory = os.path.dirname(directory)
        return _write(directory, _user_of(directory), allow_named=True).encode()

    try:
        reason = paths.access_in_child(machine, path, write, timeout).decode()
    except ChildFailed as error:
        if error.errno in (0, *_OUT_OF_RESOURCES):
            raise
        raise DiskFailed(f"cannot write to the disk of '{path}': {os.strerror(error.errno)}",
                         remedy="look for disk errors in the kernel log, and check the file "
                                "system") from None
    return _full_message(path, reason) if reason else ""


def directories(call: Call, group: Group) -> list[str]:
    """Return one directory on each disk that holds data for the group."""
    return [*group.mount_points] or [path for path in [call.parameters.get("data_dir")] if path]


def find_full_or_warn(call: Call, machine: Machine, places: Iterable[str],
                      timeout: float = DISK_TIMEOUT
                      ) -> errors.Degraded | None:
    """Return a finding for the first full disk; None if no disk is full or the check fails."""
    try:
        return find_full(machine, places, min(timeout, call.time_left() / 2))
    except errors.MailhaError as error:
        call.log.warning(error.reason)
        return None


def _full_message(directory: str, reason: str) -> str:
    return f"'{directory}' is full, so mail is refused: {reason}"


def _why_full(directory: str) -> str:
    """Return why the directory is full, "" if it is not. Raises OSError for an I/O error."""
    try:
        uid = _user_of(directory)
        usage = os.statvfs(directory)
        # Some blocks are reserved for root. They count as free only if root writes the mail, as
        # BlueMind's core does.
        free = (usage.f_bavail if uid else usage.f_bfree) * usage.f_frsize
        return f"{free >> 20} MiB left" if free < MIN_FREE else _write(directory, uid)
    except OSError as error:
        if error.errno == errno.EIO:
            raise
        return ""


def _user_of(directory: str) -> int:
    """Return the uid that writes to the directory: the first owner other than root, else 0.

    That owner is usually the directory's own. But the top directory of a disk tends to belong to
    root, so the owners of its entries are checked as well.
    """
    owner = os.stat(directory).st_uid
    with os.scandir(directory) as entries:
        for entry in entries:
            if owner:
                break
            with contextlib.suppress(FileNotFoundError):
                owner = entry.stat(follow_symlinks=False).st_uid
    return owner


def _write(directory: str, uid: int, allow_named: bool = False) -> str:
    """Write and sync a temporary file as the user. Return why the disk is full, "" if it is not.

    allow_named: see _open_temporary().

    Raises OSError for any other error.
    """
    file = None
    try:
        file = _open_temporary(directory, allow_named)
        if file is not None:
            _switch_to_user(uid, file)
            os.posix_fallocate(file, 0, _TEST_SIZE)
            os.write(file, bytes(_BLOCK_SIZE))
            os.fsync(file)
    except OSError as error:
        if error.errno == errno.EDQUOT:
            return f"the quota of uid {uid} is exceeded"
        if error.errno == errno.ENOSPC:
            return "cannot create any more files"
        raise
    finally:
        os.seteuid(os.getuid())
        if file is not None:
            os.close(file)
    return ""


def _open_temporary(directory: str, allow_named: bool) -> int | None:
    """Open an unnamed file. Return None if another write test is using the named file right now.

    allow_named: on a file system without O_TMPFILE (GFS2, OCFS2), create a named file and unlink
        it at once.

    Raises OSError.
    """
    path = f"{directory}/{PROBE_PREFIX}{os.uname().nodename}"
    if allow_named:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)         # left by a killed write test, possibly from an older release
    try:
        return os.open(directory, os.O_TMPFILE | os.O_WRONLY | os.O_CLOEXEC, 0o600)
    except OSError as error:
        if not allow_named or error.errno != errno.EOPNOTSUPP:
            raise
    try:
        # O_EXCL, because the owner of the directory may have put a symbolic link there.
        file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    except FileExistsError:
        return None
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)
    return file


def _switch_to_user(uid: int, file: int) -> None:
    """Give the file to the user and switch to that uid, where permitted. Raises OSError."""
    try:
        os.fchown(file, uid, -1)
        # Quotas do not apply to root, even if another user owns the file, so write as that user.
        os.seteuid(uid)
    except OSError as error:
        if error.errno not in (errno.EPERM, errno.EINVAL):
            raise
