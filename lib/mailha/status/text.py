# SPDX-License-Identifier: GPL-2.0-or-later
"""The report as lines of text, for the screen and for the body of an alert."""

from __future__ import annotations

import textwrap
from typing import Callable, Iterator

from mailha.common.errors import one_line
from mailha.findings import catalog
from mailha.findings.finding import NOTE, Finding
from mailha.flow.result import CRITICAL, OK, UNKNOWN, WARNING
from mailha.status.report import Part, StatusReport

WIDTH = 79

MAX_REMEDIES = 3
"""The maximum number of remedies that fit on a 24-line screen."""

MARKS = {OK: "ok", UNKNOWN: "?", WARNING: "WARN", CRITICAL: "CRIT"}

NEUTRAL_MARK = "-"

_RECORDED = (catalog.MAIL_FLOW, catalog.VERSION_DIFFERS, catalog.USER_DIFFERS, catalog.FILE_DIFFERS,
             catalog.GROUPS_DIFFER, catalog.SITE_DIFFERS, catalog.WATCH_DIFFERS)
"""The usual findings that stay on the screen after a repair, until the timer has run again."""

Paint = Callable[[str, str], str]
"""A function that takes a state and a string, and returns the string in that state's colour."""


def lines(report: StatusReport, paint: Paint = lambda state, text: text, *,
          tests: bool = False, reasons: bool = False) -> Iterator[str]:
    """Yield the lines of the report.

    tests: include each test of the probe.
    reasons: include all findings, each with its explanation.
    """
    yield from (paint(report.state, line) for line in _wrap(report.summary))
    if report.nodes:
        yield ""
        for title, part in _rows(report, tests):
            first, *rest = _wrap(part.text, f"{title:<13} ", 5)
            mark = f"{NEUTRAL_MARK:<4}" if part.is_neutral \
                else paint(part.state, f"{MARKS[part.state]:<4}")
            yield mark + first[4:]
            yield from rest
    findings = [finding for finding in report.findings
                if finding.level != NOTE
                or finding.kind in (catalog.STOPPED, catalog.MONITORS_PAUSED)]
    remedies: dict[str, list[Finding]] = {}
    for finding in findings:
        remedies.setdefault((finding.node and f"on {finding.node}: ") + finding.remedy,
                            []).append(finding)
    shown = list(remedies)[:None if reasons else MAX_REMEDIES]
    for remedy in shown:
        yield ""
        for finding in remedies[remedy]:
            yield from _wrap(f"{finding.found} [{finding.check}]")
        if reasons:
            yield from _wrap(remedies[remedy][0].why, indent=4)
        # A command is not wrapped, so that it can be copied.
        yield f"    {one_line(remedy)}"
    if len(shown) < len(remedies):
        yield ""
        yield f"'mailha status --all' shows {len(remedies) - len(shown)} more."
    elif any(finding.kind in _RECORDED for finding in findings):
        yield ""
        yield "After the repair, run 'mailha status --probe' to check again immediately."
    for reason in report.unknown:
        yield ""
        yield from _wrap(f"Cannot check: {reason}")


def _rows(report: StatusReport, tests: bool) -> Iterator[tuple[str, Part]]:
    yield from (("Mail", report.mail), ("Flow", report.flow))
    for test in report.flow.tests if tests else ():
        yield f"  {test.kind}", Part(test.state, test.text)
    yield from (("Takeover", report.takeover), ("Disk", report.disk), ("Second copy", report.copy),
                ("Fencing", report.fencing), ("Certificate", report.certificate),
                ("Alerts", report.alerts), ("Last served", report.last_served),
                ("Last failover", report.last_failover),
                ("Last drill", report.last_drill), ("Last backup", report.last_backup))
    if report.spare.host:
        yield "Spare", report.spare
    for bmc in report.hardware:
        yield "Hardware", Part(bmc.state, f"{bmc.node}: {bmc.text}")
        yield from (("  logged", event) for event in bmc.events)


def _wrap(text: str, title: str = "", indent: int = 0) -> list[str]:
    margin = " " * indent
    return textwrap.wrap(one_line(text), WIDTH, initial_indent=margin + title,
                         subsequent_indent=margin + " " * len(title), break_long_words=False,
                         break_on_hyphens=False) or [margin + title]
