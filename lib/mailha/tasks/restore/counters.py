# SPDX-License-Identifier: GPL-2.0-or-later
"""Raise the counters of the restored mail before any service starts; see mailha.products.counters.

The folders are found by their files, Product.counter_files. So neither the configuration nor a list
of the users is needed, and the server may run in a container. A mail server that counts in its
database has Product.database_counters().

A pair raises the folders in the copy while the mail is running. After the stop, it reads only those
present files again that have changed meanwhile.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import math
import os
from typing import Iterator, Sequence

from mailha.cluster.cib import all_resources
from mailha.common import errors
from mailha.pair.copying import COPY_TIMEOUT
from mailha.products import counters, dumps
from mailha.products.catalog import MAIL_SERVERS
from mailha.products.counters import MANUAL, CounterFile, DatabaseCounters, FolderCounters
from mailha.products.database_servers import PACEMAKER
from mailha.site.places import is_within
from mailha.steps.step import Step
from mailha.sync import safe_paths
from mailha.tasks.restore import databases, directories
from mailha.tasks.restore.extracted import OF_DISK, WORK, ExtractedBackup
from mailha.tasks.restore.record import DataPlace, Restore, RestoredFile

_FILES: dict[str, CounterFile] = {}
for _product in MAIL_SERVERS:
    _FILES.update({kind.name: kind for kind in _product.counter_files})

MAX_DEPTH = 100
"""Deeper directories are not searched, because each level costs time for each file below it."""

REREAD_TIMEOUT = 60.0
"""After so many seconds of the stop, a folder that has changed gets a gap, and is not read."""

_TIMESTAMP_STEP = 1.0
"""Two changes of a file within so many seconds may leave the same ctime."""


def plan(restore: Restore, saved: ExtractedBackup) -> Iterator[str]:
    """Yield what the users must do, and a warning for the counters that cannot be raised."""
    yield counters.CLIENTS_NOTE
    if in_database := _database_counters(saved):
        if not _servers(saved, in_database):
            problem = f"{in_database.product}'s database is not in the backup"
            yield _warning(f"{problem}, so its counters are not raised")
    else:
        names: set[str] = set()
        warnings: list[str] = []
        for place in restore.record.places:
            files = _read_all(place, saved.directory + place.saved, warnings)
            names.update(file.name for file in files)
        if not warnings and not any(_FILES[name].is_of_folder for name in names):
            yield _warning("mailha finds no folder of Dovecot or Cyrus whose UIDs it can raise")
        yield from warnings


def undo_warning() -> str:
    """Return the warning for an --undo after the services have run on the restored data."""
    return _warning("the services may have run on the restored data, and --undo raises no counter")


def steps_before_stop(restore: Restore, saved: ExtractedBackup) -> list[Step]:
    """Return the steps that ask a running pair for its counters."""

    def note() -> str:
        if in_database := _database_counters(saved):
            _note_database(restore, saved, in_database)
        return _raise_copies(restore, saved) if _may_have_folder_files(saved) else ""

    return [restore.step("note counters", "read the present counters", note)]


def steps(restore: Restore, saved: ExtractedBackup) -> list[Step]:
    """Return the steps that raise the counters of the restored data."""
    planned = []
    if _may_have_folder_files(saved):
        title = "raise the counters of the folders, so that no UID is used twice"
        planned.append(restore.step("counters", title, lambda: _raise_folders(restore, saved)))
    in_database = _database_counters(saved)
    if in_database and _servers(saved, in_database):
        apply = functools.partial(_raise_database, restore, saved, in_database)
        planned.append(restore.step(in_database.step, in_database.title, apply))
    return planned


def directories_in(saved: ExtractedBackup) -> Iterator[str]:
    """Yield the usual path of each directory in the backup that has a file with counters."""
    for path in filter(saved.has, saved.facts.points):
        for folder, _ in _find(DataPlace(path, path, "", ""), saved.directory + path, []):
            yield path + folder


def _warning(problem: str) -> str:
    return (
        f"warning: {problem}. New messages may get numbers that the mail programs already know, "
        f"and these programs would miss them or show other messages; see {MANUAL}"
    )


def _skipped(damaged: set[str], unlisted: list[str]) -> Iterator[str]:
    """Yield the warnings for the folders whose counters stay as they are."""
    if damaged:
        names = errors.printable(errors.join_names(sorted(damaged)))
        yield _warning(f"the index in {names} is damaged or has an unknown format")
    if unlisted:
        names = errors.printable(errors.join_names(sorted(unlisted)))
        yield _warning(f"cannot list {names}, so the UIDs of the folders there are not raised")


def _age(restore: Restore, saved: ExtractedBackup) -> float:
    return restore.machine.clock.wall() - saved.facts.time


def _find(place: DataPlace, top: str, unlisted: list[str]) -> Iterator[tuple[str, str]]:
    """Yield the directory below `top` and the name of each file with counters.

    unlisted: receives each directory that cannot be listed, with the reason.
    """
    pending = [""]
    while pending:
        folder = pending.pop()
        if folder.count("/") > MAX_DEPTH:
            unlisted.append(f"{place.path}{folder} (too deep)")
            continue
        try:
            for entry in list(os.scandir(top + folder)):
                if entry.is_dir(follow_symlinks=False):
                    path = f"{folder}/{entry.name}"
                    if place.path + path not in place.spared and not path[1:].startswith(OF_DISK):
                        pending.append(path)
                elif entry.name in _FILES:
                    yield folder, entry.name
        except OSError as error:
            # A user can make a path that is too long. The mail server cannot open that either.
            if error.errno not in (errno.ENAMETOOLONG, errno.ENOENT):
                unlisted.append(f"{place.path}{folder} ({error.strerror})")


def _read(top: str, folder: str, name: str) -> FolderCounters | None:
    """Return the counters in a file, or None if it is missing or damaged."""
    with contextlib.suppress(OSError, ValueError), directories.opened(top, folder) as directory:
        result = _FILES[name].read(f"{directory}/{name}")
        if 0 <= result.next_uid < 1 << 32 and result.modseq < 1 << 62:
            return result
    return None


def _read_all(place: DataPlace, top: str, warnings: list[str]) -> Iterator[RestoredFile]:
    """Yield the readable files below `top`. Add warnings for the folders that have none."""
    found, readable = set(), set()
    unlisted: list[str] = []
    for folder, name in _find(place, top, unlisted):
        if saved := _read(top, folder, name):
            yield RestoredFile(folder, name, saved, saved)
        if _FILES[name].is_of_folder:
            found.add(place.path + folder)
            if saved:
                readable.add(place.path + folder)
    warnings += _skipped(found - readable, unlisted)


def _state(top: str, file: RestoredFile) -> tuple[int, ...] | None:
    """Return the ctime, inode and size of a file; zeros if it is missing, None after an error."""
    try:
        with safe_paths.parent(top, f"{file.folder}/{file.name}") as (directory, name):
            status = os.lstat(name, dir_fd=directory)
    except OSError as error:
        return (0, 0, 0) if error.errno == errno.ENOENT else None
    return status.st_ctime_ns, status.st_ino, status.st_size


def _raise_file(top: str, file: RestoredFile, wanted: FolderCounters) -> bool:
    """Raise the counters of a file, and never lower one. Return False if the file is refused."""
    wanted = FolderCounters(*(max(values) for values in zip(wanted, file.raised)))
    if wanted != file.raised:
        with contextlib.suppress(ValueError), directories.opened(top, file.folder) as directory:
            _FILES[file.name].write(f"{directory}/{file.name}", wanted)
            file.raised = wanted
    return file.raised == wanted


def _raise_copies(restore: Restore, saved: ExtractedBackup) -> str:
    """Raise the folders in WORK above the present ones, which are in use."""
    record, age = restore.record, _age(restore, saved)
    warnings: list[str] = []
    for number, place in enumerate(record.places):
        os.makedirs(place.source, exist_ok=True)  # its loss may be the reason for the restore
        with (
            directories.own(place.disk, directories.own_name(record, place.disk, WORK)) as work,
            directories.opened(place.disk, place.inside) as live,
        ):
            copy = f"{work}/{number}"
            files = restore.counter_files[place.path] = []
            for file in _read_all(place, copy, warnings):
                files.append(file)
                settled = restore.machine.clock.wall() - _TIMESTAMP_STEP
                state, present = _state(live, file), _read(live, file.folder, file.name)
                is_raised = _raise_file(copy, file, counters.continued(file.saved, present, age))
                if is_raised and state and state[0] / 1e9 < settled:
                    file.compared = state
    return "\n".join(warnings)


def _raise_folders(restore: Restore, saved: ExtractedBackup) -> str:
    """Raise the folders in their places, unless _raise_copies() has seen the last change."""
    record, age, clock = restore.record, _age(restore, saved), restore.machine.clock
    deadline = clock.wall() + REREAD_TIMEOUT if restore.counter_files else math.inf
    warnings: list[str] = []
    refused = set()
    for place in record.places:
        aside = f"/{directories.aside(record, place.disk)}{place.inside}"
        with (
            directories.opened(place.disk, place.inside) as top,
            directories.opened(place.disk, aside) as previous,
        ):
            files = restore.counter_files.get(place.path)
            for file in _read_all(place, top, warnings) if files is None else files:
                is_unchanged = file.compared and file.compared == _state(previous, file)
                if is_unchanged or is_within(place.path + file.folder, place.spared):
                    continue
                present = None
                if restore.replaces_live_data and clock.wall() < deadline:
                    present = _read(previous, file.folder, file.name)
                wanted = counters.continued(file.saved if present else file.raised, present, age)
                if not _raise_file(top, file, wanted):
                    refused.add(place.path + file.folder)
    return "\n".join([*warnings, *_skipped(refused, [])])


def _database_counters(saved: ExtractedBackup) -> DatabaseCounters | None:
    """Return the counters that the backup's mail server keeps in a database, if any."""
    for product in MAIL_SERVERS:
        resources = list(filter(product.runs, all_resources(saved.cib)))
        if resources and (in_database := product.database_counters(resources)):
            return in_database
    return None


