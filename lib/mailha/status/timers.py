# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether the timer of each node can send alerts, and when the standby sends them instead."""

from __future__ import annotations

from dataclasses import replace
from typing import Collection, Iterator

from mailha.alerts import notices
from mailha.alerts.records import AlertRecord
from mailha.check.flow import ENABLE_TIMER_COMMAND
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.flow.result import MAX_AGE, UNKNOWN
from mailha.status import parts
from mailha.status.report import StatusReport

ASK_AFTER = 170.0
"""After this many seconds without a new beat, a node asks the sender of alerts for its report."""


def findings(record: AlertRecord, here: str, now: float) -> Iterator[Finding]:
    """Yield what this node's timer has noticed about itself and about the other timers."""
    if record.outbox and record.error:
        yield Finding(
            catalog.ALERT_FAILED,
            WARNING,
            f"cannot send an alert: {record.error}",
            "Both nodes try again every minute.",
            "mailha alert test",
            here,
        )
    if abs(now - record.time) > MAX_AGE:
        return
    if record.save_error:
        yield Finding(
            catalog.PROBE_OLD,
            WARNING,
            f"the timer on {here} cannot save its results: {record.save_error}",
            "A failed test of the probe causes no alert.",
            "free some space in /run; 'du -xh /run | sort -h' shows what uses it",
            here,
        )
    for node, silence in record.silences.items():
        if notices.has_stopped(silence):
            yield _sends_nothing(node)


def sends_no_alerts(report: StatusReport) -> bool:
    """Return True if a node's own report says that its timer sends no alerts."""
    return report.alerts.state == UNKNOWN or _has_stopped(report, report.node)


def on_behalf_of(
    sender: str, report: StatusReport, own: StatusReport, ignored: Collection[str]
) -> StatusReport:
    """Return the report for the alerts that this node sends in place of another.

    report: that node's report, or else this node's own.
    """
    # JSON has only the name of a finding, which several topics can share.
    known = {(found.check, found.found): found for found in own.findings}
    of_both = [known.get((found.check, found.found), found) for found in report.findings]
    result = replace(report, node=own.node, time=own.time, findings=of_both)
    if not _has_stopped(result, sender) and catalog.PROBE_OLD.name not in ignored:
        result.findings.append(_sends_nothing(sender))
        parts.conclude(result)
    return result


def _has_stopped(report: StatusReport, node: str) -> bool:
    return any(found.kind is catalog.PROBE_OLD and found.node == node for found in report.findings)


def _sends_nothing(node: str) -> Finding:
    return Finding(
        catalog.PROBE_OLD,
        WARNING,
        f"the timer on {node} sends no alerts",
        "Only the other node sends them, and a standby cannot probe the mail.",
        f"{ENABLE_TIMER_COMMAND}; 'journalctl -u mailha-watch' shows its errors",
        node,
    )
