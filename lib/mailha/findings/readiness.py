# SPDX-License-Identifier: GPL-2.0-or-later
"""Decide whether a node can take over. Status, alerts and all tasks ask here, so they agree."""

from __future__ import annotations

from typing import Iterable, NamedTuple

from mailha.findings.effects import Effect, Takeover
from mailha.findings.finding import CRITICAL, LEVELS, Finding


class Readiness(NamedTuple):
    """The findings against each use of a node, worst first.

    verdict: whether the node would serve the site if the active node failed now.
    takeover: the reasons for a verdict other than POSSIBLE.
    maintenance: the reasons not to take the standby out of service.
    """

    verdict: Takeover
    takeover: list[Finding]
    switchover: list[Finding]
    maintenance: list[Finding]
    drill: list[Finding]


def readiness(findings: Iterable[Finding], target: str | None) -> Readiness:
    """Return what the findings mean for the node that is to take over; None for any node."""
    def rank(finding: Finding) -> tuple[int, int]:
        return -_effect(finding, target).takeover, LEVELS.index(finding.level)

    verdict = Takeover.POSSIBLE
    takeover, switchover, maintenance, drill = [], [], [], []
    for finding in sorted(findings, key=rank):
        effect = _effect(finding, target)
        verdict = max(verdict, effect.takeover)
        if effect.takeover is not Takeover.POSSIBLE:
            takeover.append(finding)
        if effect.stops_switchover:
            switchover.append(finding)
        if effect.stops_maintenance:
            maintenance.append(finding)
        if effect.stops_drill or finding.level == CRITICAL:
            drill.append(finding)
    return Readiness(verdict, takeover, switchover, maintenance, drill)


def rules_out_takeover(finding: Finding) -> bool:
    """Return True if the effect is certain, so that ignoring the finding would not help."""
    return readiness([finding], None).verdict is Takeover.IMPOSSIBLE


def _effect(finding: Finding, target: str | None) -> Effect:
    effect = finding.kind.effect
    if effect.elsewhere and target and finding.node not in ("", target):
        return effect.elsewhere
    return effect
