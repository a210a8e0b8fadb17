# SPDX-License-Identifier: GPL-2.0-or-later
"""Let the time pass after which a silent service counts as hung."""

from __future__ import annotations

from mailha.cluster.pacemaker import MONITOR
from mailha.services import silence


def set_cluster_status(machine, content=""):
    """Set what crm_mon shows. By default no resource has failed."""
    machine.children.answer(MONITOR, stdout=f"<result>{content}</result>".encode())


def monitor_until_hung(node, level=10, **more):
    """Assert that the monitor reports "degraded", and return its answer five minutes later."""
    set_cluster_status(node.machine)
    first = node.monitor(level=level, **more)
    assert first.code == 190 and "killing" not in first.log, first
    node.machine.clock.sleep(silence.HUNG_AFTER)
    return node.monitor(level=level, **more)
