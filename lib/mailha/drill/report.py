# SPDX-License-Identifier: GPL-2.0-or-later
"""The timeline of a drill: as text, and as one HTML file that needs nothing else."""

from __future__ import annotations

import html
import time
from typing import NamedTuple, Sequence

from mailha.common import errors
from mailha.drill.failover import Event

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
    """What a drill came to.

    begin: seconds since 1970. silence: for how many seconds no message was accepted. taken, lost:
    numbers of messages.
    """

    what: str
    begin: float
    events: Sequence[Event]
    silence: float
    taken: int
    lost: int


def text(found: DrillReport) -> list[str]:
    """Return the lines of the timeline, in seconds after the beginning."""
    lines = [found.what]
    for each in found.events:
        lines.append(f"{each.end - found.begin:5.0f} s  {each.what}")
    return [*lines, outage(found), verdict(found)]


def outage(found: DrillReport) -> str:
    """Return the line that says how long users were without mail."""
    return f"no message was accepted for {found.silence:.0f} s"


def verdict(found: DrillReport) -> str:
    """Return the last line."""
    return f"{found.lost} of {found.taken} acknowledged messages lost"


def page(found: DrillReport) -> str:
    """Return the HTML file. Whatever a name has in it is shown as it is."""
    longest = max([each.end - found.begin for each in found.events] + [0.1])
    rows = ""
    for each in found.events:
        begin, end = max(0.0, each.begin - found.begin), each.end - found.begin
        rows += (f'<tr><th scope="row">{_safe(each.what)}</th><td><div class="bar" style="'
                 f"margin-left: {100 * begin / longest:.1f}%; "
                 f'width: {100 * max(0.0, end - begin) / longest:.1f}%"></div></td>'
                 f"<td>{end:.0f} s</td></tr>\n")
    when = time.strftime("%Y-%m-%d %H:%M", time.localtime(found.begin))
    return f"""<!DOCTYPE html>
<html lang="en"><head><meta charset="utf-8"><title>Failover of {when}</title>
<style>
{STYLE}
</style></head><body>
<h1>Failover of {when}</h1>
<p>{_safe(found.what)}</p>
<table>
{rows}</table>
<p>{outage(found).capitalize()}.</p>
<p class="{'bad' if found.lost else 'good'}"><strong>{verdict(found)}</strong></p>
</body></html>
"""


def _safe(name: str) -> str:
    """Return a name for HTML."""
    return html.escape(errors.printable(name))
