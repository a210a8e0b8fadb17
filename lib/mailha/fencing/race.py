# SPDX-License-Identifier: GPL-2.0-or-later
"""Decide a fence race: two running nodes have lost contact, and each tries to fence the other.

Pacemaker's delays (priority-fencing-delay, pcmk_delay_base) let the active node win. But Pacemaker
waits for the full delay before it calls the agent, even if the other node has no power and there is
no race. That delay accounted for 8 of the 16 seconds between a power cut and the first message
delivered afterwards. The race_delay option provides the same delay, but ends it as soon as the BMC
reports that the other node is off.
"""

from __future__ import annotations

import math

from mailha.cluster import cib, pacemaker
from mailha.common import errors
from mailha.fencing.failures import FenceTimedOut, FencingFailed
from mailha.fencing.transition import Power
from mailha.node.machine import Machine

QUERY_TIMEOUT = 3.0
"""Timeout in seconds for each Pacemaker query. A query normally takes less than 0.1 s."""

PAUSE = 1.0
"""Seconds between two readings of a node that has power."""

CONFIRM = 0.1
"""Seconds before an "off" reading is repeated. This only ends the delay; the power-off is verified
separately afterwards."""


def wait(power: Power, machine: Machine, target: str, seconds: float) -> None:
    """Wait until this node may fence the target.

    Returns immediately if the target is not a rival (see :func:`is_rival`). Otherwise it waits for
    the given number of seconds, counted from the BMC's first response, or until the target is read
    as off twice in one session.

    Raises FencingFailed if a rival's BMC is unreachable. When the network comes back, the rival
    must fence first. Otherwise both nodes could be powered off, with no node left to power one on.
    """
    clock, pause = power.deadline.clock, power.deadline.pause
    end = math.inf
    rival: bool | None = None
    off_in_session = 0
    while clock() < end:
        try:
            is_on = power.is_on()
        except FencingFailed as failure:
            if rival or is_rival(machine, target):
                if failure.transient or isinstance(failure, FenceTimedOut):
                    raise
                pause(min(seconds, max(0.0, end - clock())))
            return      # the power command will report the error
        end = min(end, clock() + seconds)
        if is_on:
            off_in_session = 0
            rival = is_rival(machine, target) if rival is None else rival
            if not rival:
                return
        elif off_in_session == power.session:
            return
        else:
            off_in_session = power.session
        pause(max(0.0, min(PAUSE if is_on else CONFIRM, end - clock())))


def is_rival(machine: Machine, target: str) -> bool:
    """Return True if the target may be trying to fence this node, and should win.

    A target that is still a cluster member is not a rival: it is being fenced because a resource
    failed to stop. The node with the higher total resource "priority" wins, as with
    priority-fencing-delay. In a tie, the name that sorts first wins. If Pacemaker does not respond,
    the target is treated as a rival.
    """
    try:
        if pacemaker.node_states(machine, QUERY_TIMEOUT).get(target.lower()) in (
                pacemaker.ONLINE, pacemaker.STOPPED):
            return False
        local = pacemaker.own_name(machine, QUERY_TIMEOUT)
        locations = pacemaker.status(machine, QUERY_TIMEOUT).places
        priorities = {
            resource.identifier: max(_parse_priority(value) for value in resource.meta("priority"))
            for resource in cib.all_resources(cib.read(machine, QUERY_TIMEOUT))}
    except errors.MailhaError:
        return True

    def total_priority(node: str) -> int:
        return sum(priority for name, priority in priorities.items()
                   if node.lower() in map(str.lower, locations.get(name, ())))

    return (-total_priority(target), target.lower()) < (-total_priority(local), local.lower())


def _parse_priority(value: str | None) -> int:
    """Parse a priority; return 0 if it is not set or not a number."""
    return int(value) if value and value.lstrip("+-").isdigit() else 0
