# SPDX-License-Identifier: GPL-2.0-or-later
"""Raise the counters of the restored mail before any service starts; see mailha.products.counters.

The folders of Dovecot and Cyrus are found by their files. So neither the configuration nor a list
of the users is needed, and the server may run in a container. Kopano counts in its database.
"""

from __future__ import annotations

import contextlib
import errno
import os
from typing import Iterator

from mailha.cluster.cib import all_resources
from mailha.common import errors
from mailha.pair.copying import COPY_TIMEOUT
from mailha.pair.node import shell
from mailha.products import counters, dumps
from mailha.products.bluemind.product import PRODUCT as BLUEMIND
from mailha.products.counters import FolderCounters
from mailha.products.cyrus import index as cyrus
from mailha.products.database_servers import PACEMAKER
from mailha.products.dovecot import counters as dovecot
from mailha.products.kopano import counters as kopano
from mailha.products.kopano.product import PRODUCT as KOPANO
from mailha.products.kopano.profile import CONFIGURATION_DIRECTORY
from mailha.steps.step import Step
from mailha.tasks.restore import databases, directories
from mailha.tasks.restore.extracted import OF_DISK, ExtractedBackup
from mailha.tasks.restore.record import DataPlace, Restore

_FILES = {kind.name: kind for kind in (*dovecot.FILES, cyrus.COUNTER_FILE)}

_MANUAL = "'Message numbers' in /usr/share/doc/mailha/docs/restore.md"


def plan(restore: Restore, saved: ExtractedBackup) -> Iterator[str]:
    """Yield a warning for the counters that the restore cannot raise."""
    if any(map(BLUEMIND.runs, all_resources(saved.cib))):
        yield _warning("mailha cannot raise the counters in BlueMind's database")
    elif _kopano_directories(saved):
        if not _kopano_database(saved):
            yield _warning("Kopano's database is not in the backup, so its counters are not raised")
    else:
        found, readable = set(), set()
        unlisted: list[str] = []
        for place in restore.record.places:
            top = saved.directory + place.saved
            for folder, name in _find(place, top, unlisted):
                found.add(place.saved + folder)
                if _read(top, folder, name):
                    readable.add(place.saved + folder)
        if not found:
            yield _warning("mailha finds no folder of Dovecot or Cyrus whose UIDs it can raise")
        yield from _skipped(found - readable, unlisted)


def undo_warning() -> str:
    """Return the warning for an --undo after the services have run on the restored data."""
    return _warning("the services may have run on the restored data, and --undo raises no counter")


def steps_before_stop(restore: Restore, saved: ExtractedBackup) -> list[Step]:
    """Return the steps that ask a running pair for its counters."""

    def ask_kopano() -> None:
        name = _kopano_database(saved)
        kind = dumps.kind_of(name)
        assert kind is not None
        client = kind._replace(script=dumps.QUERY_RUNNING_MARIADB)
        variables = [f"HOME={os.path.expanduser('~root')}", f"instance={name.partition('@')[2]}"]
        with contextlib.suppress(errors.Failed):  # a damaged database may be why it is restored
            script = dumps.dump_script(restore.machine, client, f"{name}.service", [PACEMAKER])
            query = _kopano_store(restore, saved).sql(kopano.QUERY)
            output = restore.node.run(["env", *variables, *shell(script)], stdin=query)
            restore.record.counters = kopano.parse(output)

    if not _kopano_database(saved):
        return []
    return [restore.step("note counters", "read Kopano's present counters", ask_kopano)]


def steps(restore: Restore, saved: ExtractedBackup) -> list[Step]:
    """Return the steps that raise the counters of the restored data."""
    if _kopano_database(saved):
        title = "raise Kopano's counters, so that no file number or UID is used twice"
        return [restore.step("counters", title, lambda: _raise_kopano(restore, saved))]
    title = "raise the counters of the folders, so that no UID is used twice"
    return [restore.step("counters", title, lambda: _raise_folders(restore, saved))]


def _warning(problem: str) -> str:
    return (
        f"warning: {problem}. New messages may get numbers that the mail programs already know, "
        f"and these programs would miss them or show other messages; see {_MANUAL}"
    )


