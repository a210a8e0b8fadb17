# SPDX-License-Identifier: GPL-2.0-or-later
"""Format the result of a proof as text for the administrator."""

from __future__ import annotations

import shlex
from typing import Iterator

from mailha.prove import verdict
from mailha.prove.proof import Proof, ProofFinding

MAX_SIMILAR = 3
"""The maximum number of other faults with the same result that are listed in a finding."""


def summary(proof: Proof) -> list[tuple[str, str]]:
    """Return the result for the data and for the service, each as a label and a short text."""
    if not proof.starts:
        if not proof.severities:
            return [("service", "there is no resource that could start")]
        return [("service", "NEVER STARTS, so nothing else can be simulated"
                 + ("; see below" if proof.findings else ""))]
    shown = {finding.severity for finding in proof.findings}
    data = "never active on two nodes, nor started before the other node was off"
    if verdict.DATA in proof.severities:
        data = "NOT SAFE, see below" if verdict.DATA in shown \
            else "NOT SAFE, but accepted with --ignore or --baseline"
    recovered = proof.single - proof.with_outage
    service = f"recovers automatically after {recovered} of {proof.single} single failures" \
        if proof.with_outage \
        else f"recovers automatically after each of {proof.single} single failures"
    if any(finding.cause == verdict.NEVER for finding in proof.findings):
        service = f"NOT ALL RESOURCES START; the rest {service}"
    if verdict.SERVICE in shown or proof.with_outage and verdict.HINT in shown:
        service += "; see below"
    return [("data", data), ("service", service)]


def describe(finding: ProofFinding) -> str:
    """Return the text of a finding, with its condition, the similar faults and its name."""
    condition = f" (if {finding.depends_on})" if finding.depends_on else ""
    others = [" and ".join(faults) for faults in finding.alike]
    similar = f" And {len(others)} similar: {', '.join(others[:MAX_SIMILAR])}" if others else ""
    similar += ", ..." if len(others) > MAX_SIMILAR else "." if others else ""
    return f"{finding.story}{condition}.{similar} [{finding.cause}]"


def notes(proof: Proof) -> Iterator[str]:
    """Yield the sentences after the findings: how to trace a fault, and what was omitted."""
    traceable = [finding.fault for finding in proof.findings if finding.fault]
    if traceable:
        yield f"'--trace {shlex.quote(','.join(traceable[0]))}' shows each step of that failure."
    if proof.accepted:
        yield f"Omitted with --ignore: {', '.join(proof.accepted)}."
    if proof.unused:
        yield f"No finding matches --ignore {', '.join(proof.unused)}."
    if proof.in_baseline:
        yield f"Omitted with --baseline: {proof.in_baseline} findings that are not new."
