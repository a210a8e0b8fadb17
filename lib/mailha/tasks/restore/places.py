# SPDX-License-Identifier: GPL-2.0-or-later
"""Exchange the contents of the data directories.

The backup is first copied to WORK on the same file system, which only root can enter. After that,
files are only renamed. So the services stop only briefly, a full disk changes nothing, and the same
renames lead back. Users own many of these directories, so no link in them is followed.
"""

from __future__ import annotations

import functools
import glob
import os
from typing import Collection, ContextManager, Sequence

from mailha.common import errors
from mailha.node import mounts, space
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.pair.copying import COPY_TIMEOUT, EXACT_COPY
from mailha.pair.node import Node, local
from mailha.products.bluemind import profile as bluemind
from mailha.products.database_servers import is_database
from mailha.services.data import MIN_FREE
from mailha.steps.step import Step
from mailha.sync import generation, safe_paths, selection
from mailha.tasks.description import Description
from mailha.tasks.restore import counters, databases, directories, queues
from mailha.tasks.restore.directories import opened
from mailha.tasks.restore.extracted import BEFORE, OF_DISK, UNDONE, WORK, ExtractedBackup, own_files
from mailha.tasks.restore.record import DataPlace, Restore, RestoreRecord

SET_ASIDE = "set-aside"
"""The key of the step after which the directories have none of the previous data."""

_NAMES_PER_COMMAND = 200


def new_place(
    machine: Machine, path: str, source: str, spared: Collection[str], copy: str = ""
) -> DataPlace:
    """Return the place for a directory.

    spared: paths anywhere. Mounts are always spared.
    copy: the directory's copy in the extracted backup.
    """
    disk = mounts.mounts(machine).find(source).mount_point
    staying = {*spared, *own_files(machine, [path], generation.NAME)}
    below = sorted(name for name in staying if mounts.is_below(name, path))
    has_database = is_database(source) or is_database(copy or source)
    is_database_disk = has_database and source == disk
    return DataPlace(path, path, disk, source, below, is_database_disk)


def require_room(machine: Machine, record: RestoreRecord, facts: Description, remedy: str) -> None:
    """Raise errors.Failed unless each disk can hold the backup next to its present data."""
    for disk in record.disks:
        paths = [place.saved for place in record.places if place.disk == disk]
        copies = [record.directory + path for path in paths]
        command = ["du", "-scB1", f"--exclude={BEFORE}*", f"--exclude={UNDONE}*", "--", *copies]
        needed = int(local(machine).run(command, timeout=COPY_TIMEOUT).split()[-2])
        for omitted in facts.omitted.values():  # the dump brings these files back
            if is_within(omitted.directory, paths):
                needed += omitted.size
        needed += needed // 20 + MIN_FREE
        [usage] = space.measure(machine, [disk], COPY_TIMEOUT)
        if usage.free < needed:
            raise errors.Failed(
                f"{disk} has {space.format_size(usage.free)} free, but the backup needs "
                f"{space.format_size(needed)} there",
                remedy=remedy,
            )


def asides(record: RestoreRecord, prefix: str = BEFORE) -> str:
    """Return the directories to which the data move, in words."""
    paths = [os.path.join(disk, directories.aside(record, disk, prefix)) for disk in record.disks]
    return errors.join_names(paths)


def work_directory(record: RestoreRecord, disk: str) -> ContextManager[str]:
    """Create WORK on a disk, and open it."""
    return directories.own(disk, directories.own_name(record, disk, WORK))


def _relative(place: DataPlace) -> list[str]:
    return [path.removeprefix(place.path) for path in place.spared]


def _mirror(model: str, top: str, path: str) -> None:
    """Create top + path, with the owners and modes that protect the same path below `model`."""
    if not path:
        return
    for part in sorted({path, *selection.ancestors([path])} - {""}):
        with safe_paths.parent(top, part) as (directory, name), opened(model, part) as old:
            safe_paths.clone(f"{old}/.", directory, name)


def _move_contents(node: Node, old: str, new: str, spared: Sequence[str], path: str = "") -> None:
    """Move what old + path has to new + path, and replace nothing. spared: relative to `old`."""
    with opened(old, path) as source, opened(new, path) as target:
        moving = []
        for entry in sorted(os.scandir(source), key=lambda entry: entry.name):
            below = f"{path}/{entry.name}"
            belongs_to_disk = path == "" and entry.name.startswith(OF_DISK)
            if below in spared or belongs_to_disk:
                continue
            holds_spared_path = any(mounts.is_below(name, below) for name in spared)
            if holds_spared_path and entry.is_dir(follow_symlinks=False):
                _mirror(source, target, f"/{entry.name}")
                _move_contents(node, old, new, spared, below)
            else:
                moving.append(entry.path)
        for first in range(0, len(moving), _NAMES_PER_COMMAND):
            names = moving[first : first + _NAMES_PER_COMMAND]
            node.run(["mv", "--backup=numbered", "-t", target, *names], timeout=COPY_TIMEOUT)


def move_out(node: Node, record: RestoreRecord, prefix: str) -> None:
    """Move the contents of each place to the directory with this prefix."""
    for place in record.places:
        # The mail user must get in, to import a mailbox. The directories below keep their modes.
        name = directories.aside(record, place.disk, prefix)
        with directories.own(place.disk, name, 0o755) as aside:
            _mirror(place.disk, aside, place.inside)
            with opened(place.disk, place.inside) as old, opened(aside, place.inside) as new:
                _move_contents(node, old, new, _relative(place))


