# SPDX-License-Identifier: GPL-2.0-or-later
"""Who waits when two living nodes have lost sight of each other, and each wants to fence the other.

Pacemaker has delays for that (priority-fencing-delay, pcmk_delay_base), which let the node with the
mail win. But it waits them out before it calls the agent, also where the other node has no power
and nobody can lose: of 16 s from a power cut to the first letter that was 8 s. The option
race_delay is the same wait, and ends as soon as the other node is read as off.
"""

from __future__ import annotations

import math

from mailha.cluster import cib, pacemaker
from mailha.common import errors
from mailha.fencing.failures import FencingFailed, TimeUp
from mailha.fencing.transition import Power
from mailha.node.machine import Machine

QUESTION = 3.0
"""Seconds for each answer of Pacemaker, which takes some hundredths."""

PAUSE = 1.0
"""Seconds between two readings of a node that has power."""

CONFIRM = 0.1
"""Seconds until a reading as off is repeated. It ends the wait, and is not the proof."""


def wait(power: Power, machine: Machine, target: str, seconds: float) -> None:
    """Return when this node may fence another one.

    That is at once where this node has more to lose, or the other one is no rival, and else so many
    seconds after the controller has answered. It is earlier when the other node is read as off
    twice in one session.

    Raises FencingFailed where a rival's controller cannot be reached: when a cut network is back,
    the rival has to be the first, or both are off and nobody is left to switch one on.
    """
    clock, pause = power.deadline.clock, power.deadline.pause
    end = math.inf
    rival: bool | None = None
    session_off = 0
    while clock() < end:
        try:
            is_on = power.is_on()
        except FencingFailed as failure:
            if rival or is_rival(machine, target):
                if failure.transient or isinstance(failure, TimeUp):
                    raise
                pause(min(seconds, max(0.0, end - clock())))
            return      # the order will say what is wrong
        end = min(end, clock() + seconds)
        if is_on:
            session_off = 0
            rival = is_rival(machine, target) if rival is None else rival
            if not rival:
                return
        elif session_off == power.session:
            return
        else:
            session_off = power.session
        pause(max(0.0, min(PAUSE if is_on else CONFIRM, end - clock())))


def is_rival(machine: Machine, target: str) -> bool:
    """Tell whether the target may want to fence this node, and is to win.

    It is no rival as long as the cluster sees it: then it is fenced because something on it does
    not stop. The node wins whose resources have the higher sum of "priority", as with
    priority-fencing-delay; of two alike the one whose name comes first. Where Pacemaker does not
    answer the target is taken for a rival.
    """
    try:
        if pacemaker.node_states(machine, QUESTION).get(target.lower()) in (
                pacemaker.ONLINE, pacemaker.STOPPED):
            return False
        own = pacemaker.own_name(machine, QUESTION)
        places = pacemaker.status(machine, QUESTION).places
        priorities = {each.identifier: max(_number(value) for value in each.meta("priority"))
                      for each in cib.every(cib.read(machine, QUESTION))}
    except errors.MailhaError:
        return True

    def to_lose(node: str) -> int:
        return sum(priority for name, priority in priorities.items()
                   if node.lower() in map(str.lower, places.get(name, ())))

    return (-to_lose(target), target.lower()) < (-to_lose(own), own.lower())


def _number(value: str | None) -> int:
    """Return a priority, 0 for what is not set or no number."""
    return int(value) if value and value.lstrip("+-").isdigit() else 0
