# SPDX-License-Identifier: GPL-2.0-or-later
"""Simulate the next fault on the running cluster: `mailha prove` with a time limit."""

from __future__ import annotations

from typing import Iterator

from mailha.check.cluster import Situation
from mailha.check.safety import SafetyReport
from mailha.cluster import quorum
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, LEVELS, NOTE, WARNING, Finding
from mailha.node.machine import Machine
from mailha.prove import proof, reading, verdict

SIMULATION_TIMEOUT = 20.0
"""Time limit for the simulation, in seconds. A pair with one mail server needs two seconds."""

_FENCING = (catalog.FENCING_BROKEN, catalog.FENCING_UNRELIABLE)
_RULES_BY_CAUSE = {
    verdict.DOUBLED: (*_FENCING, catalog.STARTS_WITHOUT_FENCING),
    verdict.UNFENCED: (*_FENCING, catalog.FENCE_DEVICE_NAME),
    verdict.WATCHDOG: (*_FENCING, catalog.WATCHDOG_TWO_NODE),
    verdict.MANUAL: (catalog.MANUAL_CHANGEOVER,),
    verdict.QUORUM: (catalog.TWO_NODE,), verdict.ONE_NODE: (catalog.MOVE_LEFT_BEHIND,)}
"""For each cause that the simulation can find, the rules that find it without a simulation. If one
of those rules has reported the cause, the simulation does not report it again.
"""


class Simulation:
    """The effects of single faults. run() needs no finding, so it can run next to the checks."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._proof: proof.Proof | None = None
        self._failure = ""

    def run(self, situation: Situation) -> None:
        """Simulate the faults."""
        try:
            cib = reading.read_running(self._machine.children)
            # The search for remedies may take as long as the simulation, so each gets half.
            self._proof = proof.prove(cib, quorum.parse(situation.corosync),
                                      limit=SIMULATION_TIMEOUT / 2)
        except errors.MailhaError as error:
            self._failure = error.reason

    def add_to(self, report: SafetyReport) -> None:
        """Add the findings to a report. There are none unless run() was called."""
        if self._proof:
            reported = {finding.kind for finding in report.findings}
            report.findings += _find_problems(self._proof, reported)
        elif self._failure:
            report.findings.append(_not_simulated(f"no failure was simulated: {self._failure}"))
        else:
            return
        report.findings.sort(key=lambda finding: LEVELS.index(finding.level))


def _find_problems(report: proof.Proof, reported: set[catalog.Kind]) -> Iterator[Finding]:
    """Yield the effects of single faults. reported: the kinds that other rules have reported."""
    for example in report.counter_examples:
        if example.fault and not reported.intersection(_RULES_BY_CAUSE.get(example.cause, ())):
            fault, _, effect = example.story.partition(". ")
            endangers_data = example.severity == verdict.DATA
            level = CRITICAL if endangers_data else NOTE if example.depends_on else WARNING
            damage = "data is at risk" if endangers_data else "a service stays down"
            yield Finding(catalog.FAULT, level, f"after this failure, {damage}: {fault}"
                          + (f" (if {example.depends_on})" if example.depends_on else ""),
                          f"{effect}.",
                          "; ".join(filter(None, [example.remedy, "'mailha prove' shows more"])))
    if report.missed:
        yield _not_simulated(f"only {report.single} failures were simulated: {report.missed}")


def _not_simulated(reason: str) -> Finding:
    return Finding(catalog.FAULTS_NOT_PLAYED, NOTE, reason,
                   "It is not known what the next node, power or service failure would cause.",
                   "mailha prove")
