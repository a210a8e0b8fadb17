# SPDX-License-Identifier: GPL-2.0-or-later
"""The plan of a restore, and how far it has come.

A directory does not show whether it holds the previous or the restored data. So each step is
recorded when its changes are on the disk. A pair keeps the record on the mail disk.
"""

from __future__ import annotations

import json
import os
from dataclasses import asdict, dataclass, field
from typing import Callable

from mailha.common import errors
from mailha.node import documents
from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.pair.copying import COPY_TIMEOUT
from mailha.pair.node import local
from mailha.steps import apt, progress
from mailha.steps.counters import FoundFile
from mailha.steps.step import Step
from mailha.tasks.description import MAX_SIZE

NAME = "record.json"


@dataclass
class DataPlace:
    """A directory whose contents are exchanged.

    path: its usual path.
    saved: its path in the backup.
    disk, source: the mount point of its file system, and its path below that. Files can be renamed
        only within one mount.
    spared: the paths below `path` that stay as they are.
    is_database_disk: True if it is both the top of its disk and the data directory of a database.
        The restore's own directories are then in lost+found, which the database must ignore anyway.
    """

    path: str
    saved: str
    disk: str
    source: str
    spared: list[str] = field(default_factory=list)
    is_database_disk: bool = False

    @property
    def inside(self) -> str:
        """Its path on the disk, with a leading slash; "" for the top of the disk."""
        return self.source.removeprefix(self.disk.rstrip("/"))


@dataclass
class EarlierSite:
    """What the restores of a spare have brought.

    sources: DataPlace.source of each place whose own data are set aside.
    paths: the configuration files, and the entries of directories such as /home.
    own: those entries that are still the machine's own, and must be set aside.
    """

    sources: list[str] = field(default_factory=list)
    paths: list[str] = field(default_factory=list)
    units: list[str] = field(default_factory=list)
    own: list[str] = field(default_factory=list)


@dataclass
class RestoreRecord:
    """One restore.

    directory, identity, ignored: see ExtractedBackup.
    date: the end of the name of each directory with previous data.
    dumps: the databases that get their dumps.
    done: the keys of the finished steps.
    queues, held: on a pair, the present queue directories, and the messages that were put on hold.
    counters: on a pair, the counters that the present database of Kopano or BlueMind had.
    packages: on a fresh machine, the requests for the package manager.
    removed: the packages that have to make way for those.
    address, is_opening: --address and --pair-is-gone.
    earlier: None unless the machine is a spare.
    is_tested: True if the site may have got a test message, so that it must not serve.
    """

    directory: str
    identity: str
    ignored: list[str]
    date: str
    dumps: list[str] = field(default_factory=list)
    places: list[DataPlace] = field(default_factory=list)
    done: list[str] = field(default_factory=list)
    queues: list[str] = field(default_factory=list)
    held: list[str] = field(default_factory=list)
    packages: dict[str, str] = field(default_factory=dict)
    removed: list[str] = field(default_factory=list)
    address: str = ""
    is_opening: bool = False
    is_undoing: bool = False
    counters: dict[str, int] = field(default_factory=dict)
    earlier: EarlierSite | None = None
    is_tested: bool = False

    @property
    def is_on_spare(self) -> bool:
        """True if the machine is a spare, which restores each copy over the previous one."""
        return self.earlier is not None

    @property
    def replaces_previous_copy(self) -> bool:
        """True on a spare whose own data an earlier restore has already set aside."""
        return self.earlier is not None and bool(self.earlier.sources)

    @property
    def disks(self) -> list[str]:
        """The mount points of the disks that have the places."""
        return sorted({place.disk for place in self.places})


def read(directory: str) -> RestoreRecord | None:
    """Return the record in a directory. Raises errors.Failed if it cannot be used."""
    try:
        text = Machine().files.read(f"{directory}/{NAME}", MAX_SIZE)
        return documents.load(RestoreRecord, json.loads(text))
    except FileNotFoundError:
        return None
    except (OSError, ValueError, TypeError) as error:
        raise errors.Failed(f"cannot use {os.path.realpath(directory)}/{NAME}: {error}") from None


def write(directory: str, record: RestoreRecord) -> None:
    """Write the record durably. Raises errors.Failed."""
    Machine().files.write_atomic(f"{directory}/{NAME}", json.dumps(asdict(record)).encode(), 0o600)


class Restore:
    """A restore on this machine. Its methods raise errors.Failed."""

    record: RestoreRecord

    replaces_live_data = True
    """False if the data that are set aside do not show what the clients have seen."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.node = local(machine)
        self.counter_files: dict[str, list[FoundFile]] = {}
        """The files that this process has read, by the path of their place."""

    def save(self) -> None:
        """Write the record."""
        raise NotImplementedError

    def step(self, key: str, title: str, action: Callable[[], str | None]) -> Step:
        """Return a step that is recorded under a key. Without a key, each run applies it."""
        return RestoreStep(self, key, title, action)


class RestoreStep(Step):
    """A step of a restore."""

    def __init__(
        self, restore: Restore, key: str, title: str, action: Callable[[], str | None]
    ) -> None:
        super().__init__(restore.node)
        self._restore = restore
        self._key = key
        self.title = title
        self._action = action

    def done(self) -> bool:
        """Return True if the record has the step."""
        return self._key in self._restore.record.done

    def progress(self) -> str:
        """Return how many packages apt has installed."""
        return progress.of_apt(self.node, apt.LOG) if self.node.exists(apt.UNFINISHED) else ""

    def apply(self) -> str | None:
        """Make the change, flush it, and record it."""
        try:
            remark = self._action()
        except OSError as error:
            raise failure("use", str(error.filename or "the data"), error) from None
        if self._key:
            disks = {place.disk for place in self._restore.record.places}
            self.node.run(["sync", "-f", "/", "/var", *disks], timeout=COPY_TIMEOUT)
            self._restore.record.done.append(self._key)
            self._restore.save()
        return remark
