# SPDX-License-Identifier: GPL-2.0-or-later
"""Mount the shared queue where Postfix expects its queue.

Each node has a local queue in that directory, for mail from its cron jobs and monitoring. On
the active node, the queue on the mail disk is mounted over it.

The queue directory is also Postfix's chroot. Files that other services and the administrator have
put there stay visible, because they are first bind-mounted to the same place in the shared queue.
"""

from __future__ import annotations

import os
import pathlib
import shutil
import signal
import stat
from typing import Callable, Iterator, Sequence

from mailha.common import errors
from mailha.node import editor, labels, mounts
from mailha.node.files import sync_directory
from mailha.node.machine import Machine
from mailha.node.mounts import MountTable
from mailha.products.postfix import integrity, ownership
from mailha.products.postfix.ownership import MAILDROP
from mailha.services.contents import REHEARSAL
from mailha.sync import empty_copies

ACTIVE = "active"
"""The subdirectory for messages that are being delivered. It belongs to Postfix's user."""

PRIVATE = "private"
"""The subdirectory where nearly every setup guide has Dovecot create its sockets for Postfix."""

HELD = "hold"
"""The subdirectory for held messages. Their names contain an inode number, which changes when they
move to another disk; Postfix corrects the names when it starts.
"""

PROBE_NAME = "mailha-probe"
"""The syslog_name of the private smtpd that the mail flow probe starts."""


def directory(machine: Machine, timeout: float) -> str:
    """Return Postfix's queue_directory. Raises errors.Failed."""
    output = machine.children.run(["postconf", "-h", "queue_directory"], timeout=timeout).stdout
    return output.decode("utf-8", "surrogateescape").strip()


def mount(machine: Machine, shared: str, local: str, timeout: float) -> None:
    """Move the local queue's messages to the shared queue, and mount that over the local queue.

    No Postfix process may be running when this is called.
    Raises errors.Failed if a step fails, or if the local queue is a separate disk, whose messages
    would not move with the mail.
    """
    if mounts.is_mountpoint(machine, local):
        if _test_with_timeout(machine, lambda: _is_same(local, shared), timeout):
            integrity.rename_copied_messages(machine, timeout)
            return
        raise errors.Failed(
            f"{local} is a separate disk, but the queue must move with the mail",
            remedy="stop Postfix, copy the disk's files into the directory under the mount, and "
            "remove the disk from /etc/fstab")
    _unbind(machine, shared, local, timeout)
    # The queue used in a rehearsal is discarded, so messages must not be moved into it.
    is_rehearsal = machine.files.exists(REHEARSAL)
    if not is_rehearsal:
        # The id of a deferred message is valid only in its queue, so requeue the messages.
        # Accept status 1: postsuper exits with it if it cannot open maillog_file.
        machine.children.run(["postsuper", "-r", "ALL", "incoming", "active", "deferred"],
                             timeout=timeout, accept=(0, 1))
    visible_paths = _paths_to_keep_visible(machine, local, timeout)

    def prepare_shared() -> bytes:
        os.makedirs(shared, 0o755, exist_ok=True)
        labels.copy(f"{local}/", f"{shared}/")
        ownership.adopt(shared, os.stat(f"{local}/{ACTIVE}").st_uid)
        integrity.remove_temporary_files(shared)
        held = os.listdir(f"{local}/{HELD}") if os.path.isdir(f"{local}/{HELD}") else []
        for part in _subdirectories(local):
            _copy_directory(local, shared, part)
        for part in visible_paths:
            _make_mount_point(local, shared, part)
        for part, names in (MAILDROP, os.listdir(f"{local}/{MAILDROP}")), (HELD, held):
            for name in () if is_rehearsal else names:
                _move_message(f"{local}/{part}/{name}", f"{shared}/{part}/{name}")
        return b""

    machine.children.bounded(prepare_shared, timeout=timeout)
    for part in visible_paths:
        # Make the bind mount a slave, so that unmounting it leaves the original in place. Then
        # also make it shared, so that the unmount reaches its copies in other mount namespaces.
        # A copy that stayed would keep the mail disk busy.
        for options in ["--bind", "--make-slave", f"{local}/{part}"], ["--make-shared"]:
            machine.children.run(["mount", *options, f"{shared}/{part}"], timeout=timeout)
    machine.children.run(["mount", "--rbind", shared, local], timeout=timeout)
    integrity.rename_copied_messages(machine, timeout)


