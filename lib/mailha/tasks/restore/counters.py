# SPDX-License-Identifier: GPL-2.0-or-later
"""Raise the counters of the restored mail before any service starts; see mailha.steps.counters.

A pair raises the folders in the copy while the mail is running. After the stop, it reads only those
present files again that have changed meanwhile.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import math
import os
from typing import Iterable, Iterator, Sequence

from mailha.cluster.cib import all_resources
from mailha.common import errors
from mailha.node.mounts import is_within
from mailha.products import counters, dumps
from mailha.products.counters import MANUAL, DatabaseCounters
from mailha.steps.counters import (
    counters_in_database,
    FILES,
    NAME,
    NO_FOLDERS,
    FolderTree,
    FoundFile,
    raise_file,
    read,
    require_consent,
    skipped,
)
from mailha.steps.databases import change, query
from mailha.steps.step import Step
from mailha.sync import safe_paths
from mailha.tasks.restore import databases, directories
from mailha.tasks.restore.extracted import OF_DISK, WORK, ExtractedBackup
from mailha.tasks.restore.record import DataPlace, Restore

AFTER_UNDO = "the services may have run on the restored data, and --undo raises no counter"

REREAD_TIMEOUT = 60.0
"""After so many seconds of the stop, a folder that has changed gets a gap, and is not read."""

_TIMESTAMP_STEP = 1.0
"""Two changes of a file within so many seconds may leave the same ctime."""


def plan(restore: Restore, backup: ExtractedBackup) -> Iterator[str]:
    """Yield what the users must do. Refuse a backup with counters that cannot be raised."""
    yield counters.CLIENTS_NOTE
    in_database = _database_counters(backup)
    problems: list[str] = []
    if in_database and not _servers(backup, in_database):
        problems.append(
            f"{in_database.product}'s database is not in the backup, so its counters are not raised"
        )
    if _may_have_folder_files(backup):
        has_folders = False
        trees = [_tree(place, backup.directory + place.saved) for place in restore.record.places]
        for tree in trees:
            names = {file.name for file in tree.read_all(problems)}
            if any(FILES[name].is_of_folder for name in names):
                has_folders = True
        if not has_folders and not in_database and any(tree.has_other_uids() for tree in trees):
            problems.append(NO_FOLDERS)
    yield from require_consent(problems, backup.ignored)


def steps_before_stop(restore: Restore, backup: ExtractedBackup) -> list[Step]:
    """Return the steps that ask a running pair for its counters."""

    def note() -> str:
        if in_database := _database_counters(backup):
            _note_database(restore, backup, in_database)
        return _raise_copies(restore, backup) if _may_have_folder_files(backup) else ""

    return [restore.step("note counters", "read the present counters", note)]


def steps(restore: Restore, backup: ExtractedBackup) -> list[Step]:
    """Return the steps that raise the counters of the restored data."""
    planned = []
    if _may_have_folder_files(backup):
        title = "raise the counters of the folders, so that no UID is used twice"
        planned.append(restore.step("counters", title, lambda: _raise_folders(restore, backup)))
    in_database = _database_counters(backup)
    if in_database and _servers(backup, in_database):
        apply = functools.partial(_raise_database, restore, backup, in_database)
        planned.append(restore.step(in_database.step, in_database.title, apply))
    return planned


def directories_in(backup: ExtractedBackup) -> Iterator[str]:
    """Yield the usual path of each directory in the backup that has a file with counters."""
    for path in backup.facts.points:
        if not backup.has(path):
            continue
        tree = _tree(DataPlace(path, path, "", ""), backup.directory + path)
        for folder, _ in tree.find([]):
            yield path + folder


def _age(restore: Restore, backup: ExtractedBackup) -> float:
    return restore.machine.clock.wall() - backup.facts.time


def _tree(place: DataPlace, top: str) -> FolderTree:
    """Return the folders of a place, which are at `top` at the moment."""

    def is_spared(folder: str) -> bool:
        return place.path + folder in place.spared or folder[1:].startswith(OF_DISK)

    return FolderTree(place.path, top, is_spared)


def _state(top: str, file: FoundFile) -> tuple[int, ...] | None:
    """Return the ctime, inode and size of a file; zeros if it is missing, None after an error."""
    try:
        with safe_paths.parent(top, f"{file.folder}/{file.name}") as (directory, name):
            status = os.lstat(name, dir_fd=directory)
    except OSError as error:
        return (0, 0, 0) if error.errno == errno.ENOENT else None
    return status.st_ctime_ns, status.st_ino, status.st_size


def _raise_copies(restore: Restore, backup: ExtractedBackup) -> str:
    """Raise the folders in WORK above the present ones, which are in use."""
    record = restore.record
    age = _age(restore, backup)
    problems: list[str] = []
    refused = set()
    for number, place in enumerate(record.places):
        os.makedirs(place.source, exist_ok=True)  # its loss may be the reason for the restore
        with (
            directories.own(place.disk, directories.own_name(record, place.disk, WORK)) as work,
            directories.opened(place.disk, place.inside) as live,
        ):
            copy = f"{work}/{number}"
            files: list[FoundFile] = []
            restore.counter_files[place.path] = files
            for file in _tree(place, copy).read_all(problems):
                files.append(file)
                settled = restore.machine.clock.wall() - _TIMESTAMP_STEP
                state = _state(live, file)
                present = read(live, file.folder, file.name)
                wanted = counters.continued(file.saved, present, age)
                if not raise_file(copy, file, wanted):
                    refused.add(place.path + file.folder)
                elif state and state[0] / 1e9 < settled:
                    file.compared = state
    return "\n".join(require_consent([*problems, *skipped(refused)], backup.ignored))


def _raise_folders(restore: Restore, backup: ExtractedBackup) -> str:
    """Raise the folders in their places, unless _raise_copies() has seen the last change."""
    record = restore.record
    age = _age(restore, backup)
    clock = restore.machine.clock
    deadline = clock.wall() + REREAD_TIMEOUT if restore.counter_files else math.inf
    problems: list[str] = []
    refused = set()
    for place in record.places:
        aside = f"/{directories.aside(record, place.disk)}{place.inside}"
        with (
            directories.opened(place.disk, place.inside) as top,
            directories.opened(place.disk, aside) as previous,
        ):
            files: Iterable[FoundFile] | None = restore.counter_files.get(place.path)
            if files is None:
                files = _tree(place, top).read_all(problems)
            for file in files:
                is_unchanged = file.compared and file.compared == _state(previous, file)
                is_spared = is_within(place.path + file.folder, place.spared)
                if is_unchanged or is_spared:
                    continue
                present = None
                if restore.replaces_live_data and clock.wall() < deadline:
                    present = read(previous, file.folder, file.name)
                base = file.saved if present else file.raised
                wanted = counters.continued(base, present, age)
                if not raise_file(top, file, wanted):
                    refused.add(place.path + file.folder)
    return "\n".join(require_consent([*problems, *skipped(refused)], backup.ignored))


def _database_counters(backup: ExtractedBackup) -> DatabaseCounters | None:
    """Return the counters that the backup's mail server keeps in a database, if any."""
    return counters_in_database(list(all_resources(backup.cib)))


