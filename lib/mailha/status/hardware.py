# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha status --hardware`: failed power supplies, other bad readings, and logged errors.

A fault is a warning while it lasts. A logged error is a warning for one day, because the log does
not show when a part was replaced.
"""

from __future__ import annotations

from typing import Sequence

from mailha.cluster.cib import Cib
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.flow.result import OK, UNKNOWN
from mailha.node.machine import Machine
from mailha.status.report import HardwarePart, TimedPart, neutral
from mailha.why import bmc

DAY = 86400.0

LISTED_DAYS = 30
MAX_EVENTS = 5


def read(machine: Machine, cib: Cib, nodes: Sequence[str]) -> list[HardwarePart]:
    """Return what each node's BMC reports. This function forks, so do not call it from a thread."""
    parts = []
    for node in nodes:
        try:
            parts.append(_evaluate_reading(node, bmc.read(machine, cib, node),
                                           machine.clock.wall()))
        except errors.Failed as error:
            parts.append(HardwarePart(
                UNKNOWN, errors.one_line(f"cannot read the BMC of {node}: {error}"), node))
    return parts


def findings(parts: Sequence[HardwarePart]) -> list[Finding]:
    """Return a warning for each node with a fault or a new logged error."""
    return [Finding(catalog.HARDWARE, WARNING, part.text,
                    f"Another fault may bring {part.node} down, which would cause a failover or "
                    "leave the pair without a standby.",
                    "look up the part in the BMC's web interface; check its cable, or replace it",
                    part.node)
            for part in parts if part.state == WARNING]


def _evaluate_reading(node: str, reading: bmc.BmcReading, now: float) -> HardwarePart:
    # Skip entries without a time, or dated far in the future: those would count as new for years.
    dated_errors = sorted(event for event in reading.logged_errors if 0 < event.when < now + DAY)
    # A failing memory module repeats its entry. Keep each text once, so that it hides no others.
    latest_time_by_text = {errors.one_line(event.text): event.when for event in dated_errors
                           if now - event.when < LISTED_DAYS * DAY}
    events = [neutral(TimedPart(WARNING if now - latest_time_by_text[text] < DAY else OK, text,
                                latest_time_by_text[text]))
              for text in sorted(latest_time_by_text, key=latest_time_by_text.__getitem__,
                                 reverse=True)[:MAX_EVENTS]]
    faults = [errors.one_line(fault) for fault in reading.faults]
    if faults:
        state, text = WARNING, f"the BMC of {node} reports {errors.join_names(faults)}"
    elif events and events[0].state == WARNING:
        state = WARNING
        text = f"the BMC of {node} has logged an error in the last 24 hours: {events[0].text}"
    elif reading.unread:
        state, text = UNKNOWN, f"the BMC of {node} answers"
    else:
        state, text = OK, f"the BMC of {node} reports no fault"
    if len(dated_errors) < len(reading.logged_errors):
        text += ("; logged errors without a valid date: "
                 f"{len(reading.logged_errors) - len(dated_errors)}")
    if reading.unread:
        text += (f"; its sensors cannot be read ({errors.one_line(reading.unread)}); "
                 "check them in the BMC's web interface")
    return HardwarePart(state, text, node, faults, events)