def _paths_to_keep_visible(machine: Machine, local: str, timeout: float) -> list[str]:
    """Return the relative paths in the local queue that stay visible, parents first.

    These are its mounts, the directories that are bind-mounted elsewhere, and the directories that
    contain other services' sockets. Because their sockets stay visible, those services can keep
    running, or start before Postfix.
    """
    table = mounts.mounts(machine)
    device, root = _mount_source(table, local)
    paths = {f"{local}/{PRIVATE}", *(mount.mount_point for mount in table.below(local)),
             *(local + mount.root[len(root):] for mount in table
               if mount.device == device and mount.root.startswith(f"{root}/")),
             *(os.path.dirname(path) for path in machine.sockets.unix_listeners())}

    def search() -> bytes:
        # Skip a mount whose source was removed, because the kernel cannot bind it.
        parts = {os.path.relpath(path, local)
                 for path in paths.union(_socket_directories(local, table))
                 if mounts.is_below(path, local) and os.path.exists(path)
                 and not table.find(os.path.normpath(path)).deleted}
        return os.fsencode("\0".join(sorted(
            part for part in parts if part.split("/")[0] not in (*ownership.MESSAGES, MAILDROP))))

    return [*filter(None, os.fsdecode(machine.children.bounded(search, timeout=timeout))
                    .split("\0"))]


def _socket_directories(local: str, table: MountTable) -> Iterator[str]:
    """Yield the chroot's directories that contain a socket, even one bound through a symlink."""
    skipped = {*table.points(),
               *(f"{local}/{part}" for part in (*ownership.MESSAGES, MAILDROP, PRIVATE, "public"))}
    for parent, directories, names in os.walk(local):
        directories[:] = [name for name in directories if f"{parent}/{name}" not in skipped]
        if any(f"{parent}/{name}" not in skipped and pathlib.Path(parent, name).is_socket()
               for name in names):
            yield parent


def _mount_source(table: MountTable, path: str) -> tuple[str, str]:
    """Return the device that is visible at a path, and the path within its file system."""
    mount = table.find(path)
    inside = os.path.relpath(path, mount.mount_point)
    return mount.device, os.path.normpath(os.path.join(mount.root, inside))


def _test_with_timeout(machine: Machine, test: Callable[[], bool], timeout: float) -> bool:
    """Run a test that may hang on a dead disk, and return its result. Raises errors.Failed."""
    return bool(machine.children.bounded(lambda: b"yes" if test() else b"", timeout=timeout))


def _is_same(local: str, shared: str) -> bool:
    """Return True if the shared queue is mounted over the local queue."""
    return os.path.exists(shared) and os.path.samefile(local, shared)


def unmount(machine: Machine, shared: str, local: str, timeout: float) -> None:
    """Unmount the shared queue, so that its disk can move. Raises errors.Failed.

    Any other file system at the queue directory stays mounted.

    shared: the shared queue; "" if the queue_dir parameter is invalid.
    """
    if shared == local:
        return      # the start action mounted nothing
    table = mounts.mounts(machine)
    units, sockets = [], []
    if _was_mounted_by_start(machine, table, shared, local, timeout):
        units = units_listening_in_queue(machine, local)
        if units:
            sockets = list(_sockets_in_queue(machine, local))
            machine.children.run(["systemctl", "stop", *units], timeout=timeout)
        # This also detaches the mounts below it. The unmount is lazy so that a shell whose working
        # directory is there does not get the node fenced. Such a shell keeps the disk busy, and the
        # fencing-guard kills it when the disk moves.
        machine.children.run(["umount", "--lazy", "--no-canonicalize", local], timeout=timeout)
    try:
        _kill_probes(machine)
        if shared:
            _unbind(machine, shared, local, timeout)
        _restore_fstab_mounts(machine, [mount.mount_point for mount in table.below(local)], timeout)
        if shared and sockets:
            machine.children.bounded(lambda: _copy_socket_directories(shared, local, sockets),
                                     timeout=min(timeout / 4, 5.0))
    finally:
        if units:
            machine.children.run(["systemctl", "start", *units], timeout=timeout)


def _copy_socket_directories(shared: str, local: str, sockets: Sequence[str]) -> bytes:
    """Give the local queue the directories that were made while the shared one covered it."""
    for socket in sockets:
        for parent in reversed(pathlib.Path(os.path.normpath(socket)).parents):
            part = str(parent).removeprefix(local)
            if mounts.is_below(str(parent), local) and not os.path.lexists(parent):
                with editor.locate(shared, part) as (directory, name):
                    empty_copies.create(local, empty_copies.describe(part, directory, name))
    return b""


def _kill_probes(machine: Machine) -> None:
    """Kill the private smtpd processes of a running probe. Raises errors.Failed.

    They work in the queue, but outside Postfix's unit. One that waits for DNS or a policy service
    would keep the mail disk busy, and the node would be fenced.
    """
    for process in machine.processes.find_named(["smtpd"]):
        if f"syslog_name={PROBE_NAME}" in process.arguments:
            machine.processes.signal(process, signal.SIGKILL)


def _was_mounted_by_start(machine: Machine, table: MountTable, shared: str, local: str,
                          timeout: float) -> bool:
    """Return True if the file system at the queue directory was mounted by the start action."""
    if table.find(local).mount_point != local:
        return False
    # Try the mount table first, which needs no disk access. It gives no answer if queue_dir
    # contains a symlink or its disk is unmounted; then look at the directory itself.
    return bool(shared) and _mount_source(table, shared) == _mount_source(table, local) \
        or _test_with_timeout(
            machine,
            lambda: _is_same(local, shared) or os.path.exists(f"{local}/{ownership.MARK}"),
            timeout)


