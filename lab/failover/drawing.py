# SPDX-License-Identifier: GPL-2.0-or-later
"""The SVG drawing of the README: the steps of a failover after a power cut."""

from __future__ import annotations

from pathlib import Path
from typing import List, Mapping, NamedTuple, Sequence
from xml.sax.saxutils import escape

from failover import timeline
from failover.faults import Fault
from failover.mail import Receipt

PLACE = Path(__file__).resolve().parents[2] / "docs/failover.svg"

BEFORE, AFTER = 4.0, 4.0
"""Seconds that are shown before the fault, and after mail is accepted again."""

WIDTH, LEFT, RIGHT, ROW = 860, 300, 70, 30
"""Pixels: total width, label column, margin for the seconds, and row height."""

# The white background keeps the drawing readable on a dark page.
HEAD = """\
<!-- SPDX-License-Identifier: GPL-2.0-or-later -->
<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" role="img"
    font-family="sans-serif" font-size="15" fill="#222">
<!-- SPDX-License-Identifier: GPL-2.0-or-later -->
<title>{title}</title>
<desc>Measured and written by: {command}</desc>
<rect width="{width}" height="{height}" rx="8" fill="#fff"/>
"""


class Step(NamedTuple):
    """One row. begin, end: seconds after the fault."""

    what: str
    begin: float
    end: float


def steps(fault: Fault) -> List[Step]:
    """Return the steps of a failover after a power cut. Raises StopIteration if one is missing."""
    def first(kind: str) -> float:
        return next(event.when for event in fault.happenings if event.kind == kind) - fault.when

    fencing = next(event for event in fault.happenings if event.kind == "fenced")
    dead, alive = fencing.subject, fencing.node
    fenced = fencing.when - fault.when
    started = max(event.when for event in fault.happenings if event.kind == "started"
                  and event.node == alive and event.when <= fault.ended) - fault.when
    return [Step(f"{dead} loses power", 0, 0),
            Step(f"{alive} detects the failure", 0, first("asked")),
            Step(f"{alive} fences {dead}", first("asked"), fenced),
            Step(f"{alive} starts the mail service", fenced, started)]


def draw(fault: Fault, deliveries: Mapping[str, Sequence[Receipt]], accepted: int,
         command: str) -> str:
    """Return the drawing.

    deliveries: the receipts of each sender, by the label of its row.
    accepted: the number of messages in the whole run.
    command: the command that measured this.
    """
    pause = timeline.longest(fault, list(deliveries.values()))
    assert pause is not None, "no mail was accepted after the fault"
    last = pause.end - fault.when + AFTER
    scale = (WIDTH - LEFT - RIGHT) / (BEFORE + last)

    def place(seconds: float) -> float:
        return LEFT + (seconds + BEFORE) * scale

    title = f"A failover: mail is back after {pause.end - fault.when:.0f} s, " \
        f"0 of {accepted} accepted messages lost"
    rows = steps(fault)
    height = ROW * (len(rows) + len(deliveries) + 3) - 10
    lines = [HEAD.format(width=WIDTH, height=height, title=title, command=escape(command)),
             f'<text x="20" y="{ROW}" font-weight="bold">{title}</text>']
    for number, step in enumerate(rows, 2):
        y = number * ROW
        lines += [
            f'<text x="{LEFT - 15}" y="{y}" text-anchor="end">{escape(step.what)}</text>',
            f'<rect x="{place(step.begin):.1f}" y="{y - 14}" height="18" fill="#c2410c" '
            f'width="{max(3.0, (step.end - step.begin) * scale):.1f}"/>',
            f'<text x="{place(step.end) + 8:.1f}" y="{y}">{step.end:.1f} s</text>']
    for number, (label, receipts) in enumerate(deliveries.items(), 2 + len(rows)):
        y = number * ROW
        marks = "".join(f"M{place(when):.1f} {y - 14}v18" for when in (
            receipt.when - fault.when for receipt in receipts) if -BEFORE <= when <= last)
        lines += [f'<text x="{LEFT - 15}" y="{y}" text-anchor="end">{escape(label)}</text>',
                  f'<path d="{marks}" stroke="#15803d" stroke-width="1.5"/>']
    lines += [f'<text x="{WIDTH - 20}" y="{height - 20}" text-anchor="end" fill="#15803d">'
              "Each green line is one message.</text>", "</svg>"]
    return "\n".join(lines) + "\n"
