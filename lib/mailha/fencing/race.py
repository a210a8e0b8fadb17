# SPDX-License-Identifier: GPL-2.0-or-later
"""Decide a fence race: two running nodes have lost contact, and each tries to fence the other.

Pacemaker's delays (priority-fencing-delay, pcmk_delay_base) let the active node win. But Pacemaker
waits for the full delay before it calls the agent, even if the other node has no power and there is
no race. In a measured failover, that delay took 8 of the 16 seconds from the power cut to the first
delivered message. The race_delay option provides the same delay, but ends it as soon as the BMC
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

READING_INTERVAL = 1.0
"""Seconds between two readings of a node that has power."""

CONFIRMATION_INTERVAL = 0.1
"""Seconds between an "off" reading and the reading that confirms it. The interval can be short
because these readings only end the delay; the power-off is verified separately afterwards."""


def wait(power: Power, machine: Machine, target: str, seconds: float) -> None:
    """Wait until this node may fence the target.

    Returns immediately unless the target is a rival, a node that should win the race (see
    :func:`is_rival`). For a rival, it waits for the given number of seconds, counted from the BMC's
    first response, or until the target is read as off twice in one session.

    Raises FencingFailed if a rival's BMC is unreachable, so that the next attempt begins with the
    delay again. Without the delay, both nodes could power each other off at the moment when the
    network comes back, and no node would be left to power one on.
    """
    clock, pause = power.deadline.clock, power.deadline.pause
    end = math.inf
    target_is_rival: bool | None = None
    session_of_off_reading = 0
    while clock() < end:
        try:
            is_on = power.is_on()
        except FencingFailed as failure:
            if target_is_rival or is_rival(machine, target):
                if failure.transient or isinstance(failure, FenceTimedOut):
                    raise
                pause(min(seconds, max(0.0, end - clock())))
            return      # the power command will report the error
        end = min(end, clock() + seconds)
        if is_on:
            session_of_off_reading = 0
            target_is_rival = is_rival(machine,
                                       target) if target_is_rival is None else target_is_rival
            if not target_is_rival:
                return
        elif session_of_off_reading == power.session:
            return
        else:
            session_of_off_reading = power.session
        pause(max(0.0, min(READING_INTERVAL if is_on else CONFIRMATION_INTERVAL, end - clock())))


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
        local_name = pacemaker.own_name(machine, QUERY_TIMEOUT)
        locations = pacemaker.status(machine, QUERY_TIMEOUT).places
        priorities = {
            resource.identifier: max(_parse_priority(value) for value in resource.meta("priority"))
            for resource in cib.all_resources(cib.read(machine, QUERY_TIMEOUT))}
    except errors.MailhaError:
        return True

    def total_priority(node: str) -> int:
        return sum(priority for name, priority in priorities.items()
                   if node.lower() in map(str.lower, locations.get(name, ())))

    return (-total_priority(target), target.lower()) < (-total_priority(local_name),
                                                        local_name.lower())


def _parse_priority(value: str | None) -> int:
    """Parse a priority; return 0 if it is not set or not a number."""
    return int(value) if value and value.lstrip("+-").isdigit() else 0
