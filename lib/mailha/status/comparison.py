# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of `mailha check` that compares the nodes.

It takes seconds, so mailha-watch.timer runs it and `mailha status` reads the recorded result.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from mailha.check import safety
from mailha.cluster.pacemaker import Status
from mailha.findings.finding import NOTE, Finding
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.site.model.mail_service import MailService
from mailha.site.records.history import BackupResult, Failover, latest_backup
from mailha.site.records.watch_settings import RUN_DIRECTORY

FILE = f"{RUN_DIRECTORY}/comparison.json"

INTERVAL = 600.0
"""Interval between comparisons, in seconds. While there is a problem, every timer run compares."""

MAX_AGE = INTERVAL + 180.0


@dataclass
class Comparison:
    """The result of comparing both nodes, as recorded by the active node.

    layout: where the mail service ran and which nodes were online; see layout().
    findings: the findings, except those that `mailha status` detects itself.
    nodes: the nodes that answered.
    certificates: the expiry time of each certificate, by path.
    served: when mail last flowed on each node.
    """

    time: float
    layout: str
    findings: list[Finding] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)
    nodes: list[str] = field(default_factory=list)
    certificates: dict[str, float] = field(default_factory=dict)
    drill: float | None = None
    failover: Failover | None = None
    backup: BackupResult | None = None
    served: dict[str, float] = field(default_factory=dict)

    def is_current(self, now: float, present_layout: str) -> bool:
        """Return True if the comparison is recent and describes the cluster as it is now."""
        return self.layout == present_layout and abs(now - self.time) <= MAX_AGE

    def is_due(self, now: float, present_layout: str, ignored: list[str]) -> bool:
        """Return True if the timer must compare again."""
        return self.layout != present_layout or abs(now - self.time) >= INTERVAL \
            or bool(self.unknown) or any(finding.level != NOTE and finding.check not in ignored
                                         for finding in self.findings)


def layout(service: MailService, status: Status) -> str:
    """Return a string that changes whenever the mail service moves or a node joins or leaves."""
    return f"{service.node(status)} {service.since(status)} {sorted(status.online)}"


def read(machine: Machine) -> Comparison | None:
    """Return the last comparison on this node."""
    return documents.read(machine, FILE, Comparison)


def run(machine: Machine, service: MailService) -> None:
    """Compare the nodes, and record the result. Raises errors.Failed."""
    report, situation = safety.compare(machine)
    facts = situation.facts.values()
    result = Comparison(
        machine.clock.wall(), layout(service, situation.status), report.findings, report.unknown,
        list(situation.facts), situation.facts[situation.here].certificates,
        max(filter(None, (node.watch.drill for node in facts)), default=None),
        max(filter(None, (node.watch.failover for node in facts)), default=None),
        latest_backup(node.watch.backup for node in facts),
        {node.node: node.watch.served for node in facts if node.watch.served})
    documents.write(machine, FILE, result)