def _skipped(damaged: set[str], unlisted: list[str]) -> Iterator[str]:
    """Yield the warnings for the folders whose counters stay as they are."""
    if damaged:
        names = errors.printable(errors.join_names(sorted(damaged)))
        yield _warning(f"the index in {names} is damaged or has an unknown format")
    if unlisted:
        names = errors.printable(errors.join_names(sorted(unlisted)))
        yield _warning(f"cannot list {names}, so the UIDs of the folders there are not raised")


def _gap(restore: Restore, saved: ExtractedBackup) -> int:
    return counters.gap(restore.machine.clock.wall() - saved.facts.time)


def _find(place: DataPlace, top: str, unlisted: list[str]) -> Iterator[tuple[str, str]]:
    """Yield the directory below `top` and the name of each file with counters.

    unlisted: receives each directory that cannot be listed, with the reason.
    """
    pending = [""]
    while pending:
        folder = pending.pop()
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
        if result.next_uid < 1 << 32 and result.modseq < 1 << 62:
            return result
    return None


def _raise_folders(restore: Restore, saved: ExtractedBackup) -> str:
    record, gap = restore.record, _gap(restore, saved)
    found, readable = set(), set()
    unlisted: list[str] = []
    for place in record.places:
        previous = f"/{directories.aside(record, place.disk)}{place.inside}"
        with directories.opened(place.disk, place.inside) as top:
            for folder, name in _find(place, top, unlisted):
                found.add(place.path + folder)
                restored, present = _read(top, folder, name), None
                if restored is None:
                    continue
                readable.add(place.path + folder)
                if restore.replaces_live_data:
                    present = _read(place.disk, previous + folder, name)
                raised = counters.continued(restored, present, gap)
                if raised != restored:
                    with directories.opened(top, folder) as directory:
                        _FILES[name].write(f"{directory}/{name}", raised)
    return "\n".join(_skipped(found - readable, unlisted))


def _kopano_directories(saved: ExtractedBackup) -> list[str]:
    """Return the configuration directory of each resource that runs Kopano."""
    resources = filter(KOPANO.runs, all_resources(saved.cib))
    return [resource.value("config_dir") or CONFIGURATION_DIRECTORY for resource in resources]


def _kopano_database(saved: ExtractedBackup) -> str:
    """Return the name of the backup's database that Kopano uses, or ""."""
    if _kopano_directories(saved):
        for name in saved.facts.dumps:
            kind = dumps.kind_of(name)
            if kind and kind.name == "mariadb":
                return name
    return ""


def _kopano_store(restore: Restore, saved: ExtractedBackup) -> kopano.Store:
    for directory in _kopano_directories(saved):
        with contextlib.suppress(FileNotFoundError):
            return kopano.store(restore.machine, directory)
    raise errors.Failed("because Kopano has no server.cfg")


def _raise_kopano(restore: Restore, saved: ExtractedBackup) -> str:
    name, seen = _kopano_database(saved), dict(restore.record.counters)
    try:
        store = _kopano_store(restore, saved)
        command = databases.as_owner(restore, saved, name, dumps.QUERY_STOPPED_MARIADB)
        output = restore.node.run(command, stdin=store.sql(kopano.QUERY), timeout=COPY_TIMEOUT)
        next_file = kopano.highest_file_number(store.attachments) + 1
        seen[kopano.FILE_NUMBERS] = max(next_file, seen.get(kopano.FILE_NUMBERS, 0))
        statements = kopano.raising(kopano.parse(output), seen, _gap(restore, saved))
        restore.node.run(command, stdin=store.sql(statements), timeout=COPY_TIMEOUT)
    except errors.Failed as error:
        problem = f"cannot raise Kopano's counters {error.reason}"
        # Kopano may use another server, whose counters have not changed.
        if name in saved.ignored or "Unknown database" in error.reason:
            return _warning(problem)
        raise errors.Failed(
            f"{problem}; users would get the messages of other users",
            remedy=f"fix that; or restore with --ignore {name}, and follow {_MANUAL}",
        ) from None
    return ""