def _servers(backup: ExtractedBackup, in_database: DatabaseCounters) -> Sequence[str]:
    """Return the names of the backup's database servers that may have these counters."""
    kind = dumps.kind_of(in_database.kind)
    names = [name for name in backup.facts.dumps if dumps.kind_of(name) is kind]
    return in_database.choose_servers(names)


def _may_have_folder_files(backup: ExtractedBackup) -> bool:
    in_database = _database_counters(backup)
    return not in_database or in_database.has_folder_files or not _servers(backup, in_database)


def _note_database(
    restore: Restore, backup: ExtractedBackup, in_database: DatabaseCounters
) -> None:
    """Put the counters of the running database into the record."""
    for name in _servers(backup, in_database):
        # A damaged database may be the reason for the restore. The gap covers its counters.
        with contextlib.suppress(errors.Failed):
            run = functools.partial(query, restore.machine, name, in_database.database)
            restore.record.counters.update(in_database.read(restore.machine, run))


def _raise_database(
    restore: Restore, backup: ExtractedBackup, in_database: DatabaseCounters
) -> str:
    """Raise the counters of the restored database, which is stopped."""

    def run(name: str, statements: str) -> str:
        command = databases.as_owner(restore, backup, name, "change")
        return change(restore.machine, command, in_database.database, statements)

    names = _servers(backup, in_database)
    seen = restore.record.counters
    age = _age(restore, backup)
    problems = []
    for name in names:
        try:
            in_database.raise_all(restore.machine, functools.partial(run, name), seen, age)
        except errors.Failed as error:
            problem = f"cannot raise {in_database.product}'s counters {error.reason}"
            may_be_in_other_server = in_database.missing_text in error.reason
            if name not in backup.ignored and not may_be_in_other_server:
                raise errors.Failed(
                    f"{problem}; {in_database.harm}" if in_database.harm else problem,
                    remedy=f"fix that; or restore with --ignore {name}, and follow {MANUAL}",
                ) from None
            problems.append(problem)
    has_raised_one = len(problems) < len(names)
    if has_raised_one:
        return ""
    is_accepted = not set(names).isdisjoint(backup.ignored)
    ignored = [NAME] if is_accepted else backup.ignored
    return "\n".join(require_consent(problems[:1], ignored))
