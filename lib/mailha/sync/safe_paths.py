# SPDX-License-Identifier: GPL-2.0-or-later
"""Reaching, copying and writing out files as root without following anybody's symbolic link."""

from __future__ import annotations

import ctypes
import os
import stat
from contextlib import contextmanager, suppress
from typing import Iterable, Iterator

from mailha.sync.node_identity import TEMPORARY

OPEN_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC | os.O_NONBLOCK
_READ = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_NEW = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC

LABEL = "security.selinux"
"""The policy of each node decides on it: it is carried, and no difference."""

_LIBC = ctypes.CDLL(None, use_errno=True)


@contextmanager
def parent(root: str, path: str) -> Iterator[tuple[int, str]]:
    """Open the directory that holds a path, and give it with the name in it.

    No link is followed: its owner could choose what root overwrites, and where a directory was
    replaced by a link, the files behind it would be deleted. Raises OSError.
    """
    *above, name = path.strip("/").split("/")
    descriptor = os.open(root or "/", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        for part in above:
            below = os.open(part, OPEN_DIRECTORY, dir_fd=descriptor)
            os.close(descriptor)
            descriptor = below
        yield descriptor, name
    finally:
        os.close(descriptor)


def temporary_name() -> str:
    """Return the name of a file that is being made, which nobody else has."""
    return TEMPORARY.replace("*", os.urandom(8).hex())


def clone(source: str, directory: int, name: str, *, labelled: bool = True) -> None:
    """Make a copy of a file, link or directory (without its content) with all of its attributes.

    source: its path. directory, name: of the copy; a directory may be there already. labelled:
    whether the label of SELinux goes along. A file is never readable by others for a moment, and
    nothing is left of one that could not be made. Raises OSError.
    """
    known = os.lstat(source)
    if stat.S_ISLNK(known.st_mode):
        os.symlink(os.readlink(source), name, dir_fd=directory)
        os.chown(name, known.st_uid, known.st_gid, dir_fd=directory, follow_symlinks=False)
        return
    if stat.S_ISDIR(known.st_mode):
        try:
            os.mkdir(name, 0o700, dir_fd=directory)
        except FileExistsError:
            pass
        copy = os.open(name, OPEN_DIRECTORY, dir_fd=directory)
    else:
        copy = os.open(name, _NEW, 0o600, dir_fd=directory)
    try:
        original = os.open(source, _READ)
        try:
            if stat.S_ISREG(known.st_mode):
                while os.sendfile(copy, original, None, 1 << 30):
                    pass
            os.fchown(copy, known.st_uid, known.st_gid)
            # After the owner, because a change of owner takes set-user-ID and capabilities away.
            os.fchmod(copy, stat.S_IMODE(known.st_mode))
            _dress(original, copy, labelled)
        finally:
            os.close(original)
        os.utime(copy, ns=(known.st_atime_ns, known.st_mtime_ns))
    except OSError:
        if not stat.S_ISDIR(known.st_mode):
            os.unlink(name, dir_fd=directory)
        raise
    finally:
        os.close(copy)


def write_out(root: str, paths: Iterable[str]) -> None:
    """Let what is at some paths survive a power cut from here on, and its names. Raises OSError.

    syncfs(2) waits once for the disk, however many they are.
    """
    synced = set()
    for path in {os.path.dirname(path): path for path in paths}.values():
        # A directory that has gone since is written out with the one above it.
        with suppress(FileNotFoundError, NotADirectoryError), parent(root, path) as (directory, _):
            device = os.fstat(directory).st_dev
            if device not in synced and _LIBC.syncfs(directory) != 0:
                raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
            synced.add(device)


def is_carried(attribute: str) -> bool:
    """Tell whether an extended attribute is carried; others are a file system's own, or sealed."""
    return attribute == LABEL or attribute == "security.capability" \
        or attribute.startswith(("user.", "system.posix_acl_"))


def _dress(original: int, copy: int, labelled: bool) -> None:
    """Give an open file the extended attributes and access control lists of another."""
    wanted = set(filter(is_carried, os.listxattr(original)))
    for name in filter(is_carried, os.listxattr(copy)):
        if name != LABEL and name not in wanted:
            os.removexattr(copy, name)
    for name in wanted:
        try:
            if name != LABEL or labelled:
                os.setxattr(copy, name, os.getxattr(original, name))
        except OSError:
            if name != LABEL:
                raise