def _servers(saved: ExtractedBackup, in_database: DatabaseCounters) -> Sequence[str]:
    """Return the names of the backup's database servers that may have these counters."""
    kind = dumps.kind_of(in_database.kind)
    names = [name for name in saved.facts.dumps if dumps.kind_of(name) is kind]
    return in_database.choose_servers(names)


def _may_have_folder_files(saved: ExtractedBackup) -> bool:
    in_database = _database_counters(saved)
    return not in_database or in_database.has_folder_files or not _servers(saved, in_database)


def _note_database(restore: Restore, saved: ExtractedBackup, in_database: DatabaseCounters) -> None:
    """Put the counters of the running database into the record."""

    def run(name: str, statements: str) -> str:
        kind = dumps.kind_of(name)
        assert kind is not None
        variables = [f"HOME={os.path.expanduser('~root')}", f"database={in_database.database}"]
        command = dumps.client_command(restore.machine, kind, "query", name, [PACEMAKER])
        return restore.node.run(["env", *variables, *command], stdin=statements)

    for name in _servers(saved, in_database):
        # A damaged database may be the reason for the restore. The gap covers its counters.
        with contextlib.suppress(errors.Failed):
            present = in_database.read(restore.machine, functools.partial(run, name))
            restore.record.counters.update(present)


def _raise_database(restore: Restore, saved: ExtractedBackup, in_database: DatabaseCounters) -> str:
    """Raise the counters of the restored database, which is stopped. Return a warning."""

    def run(name: str, statements: str) -> str:
        command = ["env", f"database={in_database.database}"]
        command += databases.as_owner(restore, saved, name, "change")
        return restore.node.run(command, stdin=statements, timeout=COPY_TIMEOUT)

    names, seen, age = _servers(saved, in_database), restore.record.counters, _age(restore, saved)
    problems = []
    for name in names:
        try:
            in_database.raise_all(restore.machine, functools.partial(run, name), seen, age)
        except errors.Failed as error:
            problem = f"cannot raise {in_database.product}'s counters {error.reason}"
            # The mail server may use another server, whose counters have not changed.
            if name not in saved.ignored and in_database.missing_text not in error.reason:
                raise errors.Failed(
                    f"{problem}; {in_database.harm}" if in_database.harm else problem,
                    remedy=f"fix that; or restore with --ignore {name}, and follow {MANUAL}",
                ) from None
            problems.append(problem)
    return _warning(problems[0]) if len(problems) == len(names) else ""
