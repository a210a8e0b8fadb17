# SPDX-License-Identifier: GPL-2.0-or-later
"""Replicate the authorized_keys files of users whose home directories are on the mail disk.

The mail disk is not mounted on the standby, so sshd would find no keys there. The standby therefore
writes a copy of the keys to the same path on its own disk, where the mount hides it once the node
becomes active. Administrators can then log in to either node.

Symbolic links inside a home directory or on the path to it are not followed, because their owner
could choose what root reads or overwrites.
"""

from __future__ import annotations

import os
import stat
from contextlib import contextmanager, suppress
from typing import Iterable, Iterator, Mapping, NamedTuple

from mailha.node import editor, mounts, selinux
from mailha.node.files import write_atomic
from mailha.node.machine import Machine
from mailha.services.contents import Contents

NAME = "authorized_keys"
LARGEST = 1 << 20

_DIRECTORY_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW


class Home(NamedTuple):
    """A user's home directory and its owner."""

    path: str
    uid: int
    gid: int


def mounted(machine: Machine, contents: Contents) -> list[str]:
    """Return the directories that are currently mounted from the mail disk on this node."""
    table = mounts.mounts(machine)
    directories = []
    for directory, source in contents.mounts.items():
        if table.at(directory):
            # A mount alone proves nothing: /home may be a partition or a subvolume of the node's
            # own disk. Check that what is mounted there is the source on the mail disk.
            top, disk = table.find(directory), table.find(source)
            root = os.path.normpath(
                os.path.join(disk.root, os.path.relpath(source, disk.mount_point)))
            if top.device == disk.device and (top.root == root or not mounts.is_local(top)):
                directories.append(directory)
    return directories


def read(machine: Machine, homes: Mapping[str, Home], directories: Iterable[str]) -> dict[str, str]:
    """Return the keys of each user whose home directory is below one of the given directories.

    The value is "" for a user who has no keys. A user whose file cannot be read is left out.
    """
    keys = {}
    for user, home, directory in _homes_below(homes, directories):
        try:
            with _ssh_directory(machine, home, directory, create=False) as descriptor:
                keys[user] = _read_keys(descriptor, home)
        except (FileNotFoundError, NotADirectoryError):
            keys[user] = ""
        except OSError:
            pass
    return keys


def install(machine: Machine, contents: Contents, homes: Mapping[str, Home],
            keys: Mapping[str, str], known_keys: Mapping[str, list[str]]
            ) -> tuple[dict[str, list[str]], dict[str, str]]:
    """Write the active node's keys into the local home directories not hidden by the mail disk.

    known_keys: the keys that previously came from an active node; only these are ever removed.
    Returns the new value of `known_keys`, and the reason for each user whose keys could not be
    written.
    """
    new_keys, failures = dict(known_keys), {}
    if not keys and not known_keys:
        return {}, {}
    table = mounts.mounts(machine)
    not_mounted = set(contents.mounts) - set(mounted(machine, contents))
    for user, home, directory in _homes_below(homes, not_mounted):
        incoming = keys.get(user, "").splitlines()
        if not (incoming or user in known_keys) or any(
                mounts.overlap(mount.mount_point, home.path) for mount in table.below(directory)
                if mount.mount_point != directory):
            continue
        try:
            with _ssh_directory(machine, home, directory, create=bool(incoming)) as descriptor:
                text = _read_keys(descriptor, home)
                old = editor.split(text)
                new = [line for line in old
                       if line in incoming or line not in known_keys.get(user, ())]
                new += [line for line in incoming if line not in old]
                if new != old:
                    _write_keys(descriptor, home, editor.changed(text, lambda _: editor.join(new)))
            new_keys[user] = incoming
        except OSError as error:
            if incoming:
                failures[user] = (f"cannot write {home.path}/.ssh/{NAME}: {error.strerror}; "
                                  "make sure that the path contains no symbolic link")
    return {user: lines for user, lines in new_keys.items() if lines}, failures


def _homes_below(homes: Mapping[str, Home], directories: Iterable[str]
                 ) -> Iterator[tuple[str, Home, str]]:
    for directory in sorted(directories):
        for user, home in homes.items():
            if mounts.is_below(home.path, directory):
                yield user, home, directory


@contextmanager
def _ssh_directory(machine: Machine, home: Home, directory: str, *, create: bool) -> Iterator[int]:
    """Open ~/.ssh in a home directory below `directory`. Raises OSError."""
    names = [*home.path[len(directory) + 1:].split("/"), ".ssh"]
    descriptor = os.open(machine.root + directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        for index, name in enumerate(names):
            created = False
            if create:
                with suppress(FileExistsError):
                    os.mkdir(name, 0o700, dir_fd=descriptor)
                    created = True
            child = os.open(name, _DIRECTORY_FLAGS, dir_fd=descriptor)
            os.close(descriptor)
            descriptor = child
            if created:
                selinux.label_directory(machine, "/".join([directory, *names[:index + 1]]), child)
            if created and index >= len(names) - 2:
                os.fchown(descriptor, home.uid, home.gid)
            elif created:
                os.fchmod(descriptor, 0o755)
        yield descriptor
    finally:
        os.close(descriptor)


def _read_keys(directory: int, home: Home) -> str:
    """Return the file's contents, or "" if it is missing or may belong to a different user."""
    try:
        status = os.lstat(NAME, dir_fd=directory)
    except FileNotFoundError:
        return ""
    if not stat.S_ISREG(status.st_mode):
        return ""
    with open(os.open(NAME, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=directory),
              "rb") as file:
        status = os.fstat(file.fileno())
        if not stat.S_ISREG(status.st_mode) or status.st_size > LARGEST \
                or (status.st_uid != home.uid and status.st_nlink > 1):
            return ""
        return os.fsdecode(file.read(LARGEST))


def _write_keys(directory: int, home: Home, text: str) -> None:
    write_atomic(NAME, os.fsencode(text), 0o600, dir_fd=directory, owner=(home.uid, home.gid))
