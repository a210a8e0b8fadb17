# SPDX-License-Identifier: GPL-2.0-or-later
"""The queue of the mail service, mounted where Postfix expects it.

Each node has a queue of its own in the same directory, for the letters of its cron jobs and
monitoring. While the mail service runs here, the queue on the shared disk is mounted over it.

The queue directory is also Postfix's chroot. What other services and the administrator have put
there stays visible: it is bound to the same place in the shared queue first.
"""

from __future__ import annotations

import os
import pathlib
import shutil
import stat
from typing import Callable, Iterator, Sequence

from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.node.mounts import Table
from mailha.products.postfix import ownership
from mailha.products.postfix.ownership import MAILDROP
from mailha.services.contents import REHEARSAL

ACTIVE = "active"
"""The part with letters that are being delivered, which belongs to Postfix's user."""

PRIVATE = "private"
"""The part in which Dovecot has its sockets for Postfix, by nearly every guide."""

HELD = "hold"
"""The part with letters that somebody wants to look at before they go on. Their names have a number
that the disk gives; Postfix mends that when it starts."""


def directory(machine: Machine, timeout: float) -> str:
    """Return Postfix's queue_directory. Raises errors.Failed."""
    said = machine.children.run(["postconf", "-h", "queue_directory"], timeout=timeout).stdout
    return said.decode("utf-8", "surrogateescape").strip()


def mount(machine: Machine, shared: str, own: str, timeout: float) -> None:
    """Mount the shared queue over the node's own one, whose messages it takes along.

    Nothing of Postfix may run. Raises errors.Failed, also where the queue is a disk of the node:
    its messages would not move with the mail.
    """
    if mounts.is_mountpoint(machine, own):
        if _ask_disk(machine, lambda: _is_same(own, shared), timeout):
            return
        raise errors.Failed(f"{own} is a disk of its own, and the queue has to move with the mail",
                            remedy="with Postfix stopped, copy what is on it into the directory "
                                   "below it, and take it out of /etc/fstab")
    _unbind(machine, shared, own, timeout)
    # The queue of a rehearsal is discarded, so no message may move into it.
    is_rehearsal = machine.files.exists(REHEARSAL)
    if not is_rehearsal:
        # Deferred messages have an id of their queue. When they are requeued, postsuper
        # ends with an error where there is no maillog_file yet.
        machine.children.run(["postsuper", "-r", "ALL", "incoming", "active", "deferred"],
                             timeout=timeout, accept=(0, 1))
    local = _local_parts(machine, own, timeout)

    def take_along() -> bytes:
        os.makedirs(shared, 0o755, exist_ok=True)
        ownership.adopt(shared, os.stat(f"{own}/{ACTIVE}").st_uid)
        held = os.listdir(f"{own}/{HELD}") if os.path.isdir(f"{own}/{HELD}") else []
        for part in _parts(own):
            _copy_directory(own, shared, part)
        for part in local:
            _make_mount_point(own, shared, part)
        for part, names in (MAILDROP, os.listdir(f"{own}/{MAILDROP}")), (HELD, held):
            for name in () if is_rehearsal else names:
                _move_letter(f"{own}/{part}/{name}", f"{shared}/{part}/{name}")
        return b""

    machine.children.bounded(take_along, timeout=timeout)
    for part in local:
        # As a slave, its unmount leaves the original alone. Shared again, its unmount reaches the
        # mount namespaces of other services, which would keep the mail disk busy.
        for options in ["--bind", "--make-slave", f"{own}/{part}"], ["--make-shared"]:
            machine.children.run(["mount", *options, f"{shared}/{part}"], timeout=timeout)
    machine.children.run(["mount", "--rbind", shared, own], timeout=timeout)


