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
from typing import Callable, Collection, Iterable, Iterator, Sequence

from mailha.cluster.cib import Resource
from mailha.common import errors
from mailha.products.catalog import MAIL_SERVERS
from mailha.products.counters import MANUAL, CounterFile, DatabaseCounters, FolderCounters, opened
from mailha.sync import safe_paths

NAME = "counters"
"""The value of --ignore that accepts counters which cannot be raised."""

FILES: dict[str, CounterFile] = {}
for _product in MAIL_SERVERS:
    FILES.update({kind.name: kind for kind in _product.counter_files})

_SIGNS = {name: name for name in FILES}
"""For each name that a search looks for, the file of FILES that its directory then has or needs."""
_SIGNS.update({kind.companion: kind.name for kind in FILES.values() if kind.companion})

MAX_DEPTH = 100
"""Deeper directories are not searched, because each level costs time for each file below it."""

LARGE_DIRECTORY = 32 << 10
"""Above this size in bytes, it is faster to look up each name of FILES than to list a directory."""

NO_FOLDERS = "mailha finds no folder of Dovecot or Cyrus whose UIDs it can raise"

_OF_COURIER = ("courierimapuiddb", "courierpop3dsizelist")

_OF_MAILDIR = {"cur", "new", "tmp"}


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

    def read_all(self, problems: list[str]) -> Iterator[FoundFile]:
        """Yield the readable files. Add problems for the folders that have none."""
        found, readable = set(), set()
        unlisted: list[str] = []
        for folder, name in self.find(unlisted):
            if saved := read(self.top, folder, name):
                yield FoundFile(folder, name, saved, saved)
            if FILES[name].is_of_folder:
                found.add(self.path + folder)
                if saved:
                    readable.add(self.path + folder)
        problems += skipped(found - readable, unlisted)

    def has_other_uids(self) -> bool:
        """Return True for a folder of Courier, or an mbox that an IMAP server has numbered."""
        for directory, subdirectories, names in os.walk(self.top):
            folder = directory.removeprefix(self.top)
            searched = {name for name in subdirectories if not self.is_spared(f"{folder}/{name}")}
            subdirectories[:] = searched - _OF_MAILDIR if folder.count("/") < MAX_DEPTH else []
            for name in names:
                if name in _OF_COURIER or _is_numbered_mbox(f"{directory}/{name}"):
                    return True
        return False


def _is_numbered_mbox(path: str) -> bool:
    with contextlib.suppress(OSError, ValueError), opened(path) as file:
        if file.read(5) == b"From ":
            return b"\nX-IMAP" in file.read(1 << 16).partition(b"\n\n")[0]
    return False


def _contents(directory: str) -> tuple[list[str], list[str]]:
    """Return the subdirectories, and the files with counters. Raises OSError."""
    status = os.stat(directory)
    # Each subdirectory adds a link. A file system that does not count them reports one link.
    if status.st_nlink == 2 and status.st_size > LARGE_DIRECTORY:
        return [], sorted({_SIGNS[name] for name in _SIGNS if _has_file(directory, name)})
    directories, names = [], set()
    for entry in list(os.scandir(directory)):
        if entry.is_dir(follow_symlinks=False):
            directories.append(entry.name)
        elif entry.name in _SIGNS:
            names.add(_SIGNS[entry.name])
    return directories, sorted(names)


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
    wanted = file.raised._replace(
        next_uid=max(wanted.next_uid, file.raised.next_uid),
        modseq=max(wanted.modseq, file.raised.modseq),
    )
    if wanted == file.raised:
        return True
    with contextlib.suppress(ValueError), _safe_path(top, file.folder, file.name) as path:
        FILES[file.name].write(path, wanted)
        file.raised = wanted._replace(is_torn=False)
        return True
    return False


def counters_in_database(resources: Sequence[Resource]) -> DatabaseCounters | None:
    """Return the counters that a mail server among the resources keeps in a database, if any."""
    for product in MAIL_SERVERS:
        own = list(filter(product.runs, resources))
        if own and (counters := product.database_counters(own)):
            return counters
    return None


class NotRaised(errors.Failed):
    """Some counters cannot be raised, and the administrator has not accepted that."""


def require_consent(problems: Sequence[str], ignored: Collection[str]) -> list[str]:
    """Raise NotRaised unless --ignore accepts the problems. Return the lines that name them."""
    if problems and NAME not in ignored:
        raise NotRaised(
            f"{'; '.join(problems)}. Mail programs could miss new messages, or show other ones",
            remedy=f"continue with --ignore {NAME}, and then follow {MANUAL}",
        )
    return [f"warning: {problem}; follow {MANUAL}" for problem in problems]


def skipped(damaged: Iterable[str], unlisted: Iterable[str] = ()) -> Iterator[str]:
    """Yield the problems of the folders whose counters stay as they are."""
    if paths := sorted(damaged):
        names = errors.printable(errors.join_names(paths))
        yield f"the index in {names} is damaged or has an unknown format"
    if paths := sorted(unlisted):
        names = errors.printable(errors.join_names(paths))
        yield f"cannot list {names}, so the UIDs of the folders there are not raised"
