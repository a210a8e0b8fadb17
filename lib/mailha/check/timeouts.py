# SPDX-License-Identifier: GPL-2.0-or-later
"""Do the timeouts of mailha's resources allow a start and a stop?

A changed timeout restarts nothing, so a slip such as "600ms" shows only at the next failover.
Timeouts that are merely below the agent's advice cause no finding.
"""

from __future__ import annotations

import contextlib
import math
from typing import Iterator

from mailha.check.cluster import Situation
from mailha.agent import loading
from mailha.agent.values import Invalid, Seconds
from mailha.check.parameters import is_checked
from mailha.cluster.cib import Resource, all_resources
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding

SHORTEST = 10.0
"""Seconds. On a busy node, an agent may need this long to ask Pacemaker and systemd."""

DEFAULT = "20s"
"""Pacemaker's timeout for an operation that has none."""

_DAMAGE = {
    "start": "The start may fail on every node.",
    "stop": "The stop may fail, and Pacemaker would fence a healthy node.",
}


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield each timeout that is very short, or that the last such operation would have missed."""
    status = situation.status
    for resource in filter(is_checked, all_resources(situation.cib)):
        name = resource.identifier
        for action, damage in _DAMAGE.items():
            timeout, last = _shortest_timeout(resource, action), status.duration(name, action)
            if timeout >= SHORTEST and timeout > last:
                continue
            measured = f", but its last {action} took {last:.1f} s" if last >= timeout else ""
            declared = loading.declaration(resource.type).action(action)
            yield Finding(
                catalog.SETTING_PREVENTS_START,
                WARNING,
                f"the {action} timeout of '{name}' is only {timeout:g} s{measured}",
                damage,
                f"pcs resource update {name} op {action} timeout={declared.timeout}s     "
                f"# or: crm configure edit {name}",
            )


def _shortest_timeout(resource: Resource, action: str) -> float:
    timeouts = []
    for text in resource.timeouts(action):
        with contextlib.suppress(Invalid):  # such as ISO 8601, which Pacemaker accepts too
            timeouts.append(Seconds(maximum=math.inf).parse(text or DEFAULT))
    # Pacemaker takes 0 for its default.
    return min(filter(None, timeouts), default=math.inf)