def move_back(node: Node, record: RestoreRecord) -> None:
    """Undo move_out() with BEFORE, which may have been interrupted."""
    for place in record.places:
        name = directories.aside(record, place.disk)
        has_previous_data = os.path.isdir(os.path.join(place.disk, name) + place.inside)
        if has_previous_data:
            with (
                directories.own(place.disk, name) as aside,
                opened(aside, place.inside) as old,
                opened(place.disk, place.inside) as new,
            ):
                _move_contents(node, old, new, _relative(place))


def move_to_work(restore: Restore, number: int, staying: Collection[str]) -> None:
    """Move the contents of a place to its directory in WORK, apart from some paths."""
    place = restore.record.places[number]
    spared = [path.removeprefix(place.path) for path in staying if is_within(path, [place.path])]
    with (
        work_directory(restore.record, place.disk) as work,
        opened(place.disk, place.inside) as old,
    ):
        os.makedirs(f"{work}/{number}", exist_ok=True)
        _move_contents(restore.node, old, f"{work}/{number}", [*_relative(place), *spared])


def _copy(restore: Restore, backup: ExtractedBackup) -> None:
    """Copy the backup to WORK, with empty queues."""
    emptied = list(queues.in_backup(backup))
    if not backup.facts.is_stopped:
        # This record is newer than the dump, so it may list queued messages that the dump lacks.
        emptied.append(bluemind.DELIVERED_IDS)
    for number, place in enumerate(restore.record.places):
        patterns = _excluded_patterns(place, emptied)
        # rsync deletes only in WORK, which has nothing but copies from a backup.
        command = ["rsync", *EXACT_COPY, "--modify-window=-1", "--delete-excluded"]
        command += ["--from0", "--exclude-from=-"]
        with work_directory(restore.record, place.disk) as work:
            command += ["--", f"{backup.directory}{place.saved}/", f"{work}/{number}"]
            reply = restore.node.attempt(
                command, stdin="\0".join(patterns), timeout=COPY_TIMEOUT, watched="the copy"
            )
            if reply.code != 0:
                cause = errors.one_line(reply.stderr.partition("\n")[0])
                raise errors.Failed(f"cannot copy {backup.directory}{place.saved}: {cause}")
            databases.load_sqlite(backup, place.saved, f"{work}/{number}")


def _excluded_patterns(place: DataPlace, emptied: Sequence[str]) -> list[str]:
    """Return rsync's patterns for what a place does not get. emptied: directories anywhere."""
    patterns = [f"/{name}*" for name in OF_DISK]
    patterns += [glob.escape(path) for path in _relative(place)]
    for directory in emptied:
        if is_within(directory, [place.saved]):
            patterns.append(f"{glob.escape(directory.removeprefix(place.saved))}/*")
    return patterns


def _move_in(restore: Restore, backup: ExtractedBackup) -> None:
    for number, place in enumerate(restore.record.places):
        with (
            work_directory(restore.record, place.disk) as work,
            opened(place.disk, place.inside) as new,
        ):
            _move_contents(restore.node, f"{work}/{number}", new, _relative(place))
            has_directory_itself = is_within(place.saved, backup.facts.paths)
            if has_directory_itself:
                with safe_paths.parent(new, "/.") as (directory, name):
                    safe_paths.clone(backup.directory + place.saved, directory, name)
            elif place.saved in backup.facts.sample:  # the backup program got only its contents
                uid, gid, mode = backup.facts.sample[place.saved]
                os.chown(new, uid, gid)
                os.chmod(new, mode)


def copy_step(restore: Restore, backup: ExtractedBackup) -> Step:
    """Return the step that needs no stop of the services."""
    return restore.step("copy", "copy the data from the backup", lambda: _copy(restore, backup))


def exchange_steps(restore: Restore, backup: ExtractedBackup) -> list[Step]:
    """Return the steps that follow copy_step(), while no service is running."""
    record = restore.record

    def set_aside() -> None:
        for place in record.places:
            os.makedirs(place.source, exist_ok=True)
            # Only now have the containers' mounts gone.
            mounted = mounts.mounts(restore.machine).below(place.path)
            place.spared = sorted({*place.spared, *(mount.mount_point for mount in mounted)})
        restore.save()
        move_out(restore.node, record, BEFORE)

    steps = [
        restore.step(SET_ASIDE, f"move the present data to {asides(record)}", set_aside),
        restore.step("move-in", "put the copy in their place", lambda: _move_in(restore, backup)),
    ]
    restored = [place.saved for place in record.places]
    for name in record.dumps:
        omitted = backup.facts.omitted.get(name)
        is_outside_places = omitted is not None and not is_within(omitted.directory, restored)
        keeps_present_database = is_outside_places and name in backup.ignored
        if keeps_present_database:
            continue
        load = functools.partial(databases.load, restore, backup, name)
        steps.append(restore.step(f"load {name}", f"load the dump of {name}", load))
    return [*steps, *counters.steps(restore, backup)]


def remove_work(node: Node, disks: Sequence[str]) -> None:
    """Delete WORK. It has only copies from the backup, and on a pair the record."""
    for disk in disks:
        for name in directories.existing(disk, WORK):
            with directories.own(disk, name) as work:
                node.run(["find", f"{work}/", "-mindepth", "1", "-delete"], timeout=COPY_TIMEOUT)
            os.rmdir(os.path.join(disk, name))
