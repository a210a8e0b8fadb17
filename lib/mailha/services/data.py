# SPDX-License-Identifier: GPL-2.0-or-later
"""The directories with the data: whether they are mounted, and whether they take any more mail."""

from __future__ import annotations

import errno
import os
from typing import Iterable

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.services.service import Group

MARKER = ".mailha-data"
"""A file of this name says: this directory is the data, though it is no mount point."""

LEAST_FREE = 15_360_000
"""Bytes: 1.5 times the default message_size_limit of Postfix."""

DISK_TIMEOUT = 5.0
"""Seconds that the data's disks may take to say how full they are."""

_TEST_SIZE = 1 << 16
"""Bytes that are written to test a quota: so few that nobody else runs out of space meanwhile."""


class NotMounted(errors.Failed):
    """A directory that should hold the data does not."""


def require(machine: Machine, directory: str, *, timeout: float) -> str:
    """Return where the disk is mounted that the data lies on.

    Mail software makes what it does not find: on the empty directory below a mount, Kopano creates
    a new attachments directory on the node's own disk, and a failover later nobody knows where
    which mail is.

    The directory must be a mount point, and not one for a directory of the node's own root file
    system, or have the marker in it; and one can write to it.

    Symbolic links on the way to it are followed on local file systems only. timeout: seconds for
    everything that touches a disk.

    Raises NotMounted, errors.Failed for a wrong path, and mailha.node.paths.DiskSilent.
    """
    real = paths.resolve(machine, directory, timeout=timeout,
                         accept=lambda mount: mounts.is_local(mount)
                         or mount.mount_point == mounts.lexical(directory))
    table = mounts.mounts(machine)
    mount = table.find(real)
    at = f"'{directory}'" if real == directory else f"'{directory}' (in truth '{real}')"
    if mount.mount_point != real and not _is_marked(machine, real, timeout):
        raise NotMounted(
            f"{at} is no mount point: it lies on {mount.source} ({mount.fstype}), mounted at "
            f"'{mount.mount_point}', and has no file {MARKER}",
            remedy="let the cluster mount the data there first (ocf:heartbeat:Filesystem, earlier "
                   "in the group)" + ("" if mount.mount_point == "/" else f", or, where this disk "
                                      f"is the data's, create '{real}/{MARKER}'"))
    if mount.mount_point == real != "/" and mount.device == table.find("/").device \
            and not _is_marked(machine, real, timeout):
        raise NotMounted(
            f"{at} is '{mount.root}' of this node's own root file system, bound there: it was "
            "bound before the disk was mounted that it is meant to come from",
            remedy="let the cluster mount the disk first and then bind the directory "
                   "(ocf:heartbeat:Filesystem for both, not /etc/fstab), or, where the data is "
                   f"meant to be on the node's own disk, create '{real}/{MARKER}'")
    if mount.read_only:
        raise NotMounted(f"{at} is mounted read-only from {mount.source}",
                         remedy="find out why in the kernel's log, check the file system, and "
                                "mount it again")
    if mount.deleted:
        raise NotMounted(f"the directory that is mounted at {at} has been removed",
                         remedy="unmount it and mount the data again")
    return mount.mount_point


def _is_marked(machine: Machine, directory: str, timeout: float) -> bool:
    """Return whether the marker is in the directory."""
    def marker() -> bytes:
        return b"yes" if machine.files.exists(os.path.join(directory, MARKER)) else b"no"

    try:
        return paths.touch(machine, directory, marker, timeout) == b"yes"
    except ChildFailed as error:
        raise NotMounted(f"cannot look into '{directory}': {error.reason}") from None


def find(machine: Machine, where: Iterable[str], timeout: float) -> errors.Degraded | None:
    """Return the first of the directories that takes no more mail, as a finding; None for none.

    Cyrus and Kopano refuse mail (451) when a write fails, and know no limit before that. Postfix
    refuses all of it when its queue has less than 1.5 times message_size_limit left (queue_minfree
    in postconf(5)). What counts is absolute: one percent of a large disk lasts for months.

    Where that cannot be found out, as on NFS with quotas, the directory counts as good. timeout:
    seconds for all of them. Raises mailha.node.paths.DiskSilent and ChildFailed.
    """
    places = list(where)

    def look() -> bytes:
        for place in places:
            reason = _why_full(machine.root + place)
            if reason:
                return os.fsencode(f"'{place}' is full, so mail is refused: {reason}")
        return b""

    found = paths.touch(machine, ", ".join(places), look, timeout)
    return errors.Degraded(os.fsdecode(found), remedy="make room there, or call 'mailha grow'; "
                           "what was refused waits at its senders, and the cluster leaves the mail "
                           "server alone") if found else None


def directories(call: Call, group: Group) -> list[str]:
    """Return a directory on each disk with data of the group."""
    return [*group.mount_points] or [each for each in [call.parameters.get("data_dir")] if each]


def full_disk(call: Call, machine: Machine, places: Iterable[str]) -> errors.Degraded | None:
    """Return which disk of the data takes no more mail; None if none, or if that is not known."""
    try:
        return find(machine, places, min(DISK_TIMEOUT, call.left() / 2))
    except errors.MailhaError as error:
        call.log.warning(error.reason)
        return None


def _why_full(directory: str) -> str:
    """Return why nothing more can be written in the directory, "" if it can.

    Raises OSError for an I/O error.
    """
    try:
        user = _user_of(directory)
        room = os.statvfs(directory)
        # Some blocks are reserved for root, who writes the mail of BlueMind's core.
        left = (room.f_bavail if user else room.f_bfree) * room.f_frsize
        if left < LEAST_FREE:
            return f"{left >> 20} MiB left"
        _write(directory, user)
    except OSError as error:
        if error.errno == errno.EDQUOT:
            return f"the quota of user number {user} is used up"
        if error.errno == errno.ENOSPC:
            return "no more files can be made"
        if error.errno == errno.EIO:
            raise
    return ""


def _user_of(directory: str) -> int:
    """Return the number of the user who writes there: the first owner who is not root, if any.

    The top directory of a disk mostly belongs to root.
    """
    owner = os.stat(directory).st_uid
    with os.scandir(directory) as entries:
        return owner or next((each.stat(follow_symlinks=False).st_uid for each in entries
                              if each.stat(follow_symlinks=False).st_uid), 0)


def _write(directory: str, user: int) -> None:
    """Allocate a nameless file on the disk as the user. Raises OSError if that is impossible."""
    file = os.open(directory, os.O_TMPFILE | os.O_WRONLY | os.O_CLOEXEC, 0o600)
    try:
        os.fchown(file, user, -1)
        # Quotas do not hold for root, not even where the file belongs to somebody else.
        os.seteuid(user)
        os.posix_fallocate(file, 0, _TEST_SIZE)
        os.fsync(file)
    finally:
        os.seteuid(os.getuid())
        os.close(file)
