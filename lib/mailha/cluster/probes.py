# SPDX-License-Identifier: GPL-2.0-or-later
"""Distinguish a stopped resource from one that Pacemaker has not probed yet.

'crm_resource --cleanup' erases the history of a resource. Until the next probe has finished,
crm_mon shows the resource as stopped, although it is running. A report from those seconds would say
that the mail is down, and advise the administrator to stop the "stray" mail server.
"""

from __future__ import annotations

from mailha.cluster import pacemaker
from mailha.cluster.pacemaker import Status
from mailha.common import errors
from mailha.node.machine import Machine

HISTORY = ("/usr/sbin/cibadmin", "--query", "--local", "--scope", "status")

PENDING = "-1"
"""The op-status of an operation that has not finished."""

WAIT = 15.0
"""How long to wait for the probes, in seconds. A long start or stop can delay them for minutes."""

PAUSE = 0.5


def status_after_probes(machine: Machine, timeout: float, wait: float = WAIT) -> Status:
    """Return what crm_mon shows, once each stopped resource has been probed. Raises errors.Failed.

    timeout: the limit for each query, in seconds.
    """
    status = pacemaker.status(machine, timeout)
    if not wait or all(status.places.values()) or status.lost or not status.quorate:
        return status       # with a lost node or without quorum, the outage is real
    deadline = machine.clock.monotonic() + wait
    while machine.clock.monotonic() < deadline and _lacks_probe(machine, status, timeout):
        machine.clock.sleep(PAUSE)
    return pacemaker.status(machine, timeout)


def _lacks_probe(machine: Machine, status: Status, timeout: float) -> bool:
    """Return True if an online node has no result yet for a resource that is shown as stopped."""
    try:
        history = pacemaker.query_xml(machine, HISTORY, timeout)
    except errors.Failed:
        return False
    stopped = {name for name, nodes in status.places.items() if not nodes}
    for node in history.iter("node_state"):
        probed = set()
        for resource in node.iter("lrm_resource"):
            if any(operation.get("op-status") != PENDING for operation in resource):
                probed.add(resource.get("id", "").partition(":")[0])
        if node.get("uname") in status.online and stopped - probed:
            return True
    return False
