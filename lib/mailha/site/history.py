# SPDX-License-Identifier: GPL-2.0-or-later
"""The last failover and the last drill, as far as this node has seen them.

They are kept in files, because Pacemaker forgets a fencing action once both nodes have restarted,
and `mailha why` takes too long to find it in the logs.
"""

from __future__ import annotations

import time
from dataclasses import dataclass

from mailha.node import documents
from mailha.node.machine import Machine
from mailha.site.watch_settings import STATE_DIRECTORY

DRILLS = "/var/lib/mailha/drill"
DRILL_PAGE = "%Y-%m-%d-%H%M.html"
"""The directory where each drill leaves a page, and the strftime(3) format of the page name."""

FAILOVER = f"{STATE_DIRECTORY}/failover.json"


@dataclass(order=True)
class Failover:
    """A failover to the "target" node after a fault on the "source" node."""

    time: float
    source: str
    target: str


def last_drill(machine: Machine) -> float | None:
    """Return the start time of the last drill that was run from this node."""
    for name in reversed(machine.files.names(DRILLS)):
        try:
            return time.mktime(time.strptime(name, DRILL_PAGE))
        except ValueError:
            continue
    return None


def last_failover(machine: Machine) -> Failover | None:
    """Return the last failover to this node."""
    return documents.read(machine, FAILOVER, Failover)