def _local_parts(machine: Machine, own: str, timeout: float) -> list[str]:
    """Return the relative paths in the node's queue that stay visible, parents first.

    These are its mounts, the directories that are bound to another place, and the directories with
    sockets of other services. So those services go on, and may start before Postfix.
    """
    table = mounts.mounts(machine)
    device, root = _origin(table, own)
    paths = {f"{own}/{PRIVATE}", *(mount.mount_point for mount in table.below(own)),
             *(own + mount.root[len(root):] for mount in table
               if mount.device == device and mount.root.startswith(f"{root}/")),
             *(os.path.dirname(path) for path in machine.sockets.unix_listeners())}

    def search() -> bytes:
        # The kernel cannot bind a mount whose source was removed.
        parts = {os.path.relpath(path, own) for path in paths.union(_socket_directories(own, table))
                 if path.startswith(f"{own}/") and os.path.exists(path)
                 and not table.find(os.path.normpath(path)).deleted}
        return os.fsencode("\0".join(sorted(
            part for part in parts if part.split("/")[0] not in (*ownership.MESSAGES, MAILDROP))))

    return [*filter(None, os.fsdecode(machine.children.bounded(search, timeout=timeout))
                    .split("\0"))]


def _socket_directories(own: str, table: Table) -> Iterator[str]:
    """Yield the directories of the chroot with a socket, which may be bound through a link."""
    skipped = {*table.points(),
               *(f"{own}/{part}" for part in (*ownership.MESSAGES, MAILDROP, PRIVATE, "public"))}
    for parent, directories, names in os.walk(own):
        directories[:] = [name for name in directories if f"{parent}/{name}" not in skipped]
        if any(f"{parent}/{name}" not in skipped and pathlib.Path(parent, name).is_socket()
               for name in names):
            yield parent


def _origin(table: Table, path: str) -> tuple[str, str]:
    """Return the device that is visible at a path, and the path within its file system."""
    mount = table.find(path)
    inside = os.path.relpath(path, mount.mount_point)
    return mount.device, os.path.normpath(os.path.join(mount.root, inside))


def _ask_disk(machine: Machine, question: Callable[[], bool], timeout: float) -> bool:
    """Return the answer of a function that may hang on a dead disk. Raises errors.Failed."""
    return bool(machine.children.bounded(lambda: b"yes" if question() else b"", timeout=timeout))


def _is_same(own: str, shared: str) -> bool:
    """Tell whether the shared queue is what is mounted over the node's own one."""
    return os.path.exists(shared) and os.path.samefile(own, shared)


def unmount(machine: Machine, shared: str, own: str, timeout: float) -> None:
    """Unmount the shared queue, so that its disk can move. Raises errors.Failed.

    Any other file system at the queue directory stays. shared: "" if the parameter is wrong.
    """
    if shared == own:
        return      # the start has found it mounted
    table = mounts.mounts(machine)
    units = []
    if _is_ours(machine, table, shared, own, timeout):
        units = listeners(machine, own)
        if units:
            machine.children.run(["systemctl", "stop", *units], timeout=timeout)
        # This detaches the mounts below it, too. A shell that stands in it is no reason to fence
        # the node. It keeps the disk busy, and Filesystem ends it when the disk moves.
        machine.children.run(["umount", "--lazy", "--no-canonicalize", own], timeout=timeout)
    try:
        if shared:
            _unbind(machine, shared, own, timeout)
        _mount_again(machine, [mount.mount_point for mount in table.below(own)], timeout)
    finally:
        if units:
            machine.children.run(["systemctl", "start", *units], timeout=timeout)


def _is_ours(machine: Machine, table: Table, shared: str, own: str, timeout: float) -> bool:
    """Return whether a start has mounted what is visible at the queue directory."""
    if table.find(own).mount_point != own:
        return False
    # The table needs no disk. It cannot decide if queue_dir has a link, or its disk is unmounted.
    return bool(shared) and _origin(table, shared) == _origin(table, own) or _ask_disk(
        machine, lambda: _is_same(own, shared) or os.path.exists(f"{own}/{ownership.MARK}"),
        timeout)


