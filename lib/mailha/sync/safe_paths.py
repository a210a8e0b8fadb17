# SPDX-License-Identifier: GPL-2.0-or-later
"""Open, copy and sync files as root without following symbolic links."""

from __future__ import annotations

import ctypes
import os
import stat
from contextlib import contextmanager, suppress
from typing import Iterable, Iterator

from mailha.node import labels
from mailha.sync.node_identity import TEMPORARY_PATTERN

OPEN_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC | os.O_NONBLOCK
_READ_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_CREATE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC

SELINUX_LABEL = labels.ATTRIBUTE
"""The SELinux label. It is copied but never compared, because each node's policy may change it."""

_LIBC = ctypes.CDLL(None, use_errno=True)


@contextmanager
def parent(root: str, path: str) -> Iterator[tuple[int, str]]:
    """Open the parent directory of a path, and yield its descriptor and the file name.

    Symbolic links are not followed, for two reasons. The owner of a link could choose what root
    overwrites. And if a directory had been replaced by a link, the files in the link's target would
    be deleted. Raises OSError.
    """
    *parents, name = path.strip("/").split("/")
    descriptor = os.open(root or "/", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        for part in parents:
            child = os.open(part, OPEN_DIRECTORY, dir_fd=descriptor)
            os.close(descriptor)
            descriptor = child
        yield descriptor, name
    finally:
        os.close(descriptor)


def temporary_name() -> str:
    """Return a unique name for a temporary file."""
    return TEMPORARY_PATTERN.replace("*", os.urandom(8).hex())


def clone(source: str, directory: int, name: str, *, labelled: bool = True) -> None:
    """Copy a file, a link or a directory (without its content), with all attributes.

    A new file has mode 0600 until it is complete, and is removed if an error occurs.

    source: the path of the original.
    directory, name: the destination. If the source is a directory, the destination may already
        exist.
    labelled: True to copy the SELinux label.
    Raises OSError.
    """
    status = os.lstat(source)
    if stat.S_ISLNK(status.st_mode):
        os.symlink(os.readlink(source), name, dir_fd=directory)
        os.chown(name, status.st_uid, status.st_gid, dir_fd=directory, follow_symlinks=False)
        if labelled:
            labels.copy(source, f"/proc/self/fd/{directory}/{name}")
        return
    if stat.S_ISDIR(status.st_mode):
        try:
            os.mkdir(name, 0o700, dir_fd=directory)
        except FileExistsError:
            pass
        copy = os.open(name, OPEN_DIRECTORY, dir_fd=directory)
    else:
        copy = os.open(name, _CREATE_FLAGS, 0o600, dir_fd=directory)
    try:
        original = os.open(source, _READ_FLAGS)
        try:
            if stat.S_ISREG(status.st_mode):
                while os.sendfile(copy, original, None, 1 << 30):
                    pass
            os.fchown(copy, status.st_uid, status.st_gid)
            # chown clears set-user-ID and capabilities, so set the mode and attributes after it.
            os.fchmod(copy, stat.S_IMODE(status.st_mode))
            _copy_attributes(original, copy, labelled)
        finally:
            os.close(original)
        os.utime(copy, ns=(status.st_atime_ns, status.st_mtime_ns))
    except OSError:
        if not stat.S_ISDIR(status.st_mode):
            os.unlink(name, dir_fd=directory)
        raise
    finally:
        os.close(copy)


def replace(source: str, directory: int, name: str) -> None:
    """Replace a name with a clone of a file or a link, atomically and durably. Raises OSError."""
    temporary = temporary_name()
    clone(source, directory, temporary)
    if not stat.S_ISLNK(os.lstat(temporary, dir_fd=directory).st_mode):
        with open(os.open(temporary, _READ_FLAGS, dir_fd=directory), "rb") as file:
            os.fsync(file.fileno())
    os.rename(temporary, name, src_dir_fd=directory, dst_dir_fd=directory)
    os.fsync(directory)


def sync_to_disk(root: str, paths: Iterable[str]) -> None:
    """Sync the given files and their directory entries to disk. Raises OSError.

    It calls syncfs(2) once for each file system, which is faster than fsync(2) for each file.
    """
    synced = set()
    for path in {os.path.dirname(path): path for path in paths}.values():
        # Skip a directory that was deleted: syncing its parent makes the deletion durable.
        with suppress(FileNotFoundError, NotADirectoryError), parent(root, path) as (directory, _):
            device = os.fstat(directory).st_dev
            if device not in synced and _LIBC.syncfs(directory) != 0:
                raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
            synced.add(device)


def is_replicated_attribute(attribute: str) -> bool:
    """Return True if an extended attribute is replicated.

    The others are either internal to the file system or signatures (IMA, EVM).
    """
    return attribute == SELINUX_LABEL or attribute == "security.capability" \
        or attribute.startswith(("user.", "system.posix_acl_"))


def _copy_attributes(original: int, copy: int, labelled: bool) -> None:
    """Copy the extended attributes and ACLs from one open file to another."""
    names = set(filter(is_replicated_attribute, os.listxattr(original)))
    for name in filter(is_replicated_attribute, os.listxattr(copy)):
        if name != SELINUX_LABEL and name not in names:
            os.removexattr(copy, name)
    for name in names - {SELINUX_LABEL}:
        os.setxattr(copy, name, os.getxattr(original, name))
    if labelled:
        labels.copy(original, copy)
