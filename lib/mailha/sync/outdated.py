# SPDX-License-Identifier: GPL-2.0-or-later
"""The record that this node's configuration is, or may be, older than its peer's.

It survives a boot, and ends with a comparison in which the peer has nothing newer.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from dataclasses import dataclass, field

from mailha.common import errors
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.sync import deferral
from mailha.sync.settings import RUN_DIRECTORY, SyncPlaces

SHOWN = 3
"""The maximum number of paths that a message names."""

MAX_PATHS = 1000
"""The maximum number of paths in the record."""


@dataclass
class Outdated:
    """What a node knows about the changes that it lacks.

    since: when the nodes were last compared; 0 if unknown. It is shown, and decides nothing.
    reason: why the start could not get the peer's changes.
    paths: the paths that are newer on the peer; empty until the peer has answered.
    is_deferring: True if the node defers mail. read() takes it from mailha.sync.deferral.
    """

    peer: str
    since: float
    reason: str = ""
    paths: list[str] = field(default_factory=list)
    is_deferring: bool = field(default=False, compare=False)

    def describe(self, node: str) -> str:
        """Return the problem of the node that has this record."""
        date = "an unknown date"
        if self.since:
            date = time.strftime("%Y-%m-%d %H:%M", time.localtime(self.since))
        text = f"{node} runs with the configuration of {date}"
        if self.is_deferring:
            text += ", defers the mail that it would reject"
        if not self.paths:
            return f"{text}, and could not get later changes from {self.peer}: {self.reason}"
        names = errors.printable(", ".join(self.paths[:SHOWN]))
        more = f" and {len(self.paths) - SHOWN} more" if len(self.paths) > SHOWN else ""
        return f"{text}; {self.peer} has later changes to {names}{more}"

    def remedy(self, node: str) -> str:
        """Return what the administrator must do."""
        if not self.paths:
            return (
                f"start {self.peer} if it is off; when config-sync has reached it, 'mailha status' "
                f"names any newer files. If {self.peer} is lost, repeat the later changes on "
                f"{node}, and run 'mailha sync push --force' there"
            )
        return (
            f"run 'mailha switchover {self.peer}': {self.peer} has the changes of both nodes. To "
            f"discard its changes instead, run 'mailha sync push --force' on {node}"
        )


def read(machine: Machine, places: SyncPlaces) -> Outdated | None:
    """Return the record of a resource, if there is one."""
    record = documents.read(machine, places.outdated, Outdated)
    if record:
        record.is_deferring = deferral.is_active(machine)
    return record


def of_senders(machine: Machine) -> list[Outdated]:
    """Return the records of the resources that are started on this node."""
    records = []
    for name in machine.files.names(RUN_DIRECTORY):
        if not name.startswith(".") and machine.files.exists(SyncPlaces(name).settings):
            if record := read(machine, SyncPlaces(name)):
                records.append(record)
    return records


def write(machine: Machine, places: SyncPlaces, record: Outdated) -> None:
    """Store the record, if it has changed. Raises errors.Failed."""
    if record != read(machine, places):
        documents.write(machine, places.outdated, record)


def last_current(machine: Machine, places: SyncPlaces) -> float:
    """Return when this node was last known to have the newest configuration; 0 if never."""
    record = read(machine, places)
    return record.since if record else machine.files.modified(places.manifest) or 0.0


def mark_current(machine: Machine, places: SyncPlaces) -> None:
    """Record that this node has the newest configuration now. Raises errors.Failed."""
    machine.files.remove(places.outdated)
    # This runs twice a minute, and a timestamp needs no synchronous write.
    with suppress(OSError):
        os.utime(machine.root + places.manifest)