def _unbind(machine: Machine, shared: str, own: str, timeout: float) -> None:
    """Unmount what a start has bound from the node's queue into the shared one.

    It is left by a start that was killed, and where mounts do not propagate.
    """
    table = mounts.mounts(machine)
    for mount in reversed(table.below(shared)):
        path = mount.mount_point
        if _origin(table, path) == _origin(table, own + path[len(shared):]):
            machine.children.run(["umount", "--lazy", "--no-canonicalize", path], timeout=timeout)


def _mount_again(machine: Machine, paths: Sequence[str], timeout: float) -> None:
    """Mount those of some paths that are in /etc/fstab and were only in the shared queue.

    The administrator has added them while the shared queue was mounted.
    """
    for path in paths:
        if not mounts.is_mountpoint(machine, path) and machine.children.run(
                ["findmnt", "--fstab", "--mountpoint", path], timeout=timeout,
                accept=(0, 1)).stdout:
            machine.children.run(["mount", "--options", "X-mount.mkdir", "--target", path],
                                 timeout=timeout)


def listeners(machine: Machine, own: str) -> list[str]:
    """Return the units of other services with sockets on the disk of the shared queue.

    They were started when it was mounted, and had no directory of their own in the node's queue.
    """
    table = mounts.mounts(machine)
    return sorted(set(_owners(machine, {
        inode for path, inodes in machine.sockets.unix_listeners().items()
        if mounts.is_at_or_below(path, own) and table.find(path).mount_point == own
        for inode in inodes})))


def _owners(machine: Machine, inodes: set[int]) -> Iterator[str]:
    """Yield the units of processes that have one of these sockets open."""
    if not inodes:
        return
    for process in machine.processes.all():
        if machine.sockets.owned_inodes(process.pid, inodes) & inodes:
            yield from [part for part in process.cgroup().split("/")
                        if part.endswith(".service")][-1:]


def _parts(own: str) -> list[str]:
    """Return the directories of a queue."""
    return sorted(each.name for each in os.scandir(own) if each.is_dir(follow_symlinks=False))


def _make_mount_point(own: str, shared: str, part: str) -> None:
    """Make a directory or an empty file in the shared queue, as the node's queue has there."""
    path, is_directory = f"{shared}/{part}", os.path.isdir(f"{own}/{part}")
    # mount would follow a link, which in a chroot leads to a file of the node.
    if os.path.islink(path) or is_directory and os.path.lexists(path) and not os.path.isdir(path):
        os.unlink(path)
    _copy_directory(own, shared, part if is_directory else os.path.dirname(part))
    if not os.path.exists(path):
        pathlib.Path(path).touch()


def _copy_directory(own: str, shared: str, part: str) -> None:
    """Make a directory of one queue in the other one, with the same owner and mode.

    One that is there may have the numbers that a filter's user has on the other node.
    """
    path = ""
    for name in filter(None, part.split("/")):
        path = os.path.join(path, name)
        seen = os.stat(f"{own}/{path}")
        os.makedirs(f"{shared}/{path}", exist_ok=True)
        os.chown(f"{shared}/{path}", seen.st_uid, seen.st_gid)
        os.chmod(f"{shared}/{path}", seen.st_mode & 0o7777)


def _move_letter(old: str, new: str) -> None:
    """Move a letter to another disk; it is in one of the two places at any time.

    One that cannot be moved stays, and is sent when the node is the standby node again.
    """
    seen = os.stat(old)
    if not seen.st_mode & stat.S_IXUSR or os.path.exists(new):
        return      # it is being written, or another letter has the same number
    with open(old, "rb") as source:
        descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        try:
            with open(descriptor, "wb") as target:
                os.fchown(descriptor, seen.st_uid, seen.st_gid)
                shutil.copyfileobj(source, target)
                target.flush()
                os.fsync(descriptor)
                # From here on Postfix takes it for complete.
                os.fchmod(descriptor, seen.st_mode & 0o777)
        except OSError:
            os.unlink(new)
            return
    os.unlink(old)
