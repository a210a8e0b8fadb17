# SPDX-License-Identifier: GPL-2.0-or-later
"""The last failover, drill, backup and copy to the spare, and when this node last served.

They are kept in files, because Pacemaker forgets a fencing action once both nodes have restarted,
and `mailha why` takes too long to find it in the logs. A node writes what it knows into a
private attribute of the other node, which outlasts the writer. That node's timer saves it.
"""

from __future__ import annotations

import base64
import contextlib
import json
import time
from dataclasses import asdict, dataclass, replace
from typing import Iterable

from mailha.cluster import pacemaker
from mailha.common import errors
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.site.records.spare import SpareContact
from mailha.site.records.watch_settings import STATE_DIRECTORY

DRILLS = "/var/lib/mailha/drill"
DRILL_PAGE = "%Y-%m-%d-%H%M.html"
"""The directory where each drill leaves a page, and the strftime(3) format of the page name."""

FAILOVER = f"{STATE_DIRECTORY}/failover.json"
SERVED = f"{STATE_DIRECTORY}/served.json"
SKIPPED = f"{STATE_DIRECTORY}/skipped.json"
BACKUP = f"{STATE_DIRECTORY}/backup.json"
SPARE = f"{STATE_DIRECTORY}/spare.json"
SHARED = f"{STATE_DIRECTORY}/history.json"

ATTRIBUTE = "mailha-history"
TIMEOUT = 5.0

MAX_CLOCK_ERROR = 3600.0
"""A copy that is more seconds ahead is dropped, because it would hide all later events."""

BACKUP_LOCK = f"{STATE_DIRECTORY}/backup.lock"
"""Exists during a backup, which holds a lock on it. A backup that is killed leaves it behind."""


@dataclass(order=True)
class Failover:
    """A failover to the "target" node after a fault on the "source" node."""

    time: float
    source: str
    target: str


@dataclass
class BackupResult:
    """The result of a run of `mailha backup`.

    time: when it ended; if it was killed, when it began.
    failure: why it failed; "" after a success.
    last_success: when the last successful backup ended, which may be this one.
    """

    time: float
    failure: str = ""
    last_success: float | None = None


@dataclass
class PairHistory:
    """The last events on either node."""

    drill: float | None = None
    failover: Failover | None = None
    backup: BackupResult | None = None
    spare: SpareContact | None = None

    @property
    def time(self) -> float:
        """The latest time in this record."""
        times = [event.time for event in (self.failover, self.backup, self.spare) if event]
        success = self.backup.last_success if self.backup else None
        return max(self.drill or 0.0, success or 0.0, *times)


@dataclass
class Served:
    """The last probe that has found mail flowing on this node."""

    time: float


@dataclass
class SkippedRun:
    """The last attempt at which the regular switchover could not begin."""

    time: float
    reason: str


def read(machine: Machine, received: Iterable[PairHistory] = ()) -> PairHistory:
    """Return the latest of this node's own events, its saved copy, and the received ones."""
    own = PairHistory(last_drill(machine), last_failover(machine), last_backup(machine))
    own.spare = documents.read(machine, SPARE, SpareContact)
    known = [own]
    for copy in (documents.read(machine, SHARED, PairHistory), *received):
        if copy and copy.time < machine.clock.wall() + MAX_CLOCK_ERROR:
            known.append(copy)
    contacts = [record.spare for record in known if record.spare]
    contacts.sort(key=lambda contact: contact.time)
    return PairHistory(
        max((record.drill for record in known if record.drill), default=None),
        max((record.failover for record in known if record.failover), default=None),
        latest_backup(record.backup for record in known),
        contacts[-1] if contacts else None,
    )


def share(machine: Machine, nodes: Iterable[str] = ()) -> None:
    """Save what this node has received, and send all to `nodes`. The timer repeats a failure."""
    published = {}
    for node, value in pacemaker.attributes(machine, ATTRIBUTE, TIMEOUT).items():
        with contextlib.suppress(ValueError, TypeError):
            published[node] = documents.load(PairHistory, json.loads(base64.b64decode(value)))
    latest = read(machine, published.values())
    if latest == PairHistory():
        return
    with contextlib.suppress(errors.Failed):  # the node's own disk may be full
        if documents.read(machine, SHARED, PairHistory) != latest:
            documents.write(machine, SHARED, latest)
    value = base64.b64encode(json.dumps(asdict(latest)).encode()).decode()
    for node in nodes:
        if published.get(node) != latest:
            with contextlib.suppress(errors.Failed):
                pacemaker.set_attribute(machine, ATTRIBUTE, value, TIMEOUT, node)


def last_served(machine: Machine) -> float | None:
    """Return when mail last flowed on this node."""
    served = documents.read(machine, SERVED, Served)
    return served.time if served else None


def last_skipped_run(machine: Machine) -> SkippedRun | None:
    """Return why this node last could not begin the regular switchover."""
    return documents.read(machine, SKIPPED, SkippedRun)


def last_drill(machine: Machine) -> float | None:
    """Return the start time of the last drill that was run from this node."""
    for name in reversed(machine.files.names(DRILLS)):
        try:
            return time.mktime(time.strptime(name, DRILL_PAGE))
        except ValueError:
            continue
    return None


def last_failover(machine: Machine) -> Failover | None:
    """Return the last failover that this node has recorded."""
    return documents.read(machine, FAILOVER, Failover)


def last_backup(machine: Machine) -> BackupResult | None:
    """Return the result of the last backup on this node. A running backup has no result yet."""
    results = [documents.read(machine, BACKUP, BackupResult)]
    if machine.files.exists(BACKUP_LOCK) and not machine.files.is_locked(BACKUP_LOCK):
        began = machine.files.modified(BACKUP_LOCK)
        if began is not None:
            results.append(BackupResult(began, "it was killed, or its node went down"))
    return latest_backup(results)


def latest_backup(results: Iterable[BackupResult | None]) -> BackupResult | None:
    """Return the latest of several results, with the latest success of them all."""
    known = sorted(filter(None, results), key=lambda result: result.time)
    if not known:
        return None
    successes = [result.last_success for result in known if result.last_success]
    return replace(known[-1], last_success=max(successes, default=None))
