# SPDX-License-Identifier: GPL-2.0-or-later
"""The power cut of a drill in a cluster whose fencing leaves the node off.

The drill powers on only a machine that it has just seen running and has powered off itself. Such a
machine has no saved memory, so it boots.
"""

from __future__ import annotations

import contextlib
from typing import Callable

from mailha.cluster import pacemaker, power, resuming
from mailha.cluster.cib import Cib
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.steps.interruptions import Uninterrupted
from mailha.tasks.drill import failover

FENCING_TIMEOUT = 240.0
"""How long to wait for Pacemaker to fence the node, in seconds. It allows for several levels."""

STATUS_TIMEOUT = 60.0


def perform(machine: Machine, cib: Cib, node: str, warn: Callable[[str], None]) -> None:
    """Cut the power of a node, and restore it once the node is fenced. Raises errors.Failed."""
    switches = list(filter(power.can_be_read, failover.cutting_devices(cib, node)))
    for device in switches:
        if not power.is_on(machine, cib, device, node, STATUS_TIMEOUT):
            raise errors.Failed(
                f"the drill has not begun, because '{device.name}' reports {node} as off",
                remedy="'mailha check' shows more",
            )
    with Uninterrupted():
        try:
            failover.cut_power(machine, cib, node)
        except errors.Failed as error:
            # A hypervisor also refuses the command while it suspends the machine.
            remedy = f"if {node} is off now, {resuming.how_to_power_on(cib, node, 'it')}"
            raise errors.Failed(str(error), remedy=remedy) from None
        _wait_for_fencing(machine, node)
        try:
            for device in switches:
                power.power_on(machine, cib, device, node)
        except errors.Failed as error:
            warn(f"the drill cannot power on {node} again: {error.reason}; power it on yourself")


def _wait_for_fencing(machine: Machine, node: str) -> None:
    """Wait until Pacemaker has fenced the node, because the fencing would power it off again.

    A timeout is no error. If the fencing fails, only the node's return brings the mail back.
    """
    deadline = machine.clock.monotonic() + FENCING_TIMEOUT
    while machine.clock.monotonic() < deadline:
        with contextlib.suppress(errors.Failed):
            states = pacemaker.node_states(machine, failover.QUERY_TIMEOUT)
            if states.get(node.lower()) == pacemaker.OFF:
                return
        machine.clock.sleep(1.0)
