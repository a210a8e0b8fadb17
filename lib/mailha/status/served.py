# SPDX-License-Identifier: GPL-2.0-or-later
"""The line "Last served", and the findings about the regular switchover.

No list of checks is complete: only serving proves a standby. A standby that has not served is no
finding, because the administrator may not want the interruption.
"""

from __future__ import annotations

from typing import Iterator

from mailha.check.cluster import Situation
from mailha.common.times import when
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.flow import result
from mailha.site.records import schedule
from mailha.site.records.history import SkippedRun
from mailha.site.records.schedule import Schedule
from mailha.status.comparison import Comparison
from mailha.status.report import ServedPart, neutral


def part(situation: Situation, compared: Comparison | None, now: float) -> ServedPart:
    """Return the line that shows when mail last flowed on the standby, and the next switchover."""
    ordered = schedule.read(situation.cib)
    line = ServedPart(text="not known until the nodes have been compared")
    standbys = [node for node in compared.nodes if node != situation.here] if compared else []
    if compared and standbys:
        line.state, times = result.OK, compared.served
        line.node = min(standbys, key=lambda node: times.get(node, 0.0))
        line.time = times.get(line.node)
        line.text = f"{line.node}: {when(line.time, now) if line.time else 'not recorded'}"
        if not line.time and not ordered:
            line.text += "; 'mailha switchover' tests it"
    if ordered and ordered.failure:
        line.text += "; the regular switchover is suspended"
    elif ordered:
        line.next_switchover = ordered.next_run(now)
        line.text += f"; next switchover {when(line.next_switchover, now)}"
    return line if line.time else neutral(line)


def findings(ordered: Schedule | None, skipped: SkippedRun | None, now: float) -> Iterator[Finding]:
    """Yield a finding if the last regular switchover has failed, or the last two were skipped."""
    if ordered is None:
        return
    resume = f"mailha schedule {ordered.recurrence}"
    if ordered.failure:
        yield Finding(catalog.SCHEDULE_FAILED, WARNING,
                      f"the regular switchover has failed: {ordered.failure}",
                      "A failover may fail in the same way. The schedule is suspended.",
                      f"fix the cause, and test with 'mailha switchover'; then: {resume}")
    elif ordered.has_skipped_twice(now):
        reason = skipped.reason if skipped and skipped.time >= ordered.due \
            else "this node was not active, or its timer was not running"
        yield Finding(catalog.SCHEDULE_SKIPPED, WARNING,
                      f"the last two regular switchovers were skipped: {reason}",
                      "Only serving proves that the standby can take over.",
                      f"fix the cause, or choose another time; then: {resume}")