def _unbind(machine: Machine, shared: str, local: str, timeout: float) -> None:
    """Remove the bind mounts that the start action made from the local into the shared queue.

    They remain after a start that was killed, and on systems where mounts do not propagate.
    """
    table = mounts.mounts(machine)
    for mount in reversed(table.below(shared)):
        path = mount.mount_point
        if _mount_source(table, path) == _mount_source(table, local + path[len(shared):]):
            machine.children.run(["umount", "--lazy", "--no-canonicalize", path], timeout=timeout)


def _restore_fstab_mounts(machine: Machine, paths: Sequence[str], timeout: float) -> None:
    """Mount those paths from /etc/fstab again that were unmounted along with the shared queue.

    A mount that the administrator added while the shared queue was mounted exists only there.
    """
    for path in paths:
        if not mounts.is_mountpoint(machine, path) and machine.children.run(
                ["findmnt", "--fstab", "--mountpoint", path], timeout=timeout,
                accept=(0, 1)).stdout:
            machine.children.run(["mount", "--options", "X-mount.mkdir", "--target", path],
                                 timeout=timeout)


def units_listening_in_queue(machine: Machine, local: str) -> list[str]:
    """Return the units of other services with sockets on the disk of the shared queue.

    These services started while the shared queue was mounted, and their socket directory is not
    bind-mounted from the local queue. They keep the disk busy, so unmount() restarts them.
    """
    inodes = set[int]().union(*_sockets_in_queue(machine, local).values())
    return sorted(set(_units_with_sockets(machine, inodes)))


def _sockets_in_queue(machine: Machine, local: str) -> dict[str, list[int]]:
    table = mounts.mounts(machine)
    return {path: inodes for path, inodes in machine.sockets.unix_listeners().items()
            if mounts.is_at_or_below(path, local) and table.find(path).mount_point == local}


def _units_with_sockets(machine: Machine, inodes: set[int]) -> Iterator[str]:
    """Yield the units of processes that have one of these sockets open."""
    if not inodes:
        return
    for process in machine.processes.all():
        if machine.sockets.owned_inodes(process.pid, inodes) & inodes:
            yield from [part for part in process.cgroup().split("/")
                        if part.endswith(".service")][-1:]


def _subdirectories(local: str) -> list[str]:
    """Return the directories of a queue."""
    return sorted(entry.name for entry in os.scandir(local) if entry.is_dir(follow_symlinks=False))


def _make_mount_point(local: str, shared: str, part: str) -> None:
    """Create a directory or an empty file in the shared queue, to match the local queue."""
    path, is_directory = f"{shared}/{part}", os.path.isdir(f"{local}/{part}")
    # Remove a symlink: mount would follow it, and outside the chroot it points to one of the node's
    # own files. Also remove a file that is in the way of a directory.
    if os.path.islink(path) or is_directory and os.path.lexists(path) and not os.path.isdir(path):
        os.unlink(path)
    _copy_directory(local, shared, part if is_directory else os.path.dirname(part))
    if not os.path.exists(path):
        pathlib.Path(path).touch()
        labels.copy(f"{local}/{part}", path)


def _copy_directory(local: str, shared: str, part: str) -> None:
    """Create a directory of the local queue in the shared queue, with its owner, mode and label.

    An existing directory is corrected too, because it may still have the uid and gid that a
    filter's user has on the other node.
    """
    path = ""
    for name in filter(None, part.split("/")):
        path = os.path.join(path, name)
        status = os.stat(f"{local}/{path}")
        if path != name and os.path.islink(f"{shared}/{path}"):
            os.unlink(f"{shared}/{path}")       # the owner of its directory could have made it
        os.makedirs(f"{shared}/{path}", exist_ok=True)
        os.chown(f"{shared}/{path}", status.st_uid, status.st_gid)
        os.chmod(f"{shared}/{path}", status.st_mode & 0o7777)
        labels.copy(f"{local}/{path}/", f"{shared}/{path}")


def _move_message(old: str, new: str) -> None:
    """Move a message to another disk, so that at least one copy exists at all times.

    A message that cannot be moved stays in place, and is sent when this node is the standby again.
    """
    status = os.lstat(old)
    if not stat.S_ISREG(status.st_mode):
        return
    if not status.st_mode & stat.S_IXUSR or os.path.exists(new):
        return      # it is being written, or another message has the same name
    with open(os.open(old, os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as source:
        descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        try:
            with open(descriptor, "wb") as target:
                os.fchown(descriptor, status.st_uid, status.st_gid)
                labels.copy(source.fileno(), descriptor)
                shutil.copyfileobj(source, target)
                target.flush()
                os.fsync(descriptor)
                # Set the mode last: Postfix takes the execute bit to mean "complete".
                os.fchmod(descriptor, status.st_mode & 0o777)
                # The mode and the name must be on this disk before the other loses its copy.
                os.fsync(descriptor)
            sync_directory(os.path.dirname(new))
        except OSError:
            os.unlink(new)
            return
    os.unlink(old)
