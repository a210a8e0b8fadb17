# SPDX-License-Identifier: GPL-2.0-or-later
"""The line "Spare". A single copy that fails is no finding: the next one follows in minutes."""

from __future__ import annotations

from typing import Collection

from mailha.common.times import duration, when
from mailha.findings import catalog, finding
from mailha.findings.finding import Finding
from mailha.flow.result import CRITICAL, OK, WARNING
from mailha.site.records import spare
from mailha.site.records.spare import SpareContact, SpareSettings
from mailha.status.report import SparePart, neutral

MAX_INTERVALS = 4
"""A copy is old after so many intervals."""

MAX_PROOF_AGE = 2 * 86400.0

MANUAL = "/usr/share/doc/mailha/docs/spare.md"


def describe(
    settings: SpareSettings | None,
    recorded: SpareContact | None,
    ignored: Collection[str],
    now: float,
) -> tuple[SparePart, list[Finding]]:
    """Return the line, and the findings that the administrator does not ignore."""
    if settings is None:
        return neutral(SparePart(OK, "none; 'mailha spare' keeps a copy at a second location")), []
    contact = spare.contact_with(settings, recorded)
    state = contact.state
    copy = f"copy {duration(now - contact.copied)} old" if contact.copied else "no complete copy"
    if contact.unsettled:
        copy += f", but {contact.unsettled} kept changing"
    test = f"last restore test {when(state.proved, now)}" if state.proved else "no restore test yet"
    if state.proof_failure:
        test = "the last restore test has failed"
    text = "it serves, and accepts no copy" if state.is_serving else f"{copy}; {test}"
    problems = _find(settings, contact, now)
    findings = [found for found in problems if found.check not in ignored]
    line = SparePart(OK, f"{settings.host}: {text}", contact.copied, settings.host, state.proved)
    line.has_proof_failed, line.is_serving = bool(state.proof_failure), state.is_serving
    if findings:
        line.state = CRITICAL if state.is_serving else WARNING
    is_proven = contact.copied and state.proved and not problems
    return line if is_proven else neutral(line), findings


def _find(settings: SpareSettings, contact: SpareContact, now: float) -> list[Finding]:
    host, state = settings.host, contact.state
    if state.is_serving:
        found = f"the spare {host} has taken over, and serves the site"
        why = "Mail that arrives at this pair does not reach the spare's users."
        remedy = f'follow "If the old pair comes back" in {MANUAL}'
        return [Finding(catalog.SPARE_SERVING, finding.CRITICAL, found, why, remedy)]
    findings = []
    age = now - (contact.copied or settings.since)
    if age > MAX_INTERVALS * 60 * settings.interval:
        found = f"the spare {host} has got no complete copy for {duration(age)}"
        if contact.failure:
            found += f": {contact.failure}"
        elif contact.is_running:
            found += f": the one that began at {when(contact.begun, now)} has not ended"
        why = "If the pair is lost, newer mail is lost too."
        remedy = "fix the cause, and run 'mailha spare --copy' on the active node"
        findings.append(Finding(catalog.SPARE_OLD, finding.WARNING, found, why, remedy))
    is_overdue = not findings and now - (state.proved or settings.since) > MAX_PROOF_AGE
    if state.proof_failure or is_overdue:
        reason = state.proof_failure or "no test has ended for two days"
        found = f"the spare {host} has not passed its restore test: {reason}"
        why = "It may be unable to serve when the pair is lost."
        remedy = f"on {host}: fix the cause, and run 'mailha spare --prove'"
        findings.append(Finding(catalog.SPARE_UNPROVEN, finding.WARNING, found, why, remedy))
    return [*findings, *_find_degraded(host, contact)]


def _find_degraded(host: str, contact: SpareContact) -> list[Finding]:
    problems = []
    for name, reason in contact.failed_dumps.items():
        found = f"the spare {host} gets the mail, but no dump of {name}: {reason}"
        why = "That database may not start there."
        problems.append((found, why, "fix the cause, and run 'mailha spare --copy'"))
    if contact.other_release:
        found = f"the spare {host} has mailha {contact.other_release}, unlike the pair"
        why = "It gets its copies, but may not repair and test them as this release does."
        problems.append((found, why, "install the same mailha on both nodes and on the spare"))
    return [Finding(catalog.SPARE_DEGRADED, finding.WARNING, *problem) for problem in problems]
