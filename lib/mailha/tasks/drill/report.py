# SPDX-License-Identifier: GPL-2.0-or-later
"""The timeline of a drill, as text and as a self-contained HTML file."""

from __future__ import annotations

import html
import time
from typing import NamedTuple, Sequence

from mailha.common import errors
from mailha.tasks.drill.failover import TimelineEvent

STYLE = """\
body { font: 16px sans-serif; max-width: 56em; margin: 2em auto; padding: 0 1em; color: #222 }
table { width: 100%; border-spacing: 0 .4em }
th { width: 30%; padding-right: 1em; text-align: right; font-weight: normal;
     overflow-wrap: anywhere }
td:last-child { width: 5em; text-align: right; white-space: nowrap }
.bar { height: 1.2em; min-width: 3px; background: #3b7dd8; print-color-adjust: exact;
       -webkit-print-color-adjust: exact }
.good { color: #1b7f3b } .bad { color: #b00020 }"""


class DrillReport(NamedTuple):
    """The result of a drill.

    begin: when the drill began, in seconds since 1970.
    outage_seconds: the length of the period in which no message was accepted by IMAP.
    accepted, lost: message counts.
    smtp_outage_seconds: None for a drill without SMTP.
    """

    description: str
    begin: float
    events: Sequence[TimelineEvent]
    outage_seconds: float
    accepted: int
    lost: int
    smtp_outage_seconds: float | None = None


def text(report: DrillReport) -> list[str]:
    """Return the lines of the timeline, with times in seconds since the drill began."""
    lines = [report.description]
    for event in report.events:
        lines.append(f"{event.end - report.begin:5.0f} s  {event.label}")
    return [*lines, outage(report), verdict(report)]


def outage(report: DrillReport) -> str:
    """Return the line that says how long users were without mail."""
    text = f"{report.outage_seconds:.0f} s"
    if report.smtp_outage_seconds is not None:
        text = f"{report.smtp_outage_seconds:.0f} s by SMTP, and for {text} by IMAP"
    return f"no message was accepted for {text}"


def verdict(report: DrillReport) -> str:
    """Return the last line, which says how many messages were lost."""
    return f"{report.lost} of {report.accepted} acknowledged messages lost"


def page(report: DrillReport) -> str:
    """Return the HTML file. All names are escaped."""
    longest = max([event.end - report.begin for event in report.events] + [0.1])
    rows = ""
    for event in report.events:
        begin, end = max(0.0, event.begin - report.begin), event.end - report.begin
        rows += (f'<tr><th scope="row">{_escape(event.label)}</th><td><div class="bar" style="'
                 f"margin-left: {100 * begin / longest:.1f}%; "
                 f'width: {100 * max(0.0, end - begin) / longest:.1f}%"></div></td>'
                 f"<td>{end:.0f} s</td></tr>\n")
    sentence = outage(report)
    when = time.strftime("%Y-%m-%d %H:%M", time.localtime(report.begin))
    return f"""<!DOCTYPE html>
<html lang="en"><head><meta charset="utf-8"><title>Failover of {when}</title>
<style>
{STYLE}
</style></head><body>
<h1>Failover of {when}</h1>
<p>{_escape(report.description)}</p>
<table>
{rows}</table>
<p>{sentence[0].upper()}{sentence[1:]}.</p>
<p class="{'bad' if report.lost else 'good'}"><strong>{verdict(report)}</strong></p>
</body></html>
"""


def _escape(name: str) -> str:
    """Escape a name for HTML."""
    return html.escape(errors.printable(name))
