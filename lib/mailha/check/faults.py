# SPDX-License-Identifier: GPL-2.0-or-later
"""What the next fault would do to the cluster as it runs: `mailha prove`, as far as time allows."""

from __future__ import annotations

from typing import Iterator

from mailha.check.cluster import Situation
from mailha.check.finding import CRITICAL, LEVELS, NOTE, WARNING, Finding
from mailha.check.safety import SafetyReport
from mailha.cluster import quorum
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.prove import proof, reading, verdict

TIMEOUT = 20.0
"""Seconds for the simulation. A pair with one mail server needs two."""

_SAID_BY = {
    verdict.DOUBLED: ("fencing", "starts-without-fencing"),
    verdict.UNFENCED: ("fencing", "fence-device-name"),
    verdict.WATCHDOG: ("fencing", "watchdog-two-node"),
    verdict.MANUAL: ("manual-changeover",),
    verdict.QUORUM: ("two-node",), verdict.ONE_NODE: ("move-left-behind",)}
"""By what a fault shows, the rules that need no fault for it. One of them is enough."""


def add_to(machine: Machine, report: SafetyReport) -> None:
    """Add the findings of the simulation to a report about a running cluster."""
    if report.situation:
        report.findings += examine(machine, report.situation,
                                   {finding.check for finding in report.findings}, TIMEOUT)
        report.findings.sort(key=lambda finding: LEVELS.index(finding.level))


def examine(machine: Machine, found: Situation, known: set[str], seconds: float
            ) -> Iterator[Finding]:
    """Yield what single faults would do. known: the rules that have found something already.

    seconds: as long as it may take.
    """
    try:
        cib = reading.running(machine.children)
        # Looking for remedies may take as long as playing the faults.
        report = proof.prove(cib, quorum.parse(found.corosync), limit=seconds / 2)
    except errors.MailhaError as error:
        yield _left_out(f"no failure was simulated: {error.reason}")
        return
    for each in report.counter_examples:
        if each.fault and not known.intersection(_SAID_BY.get(each.cause, ())):
            happens, _, then = each.story.partition(". ")
            endangers = each.severity == verdict.DATA
            level = CRITICAL if endangers else NOTE if each.depends_on else WARNING
            what = "data are in danger" if endangers else "something stays down"
            yield Finding("fault", level, f"after this failure {what}: {happens}"
                          + (f" (if {each.depends_on})" if each.depends_on else ""), f"{then}.",
                          "; ".join(filter(None, [each.remedy, "'mailha prove' says more"])))
    if report.missed:
        yield _left_out(f"only {report.single} failures were simulated: {report.missed}")


def _left_out(why: str) -> Finding:
    return Finding("faults-not-played", NOTE, why,
                   "What the next failure of a node, its power or a service does is not known.",
                   "mailha prove")
