# SPDX-License-Identifier: GPL-2.0-or-later
"""Copy a directory or a file without its contents. No link of a user is followed."""

from __future__ import annotations

import grp
import os
import pwd
import stat
from contextlib import suppress
from typing import NamedTuple

from mailha.node import editor
from mailha.sync import safe_paths


class EmptyCopy(NamedTuple):
    """A directory or a file, without its contents.

    user, group: names, because system accounts keep their own ids. The ids apply without a name.
    attributes: the ACLs and other extended attributes, in hexadecimal.
    """

    path: str
    mode: int
    uid: int
    gid: int
    user: str
    group: str
    attributes: dict[str, str]


def describe(path: str, directory: int, name: str) -> EmptyCopy:
    """Describe an entry of an open directory. Raises OSError."""
    file = f"/proc/self/fd/{directory}/{name}"
    status, user, group, attributes = os.lstat(file), "", "", {}
    with suppress(KeyError):
        user = pwd.getpwuid(status.st_uid).pw_name
    with suppress(KeyError):
        group = grp.getgrgid(status.st_gid).gr_name
    with suppress(OSError):
        for attribute in os.listxattr(file, follow_symlinks=False):
            if safe_paths.is_replicated_attribute(attribute):
                attributes[attribute] = os.getxattr(file, attribute, follow_symlinks=False).hex()
    return EmptyCopy(path, status.st_mode, status.st_uid, status.st_gid, user, group, attributes)


def create(root: str, copy: EmptyCopy, own_inode: int = 0) -> int:
    """Create the copy, and return its inode. An existing directory gets its owner and mode.

    own_inode: an earlier result. That file gets them too, while it is empty.
    Raises FileExistsError for any other file, or another OSError.
    """
    uid, gid, mode = copy.uid, copy.gid, stat.S_IMODE(copy.mode)
    with suppress(KeyError):
        uid = pwd.getpwnam(copy.user).pw_uid
    with suppress(KeyError):
        gid = grp.getgrnam(copy.group).gr_gid
    with editor.locate(root, copy.path) as (directory, name):
        if stat.S_ISDIR(copy.mode):
            with suppress(FileExistsError):
                os.mkdir(name, 0o700, dir_fd=directory)
            descriptor = os.open(name, safe_paths.OPEN_DIRECTORY, dir_fd=directory)
        else:
            flags = os.O_NOFOLLOW | os.O_NONBLOCK if own_inode else os.O_CREAT | os.O_EXCL
            descriptor = os.open(name, flags, 0o600, dir_fd=directory)
            mode &= 0o777
    try:
        status = os.fstat(descriptor)
        is_unused = stat.S_ISREG(status.st_mode) and (status.st_size, status.st_nlink) == (0, 1)
        if own_inode not in (0, status.st_ino) or not (is_unused or stat.S_ISDIR(copy.mode)):
            raise FileExistsError(copy.path)
        os.fchown(descriptor, uid, gid)
        os.fchmod(descriptor, mode)
        for attribute, value in copy.attributes.items():
            with suppress(OSError):  # this file system or policy may not have it
                os.setxattr(descriptor, attribute, bytes.fromhex(value))
        return status.st_ino
    finally:
        os.close(descriptor)
