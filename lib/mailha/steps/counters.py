# SPDX-License-Identifier: GPL-2.0-or-later
"""Find, read and raise the counters of a mail store, for a restore and for a takeover.

mailha.products.counters explains why. The folders are found by their files, Product.counter_files.
So neither the configuration nor a list of the users is needed, and the server may run in a
container. A mail server that counts in its database has Product.database_counters().

A file is named by `top`, which no user can redirect, its `folder` below that, and its name. Users
own the folders, so no link is followed there.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat
from dataclasses import dataclass
from typing import Callable, Iterable, Iterator, Sequence

from mailha.cluster.cib import Resource
from mailha.common import errors
from mailha.products.catalog import MAIL_SERVERS
from mailha.products.counters import MANUAL, CounterFile, DatabaseCounters, FolderCounters
from mailha.sync import safe_paths

FILES: dict[str, CounterFile] = {}
for _product in MAIL_SERVERS:
    FILES.update({kind.name: kind for kind in _product.counter_files})

MAX_DEPTH = 100
"""Deeper directories are not searched, because each level costs time for each file below it."""

LARGE_DIRECTORY = 32 << 10
"""Above this size in bytes, it is faster to look up each name of FILES than to list a directory."""

NO_FOLDERS = "mailha finds no folder of Dovecot or Cyrus whose UIDs it can raise"


@dataclass
class FoundFile:
    """A file with counters.

    saved, raised: its counters when it was found, and now.
    compared: in a restore, the state of the present file when that was read; None if it must be
        read.
    """

    folder: str
    name: str
    saved: FolderCounters
    raised: FolderCounters
    compared: tuple[int, ...] | None = None


@dataclass
class FolderTree:
    """A directory with folders.

    path: its name in messages.
    top: the path at which it is opened.
    is_spared: returns True for a directory below `top` that is not searched.
    """

    path: str
    top: str
    is_spared: Callable[[str], bool]

    def find(self, unlisted: list[str]) -> Iterator[tuple[str, str]]:
        """Yield the folder and the name of each file with counters.

        unlisted: receives each directory that cannot be listed, with the reason.
        """
        pending = [""]
        while pending:
            folder = pending.pop()
            if folder.count("/") > MAX_DEPTH:
                unlisted.append(f"{self.path}{folder} (too deep)")
                continue
            try:
                directories, names = _contents(self.top + folder)
            except OSError as error:
                # A user can make a path that is too long. The mail server cannot open that either.
                if error.errno not in (errno.ENAMETOOLONG, errno.ENOENT):
                    unlisted.append(f"{self.path}{folder} ({error.strerror})")
                continue
            for name in directories:
                if not self.is_spared(f"{folder}/{name}"):
                    pending.append(f"{folder}/{name}")
            for name in names:
                yield folder, name

    def read_all(self, warnings: list[str]) -> Iterator[FoundFile]:
        """Yield the readable files. Add warnings for the folders that have none."""
        found, readable = set(), set()
        unlisted: list[str] = []
        for folder, name in self.find(unlisted):
            if saved := read(self.top, folder, name):
                yield FoundFile(folder, name, saved, saved)
            if FILES[name].is_of_folder:
                found.add(self.path + folder)
                if saved:
                    readable.add(self.path + folder)
        warnings += skipped(found - readable, unlisted)


def _contents(directory: str) -> tuple[list[str], list[str]]:
    """Return the subdirectories, and the files with counters. Raises OSError."""
    status = os.stat(directory)
    # Each subdirectory adds a link. A file system that does not count them reports one link.
    if status.st_nlink == 2 and status.st_size > LARGE_DIRECTORY:
        return [], [name for name in FILES if _has_file(directory, name)]
    directories, names = [], []
    for entry in list(os.scandir(directory)):
        if entry.is_dir(follow_symlinks=False):
            directories.append(entry.name)
        elif entry.name in FILES:
            names.append(entry.name)
    return directories, names


def _has_file(directory: str, name: str) -> bool:
    try:
        return not stat.S_ISDIR(os.lstat(f"{directory}/{name}").st_mode)
    except FileNotFoundError:
        return False


@contextlib.contextmanager
def _safe_path(top: str, folder: str, name: str) -> Iterator[str]:
    with safe_paths.parent(top, f"{folder}/{name}") as (directory, _):
        yield f"/proc/self/fd/{directory}/{name}"


def read(top: str, folder: str, name: str) -> FolderCounters | None:
    """Return the counters in a file, or None if it is missing or damaged."""
    with contextlib.suppress(OSError, ValueError), _safe_path(top, folder, name) as path:
        result = FILES[name].read(path)
        if 0 <= result.next_uid < 1 << 32 and result.modseq < 1 << 62:
            return result
    return None


def raise_file(top: str, file: FoundFile, wanted: FolderCounters) -> bool:
    """Raise the counters of a file, and never lower one. Return False if the file is refused.

    Raises OSError.
    """
    wanted = FolderCounters(*(max(values) for values in zip(wanted, file.raised)))
    if wanted != file.raised:
        with contextlib.suppress(ValueError), _safe_path(top, file.folder, file.name) as path:
            FILES[file.name].write(path, wanted)
            file.raised = wanted
    return file.raised == wanted


def counters_in_database(resources: Sequence[Resource]) -> DatabaseCounters | None:
    """Return the counters that a mail server among the resources keeps in a database, if any."""
    for product in MAIL_SERVERS:
        own = list(filter(product.runs, resources))
        if own and (counters := product.database_counters(own)):
            return counters
    return None


def warning(problem: str) -> str:
    """Return the warning for counters that are not raised."""
    return (
        f"warning: {problem}. New messages may get numbers that the mail programs already know, "
        f"and these programs would miss them or show other messages; see {MANUAL}"
    )


def skipped(damaged: Iterable[str], unlisted: Iterable[str] = ()) -> Iterator[str]:
    """Yield the warnings for the folders whose counters stay as they are."""
    if paths := sorted(damaged):
        names = errors.printable(errors.join_names(paths))
        yield warning(f"the index in {names} is damaged or has an unknown format")
    if paths := sorted(unlisted):
        names = errors.printable(errors.join_names(paths))
        yield warning(f"cannot list {names}, so the UIDs of the folders there are not raised")
