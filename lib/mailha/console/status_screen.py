# SPDX-License-Identifier: GPL-2.0-or-later
"""Print the status report, in colour on a terminal."""

from __future__ import annotations

from mailha.console.terminal import Terminal
from mailha.flow.result import CRITICAL, OK, UNKNOWN, WARNING
from mailha.status import text
from mailha.status.report import StatusReport

_COLOURS = {OK: "32", UNKNOWN: "36", WARNING: "1;33", CRITICAL: "1;31"}


def show(terminal: Terminal, report: StatusReport, *, everything: bool = False) -> None:
    """Print the report.

    everything: include each test, and the reason for each finding.
    """
    for line in text.lines(report, lambda state, words: terminal.paint(_COLOURS[state], words),
                           tests=everything, reasons=everything):
        terminal.raw_line(line)
