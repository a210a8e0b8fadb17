# SPDX-License-Identifier: GPL-2.0-or-later
"""The queue of the mail service, mounted where Postfix expects it.

Each node has a queue of its own in the same directory, for the letters of its cron jobs and
monitoring. While the mail service runs here, the queue on the shared disk is mounted over it.
"""

from __future__ import annotations

import os
import shutil
import stat
from typing import Iterator

from mailha import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.services.contents import REHEARSAL

LETTERS = "maildrop"
"""The part of a queue into which programs of the node put letters, and where Postfix looks for
them. A letter may be moved there from another queue: it gets a new number."""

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
    """Mount the shared queue over the node's own one, whose letters it takes along.

    Directories with sockets of other services stay those of the node: the services go on, and may
    start before Postfix. Nothing of Postfix may run. Raises errors.Failed, also where the queue is
    a disk of the node: its letters would not move with the mail.
    """
    if mounts.is_mountpoint(machine, own):
        if machine.children.bounded(lambda: b"same" if _is_same(own, shared) else b"",
                                    timeout=timeout):
            return
        raise errors.Failed(f"{own} is a disk of its own, and the queue has to move with the mail",
                            remedy="with Postfix stopped, copy what is on it into the directory "
                                   "below it, and take it out of /etc/fstab")
    # The queue of a rehearsal is discarded, so no message may move into it.
    is_rehearsal = machine.files.exists(REHEARSAL)
    if not is_rehearsal:
        # Deferred messages have an id of their queue. When they are requeued, postsuper
        # ends with an error where there is no maillog_file yet.
        machine.children.run(["postsuper", "-r", "ALL", "incoming", "active", "deferred"],
                             timeout=timeout, accept=(0, 1))
    places = {f"{own}/{PRIVATE}", *(os.path.dirname(path)
                                    for path in machine.sockets.unix_listeners()
                                    if mounts.is_at_or_below(path, own))}
    shown = [os.path.relpath(each, own) for each in sorted(places - {own})
             if machine.files.exists(each)]

    def take_along() -> bytes:
        os.makedirs(shared, 0o755, exist_ok=True)
        _adopt(own, shared)
        held = os.listdir(f"{own}/{HELD}") if os.path.isdir(f"{own}/{HELD}") else []
        for part in [*_parts(own), *shown]:
            _copy_directory(own, shared, part)
        for part, names in (LETTERS, os.listdir(f"{own}/{LETTERS}")), (HELD, held):
            for name in () if is_rehearsal else names:
                _move_letter(f"{own}/{part}/{name}", f"{shared}/{part}/{name}")
        return b""

    machine.children.bounded(take_along, timeout=timeout)
    for part in shown:
        # A call that was killed may have left it.
        if not mounts.is_mountpoint(machine, f"{shared}/{part}"):
            machine.children.run(["mount", "--bind", f"{own}/{part}", f"{shared}/{part}"],
                                 timeout=timeout)
    machine.children.run(["mount", "--rbind", shared, own], timeout=timeout)


def _is_same(own: str, shared: str) -> bool:
    """Tell whether the shared queue is what is mounted over the node's own one."""
    return os.path.exists(shared) and os.path.samefile(own, shared)


def unmount(machine: Machine, own: str, timeout: float) -> None:
    """Unmount the shared queue, so that its disk can move. Raises errors.Failed."""
    if not mounts.is_mountpoint(machine, own):
        return
    units = listeners(machine, own)
    if units:
        machine.children.run(["systemctl", "stop", *units], timeout=timeout)
    # A shell that stands in it is no reason to fence the node. It keeps the disk busy, and
    # Filesystem ends it when the disk moves.
    machine.children.run(["umount", "--recursive", "--lazy", own], timeout=timeout)
    if units:
        machine.children.run(["systemctl", "start", *units], timeout=timeout)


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


def _adopt(own: str, shared: str) -> None:
    """Give the letters of the shared queue to Postfix's user on this node.

    A package takes the next free number for him, which is another one on each machine.
    """
    if not os.path.exists(f"{shared}/{ACTIVE}"):
        return
    before, now = (os.stat(f"{queue}/{ACTIVE}").st_uid for queue in (shared, own))
    for directory, _, names in os.walk(shared) if before != now else ():
        for path in (f"{directory}/{name}" for name in names):
            if os.lstat(path).st_uid == before:
                os.chown(path, now, -1, follow_symlinks=False)


def _copy_directory(own: str, shared: str, part: str) -> None:
    """Make a directory of one queue in the other one, with the same owner and mode.

    One that is there may have the numbers that a filter's user has on the other node.
    """
    path = ""
    for name in part.split("/"):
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
