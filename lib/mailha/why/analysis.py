# SPDX-License-Identifier: GPL-2.0-or-later
"""Analyze the records of a cluster: its incidents, their causes, and what is left to do.

A record is the scheduler inputs (pe-input files), the fencing history and the logs of one node.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any, Callable, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.why import collection, copies, incident_text, inputs, record, watchdogs
from mailha.why.bmc import BmcEvent
from mailha.why.causes import Cause, CauseFinder
from mailha.why.fencings import fencings
from mailha.why.incident_text import OpenItem
from mailha.why.incidents import Incident, IncidentFinder, Progress
from mailha.why.inputs import SchedulerInput
from mailha.why.logs import Logs
from mailha.why.node_losses import LossAnalyzer

CLOCK_SAMPLE_SIZE = 40
"""How many of the newest inputs are used to compare the clocks of the nodes."""

_SUBJECTS = {record.CURRENT_CIB: "the CIB", record.FENCINGS: "the fencing history",
             record.LOG: "Corosync's log", record.PACEMAKER_LOG: "Pacemaker's log",
             record.WITNESS_LOG: "the log of corosync-qdevice", record.BOOTS: "the list of boots"}
"""The words for each key of record.COMMANDS."""


@dataclass
class IncidentReport:
    """The result of `mailha why`.

    series: the scheduler inputs of all nodes, in order.
    incidents: the incidents to show.
    all_incidents: all incidents that were found during the search.
    open_items: the problems that remain at the end of the records.
    absences: the periods in which a node could not reach the witness (corosync-qnetd).
    losses: explains from the logs why a node was lost.
    """

    series: list[SchedulerInput]
    incidents: list[Incident]
    all_incidents: list[Incident]
    open_items: list[OpenItem]
    absences: list[watchdogs.Absence]
    losses: LossAnalyzer

    @property
    def to_do(self) -> list[OpenItem]:
        """The open items that require action from the administrator."""
        return [item for item in self.open_items if not item.passes]

    def fenced_at(self, node: str) -> float:
        """Return the time of a node's first fencing in the last incident, or infinity."""
        return min((fencing.when for incident in self.incidents[-1:] for fencing in incident.fencing
                    if fencing.target == node), default=math.inf)

    def document(self, bmc_events: Sequence[BmcEvent]) -> dict[str, Any]:
        """Return the report for --json. Keys may be added; existing keys keep their meaning."""
        return {"incidents": [self._incident_document(incident) for incident in self.incidents],
                "witness_away": [absence._asdict() for absence in self.absences],
                "bmc": [event._asdict() for event in bmc_events]}

    def _incident_document(self, incident: Incident) -> dict[str, Any]:
        """Return one incident for --json. The last incident also lists what is left to do."""
        def documents(causes: Sequence[Cause]) -> list[dict[str, Any]]:
            return [{**incident_text.explain(cause, incident, self.losses)._asdict(),
                     "when": cause.when, "key": cause.change.key, "needed": cause.needed,
                     "alone": cause.alone} for cause in causes]

        to_do = self.to_do if incident is self.incidents[-1] else []
        slowest = incident_text.slowest_action(incident)
        return {"begin": incident.began, "end": incident.ended,
                "text": incident_text.headline(incident, self.losses),
                "causes": documents(incident.causes), "then": documents(incident.consequences),
                "did": [" ".join(filter(None, effect)) for effect in incident.actions],
                "fencing": [fencing._asdict() for fencing in incident.fencing],
                "away": [{"resource": outage.resource, "from": outage.began, "to": outage.ended,
                          "was_on": outage.was_on, "is_on": outage.is_on, "role": outage.role}
                         for outage in incident.outages],
                "degraded": [period._asdict() for period in incident.degraded],
                "partial": incident.partial,
                "slowest": slowest._asdict() if slowest else None,
                "left": [item._asdict() for item in to_do],
                "inputs": [pe_input.name for pe_input in incident.inputs]}


def analyze(machine: Machine, paths: Sequence[str], since: float | None,
            warn: Callable[[str], None], progress: Progress) -> IncidentReport:
    """Read the records of a cluster and find its incidents.

    paths: copies of the records; empty for the local cluster.
    since: report all incidents from this time on; None to report only the last incident.

    Raises errors.Failed if there is nothing to read.
    """
    records = copies.read(paths) if paths else collection.collect_all(machine, warn)
    for node_record in records:
        if node_record.unread:
            warn(_describe_unread(node_record))
    series, clocks = _read_series(records, paths, warn)
    logs = Logs(records, clocks, series[-1].when)
    fencing_events = fencings(records, clocks, logs)
    finder = IncidentFinder(CauseFinder(machine.children), fencing_events, logs, progress)
    if since is None:
        all_incidents = finder.latest(series)
        disruptive = [incident for incident in all_incidents if incident.is_disruptive]
        shown = (disruptive or all_incidents)[-1:]
        since = shown[0].began if shown else 0.0
    else:
        all_incidents = shown = finder.since(series, since)
    last = all_incidents[-1] if all_incidents else None
    open_items = list(incident_text.open_items(series[-1], fencing_events, last))
    for node, files in records:
        if message := files.get(record.OLD_CONFIGURATION, b"").decode("utf-8", "replace"):
            open_items.append(OpenItem(node, f"{message}. To see what to do, run", "mailha check"))
    return IncidentReport(series, shown, all_incidents, open_items,
                          watchdogs.absences(logs, since), LossAnalyzer(logs))


def _describe_unread(node_record: record.NodeRecord) -> str:
    subjects = errors.join_names([_SUBJECTS[name] for name in node_record.unread])
    return (f"timed out reading {subjects} on {node_record.node}, so a cause may be missing; "
            "run the command again")


def _read_series(records: Sequence[record.NodeRecord], paths: Sequence[str],
                 warn: Callable[[str], None]) -> tuple[list[SchedulerInput], dict[str, int]]:
    """Return the inputs in order and with corrected times, and the clock offset of each node."""
    series, unreadable = inputs.read_in_order(records)
    for name, reason in unreadable.items():
        warn(f"cannot read {name}: {reason}")
    if not series and paths:
        raise errors.Failed(f"no Pacemaker records found in {' or '.join(paths)}",
                            remedy=f"copy {record.PENGINE_DIRECTORY} of each node into a directory "
                                   "with the node's name, and specify them all: alice/ bob/")
    if not series:
        raise errors.Failed("no readable Pacemaker records found",
                            remedy=f"check {record.PENGINE_DIRECTORY} on all nodes; "
                                   "with pe-input-series-max=0 Pacemaker saves none")
    if any(pe_input.time_is_estimated for pe_input in series):
        warn("some inputs have no execution-date: their times are estimated from the "
             "operations in them, and may be wrong")
    clocks = inputs.find_clock_offsets(series[-CLOCK_SAMPLE_SIZE:])
    if clocks:
        for node, ahead in clocks.items():
            warn(f"the clock of {node} was about {abs(ahead)} s "
                 f"{'ahead' if ahead > 0 else 'behind'}: its times are corrected here")
        series, _ = inputs.read_in_order(records, clocks)
    return series, clocks
