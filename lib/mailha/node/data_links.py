# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the links in a data directory that lead to data on another local disk, such as pg_wal.

The search needs no list of products: it reads MAX_DIRECTORIES, the upper ones first. It leaves out
links to the system's files, to logs, caches and memory, to a file server, and to nothing. It also
leaves out a link that a user has made or can redirect, because no user may block a switchover.
"""

from __future__ import annotations

import heapq
import itertools
import os
import stat
from contextlib import suppress
from typing import Iterator, NamedTuple

from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.machine import Machine
from mailha.node.mounts import MountTable

REMEDY = "stop the service, and replace the link with its target"

MAX_DIRECTORIES, MAX_NAMES, MAX_NAMES_IN_DIRECTORY = 1000, 100_000, 2000

FEW_FILES = 50
"""A directory with more files holds messages or tables."""

FIRST_USER = 1000
"""A lower uid is root or a service."""

_NO_DATA = ("/etc", "/usr", "/bin", "/sbin", "/lib", "/lib64", "/snap", "/run", "/tmp", "/var/tmp",
            "/var/log", "/var/cache")  # fmt: skip


class _Directory(NamedTuple):
    """A directory that is yet to be read. The widest share comes first.

    crowd: the inverse of its share. A directory divides its share among its subdirectories, so
        thousands of mailboxes do not use up the search before it has reached a database.
    owner: the uid of its mount point, which is trusted below it.
    """

    crowd: int
    depth: int
    path: str
    identity: tuple[int, int]
    owner: int


class _Listing(NamedTuple):
    """How many names of a directory were read, and which. A subdirectory has its identity."""

    size: int
    links: list[str]
    files: list[str]
    subdirectories: dict[str, tuple[int, int]]


def find(machine: Machine, table: MountTable, directories: list[str]) -> dict[str, str]:
    """Return the links that leave the disks of these directories, each with its target.

    Call it in a child, because a disk may hang.

    directories: local paths without links.
    """
    devices = {table.find(directory).device for directory in directories}
    targets = {}
    for directory, listing in _walk(machine, table, directories):
        for name in listing.links:
            link = f"{directory.path}/{name}"
            target = _target(machine, table, link, directory.owner)
            is_outside = target and table.find(target).device not in devices
            if is_outside and _is_data(machine, table, target):
                targets[link] = target
    return dict(sorted(targets.items()))


def first_paths(machine: Machine, table: MountTable, tops: list[str]) -> Iterator[tuple[str, int]]:
    """Yield the directories of the search, and their files if these are few.

    Each comes with the owner of its mount point. Call it in a child, as find().
    """
    for directory, listing in _walk(machine, table, tops):
        yield directory.path, directory.owner
        if len(listing.files) <= FEW_FILES:
            for name in listing.files:
                yield f"{directory.path}/{name}", directory.owner


def _walk(
    machine: Machine, table: MountTable, tops: list[str]
) -> Iterator[tuple[_Directory, _Listing]]:
    """Yield the directories with the widest share, until a limit is reached."""
    pending: list[_Directory] = []
    for top in tops:
        with suppress(FileNotFoundError):  # it is being unmounted
            status = os.lstat(machine.root + top)
            heapq.heappush(pending, _Directory(1, 0, top, _identity(status), status.st_uid))
    mount_points, names_read = table.points(), 0
    seen: set[tuple[int, int]] = set()  # a bind mount shows a directory twice
    while pending and len(seen) < MAX_DIRECTORIES and names_read < MAX_NAMES:
        directory = heapq.heappop(pending)
        if directory.identity in seen:
            continue
        seen.add(directory.identity)
        listing = _read(machine, directory, mount_points)
        subdirectories = listing.subdirectories
        names_read += listing.size
        # The links in a container's image or a copy of a system refer to another root.
        if directory.depth and {"etc", "usr"} <= subdirectories.keys():
            continue
        yield directory, listing
        crowd = directory.crowd * len(subdirectories)
        depth = directory.depth + 1
        for name, identity in subdirectories.items():
            path = f"{directory.path}/{name}"
            heapq.heappush(pending, _Directory(crowd, depth, path, identity, directory.owner))


def _read(machine: Machine, directory: _Directory, mount_points: frozenset[str]) -> _Listing:
    entries: list[os.DirEntry[str]] = []
    links, files, subdirectories = [], [], {}
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
    with suppress(OSError):  # it has just been removed
        descriptor = os.open(machine.root + directory.path, flags)
        try:
            # A user may have replaced one of its parents with a link.
            if _identity(os.fstat(descriptor)) == directory.identity:
                with os.scandir(descriptor) as listing:
                    entries = list(itertools.islice(listing, MAX_NAMES_IN_DIRECTORY))
            for entry in entries:
                if f"{directory.path}/{entry.name}" in mount_points:
                    continue
                if entry.is_symlink():
                    links.append(entry.name)
                elif entry.is_file(follow_symlinks=False):
                    files.append(entry.name)
                elif entry.is_dir(follow_symlinks=False):
                    with suppress(FileNotFoundError):
                        subdirectories[entry.name] = _identity(entry.stat(follow_symlinks=False))
        finally:
            os.close(descriptor)
    return _Listing(len(entries), links, files, subdirectories)


def _identity(status: os.stat_result) -> tuple[int, int]:
    return status.st_dev, status.st_ino


def _target(machine: Machine, table: MountTable, link: str, owner: int) -> str:
    """Return the local path to which a link leads; "" if a user's link is on the way."""

    def read_trusted_link(path: str) -> str:
        target = os.readlink(machine.root + path)
        # The owner of a directory can move a link, and so change what a relative one means.
        controlling = [path] if os.path.isabs(target) else [path, os.path.dirname(path)]
        for uid in (os.lstat(machine.root + name).st_uid for name in controlling):
            if uid >= FIRST_USER and uid != owner:
                raise errors.Failed(f"{path} belongs to a user")
        return target

    try:
        return paths.follow(table, link, mounts.is_local, read_trusted_link)
    except errors.Failed:
        return ""


def _is_data(machine: Machine, table: MountTable, path: str) -> bool:
    if mounts.kind_of(table.find(path).fstype) in (mounts.MEMORY, mounts.IMAGE) or path == "/":
        return False
    if any(mounts.is_at_or_below(path, directory) for directory in _NO_DATA):
        return False
    try:
        status = os.lstat(machine.root + path)
    except OSError:
        return False
    is_software = mounts.is_at_or_below(path, "/opt") and status.st_uid == os.geteuid()
    return (stat.S_ISDIR(status.st_mode) or stat.S_ISREG(status.st_mode)) and not is_software
