# SPDX-License-Identifier: GPL-2.0-or-later
"""Decide when a service that does not respond, for no known cause, counts as hung.

A restart ends all sessions, and the clients then return all at once. So silence is "degraded" at
first. It becomes a failure only if it lasts, and if a node may run the resource afterwards.
"""

from __future__ import annotations

import os
import re
from typing import Callable

from mailha.agent import budget
from mailha.agent.declaration import Call
from mailha.cluster import last_node
from mailha.common import errors
from mailha.node.disks import find_outage, read_sys_file
from mailha.node.files import resource_path
from mailha.node.machine import Machine
from mailha.node.paths import DiskTimedOut
from mailha.services.grace_period import FaultTimer

HUNG_AFTER = 300.0
"""Guarantee: a running service may be silent for this many seconds before it is restarted."""

HUNG_UNDER_LOAD_AFTER = 1800.0
"""Replaces HUNG_AFTER under load. There is still a limit, because an endless loop is load too."""

DIRECTORY = "/run/mailha/silent"
"""Holds a directory for each resource, with a timer for each question that has had no answer."""

EXPIRES_AFTER = 3600.0
"""Seconds after which a timer is ignored. Maintenance mode pauses the monitors."""

OVERLOAD_PERCENT = 30.0
"""A service is overloaded if it waits for one of _PRESSURES for this share of its time."""

OVERLOAD_PER_CPU = 4.0
"""The load average that counts as overload if the kernel does not measure that share."""

_PRESSURES = {"memory": "memory", "io": "the disk", "cpu": "a CPU"}


def timer(call: Call, machine: Machine, name: str) -> FaultTimer:
    """Return the timer for a service or a question. The caller resets it after an answer."""
    return FaultTimer(call, machine, resource_path(DIRECTORY, call.resource), name, EXPIRES_AFTER)


def forget(call: Call, machine: Machine) -> None:
    """Reset all timers of the resource. A failure is only logged, because a stop calls this."""
    try:
        for name in machine.files.names(resource_path(DIRECTORY, call.resource)):
            timer(call, machine, name).reset()
    except errors.MailhaError as error:
        call.log.warning(str(error))


def judge(
    call: Call, machine: Machine, reason: str, seconds: float, cgroup: str = ""
) -> errors.MailhaError:
    """Return the monitor's result for a silence that has lasted this many seconds."""
    return tolerate(machine, reason, seconds, cgroup) or recover(call, machine, reason)


def tolerate(
    machine: Machine, reason: str, seconds: float, cgroup: str = ""
) -> errors.Degraded | None:
    """Return the monitor's result while it is too early for a restart, and None afterwards."""
    load = describe_load(machine, cgroup)
    limit = HUNG_UNDER_LOAD_AFTER if load else HUNG_AFTER
    if seconds >= limit:
        return None
    return errors.Degraded(
        f"{load}: {reason}" if load else reason,
        remedy=f"see its log; it will be restarted after {limit:.0f} s without an answer",
    )


def recover(call: Call, machine: Machine, reason: str) -> errors.MailhaError:
    """Return errors.Failed for a hung service, or errors.Degraded if it would then run nowhere."""
    if call.in_cluster:
        timeout = max(1.0, call.time_left() / 3)
        try:
            is_last_chance = last_node.is_last_chance(machine, call.resource, call.node, timeout)
        except errors.Failed as error:
            return errors.Degraded(reason, remedy=f"its restart is postponed: {error.reason}")
        if is_last_chance:
            return errors.Degraded(
                f"not restarted, because no node could run it afterwards: {reason}",
                remedy=f"to allow a restart, run 'crm_resource --cleanup -r {call.resource}'",
            )
    return errors.Failed(reason, remedy="it is hung and will be restarted")


def describe_load(machine: Machine, cgroup: str = "") -> str:
    """Describe the overload of a control group, or of the node. Return "" if there is none.

    A deadlocked service waits for no CPU, so the load of other programs does not excuse it. An
    outage of the SAN does, because the service may be waiting for another one that uses the disk.
    """
    if disk := find_outage(machine):
        return f"no path to {disk}"
    is_measured = False
    for name, subject in _PRESSURES.items():
        text = machine.cgroups.attribute(cgroup, f"{name}.pressure")
        if averages := re.match(r"some avg10=([\d.]+) avg60=([\d.]+)", text):
            is_measured = True
            percent = max(map(float, averages.groups()))
            if percent >= OVERLOAD_PERCENT:
                return f"overload (waiting for {subject} {percent:.0f}% of the time)"
    load = float(read_sys_file(machine, "/proc/loadavg").partition(" ")[0] or 0)
    if not is_measured and load >= OVERLOAD_PER_CPU * (os.cpu_count() or 1):
        return f"overload (load average {load:.0f})"
    return ""


def reached_task_limit(machine: Machine, cgroup: str) -> str:
    """Return a control group's limit of tasks if the group has reached it, and otherwise ""."""
    limit = machine.cgroups.attribute(cgroup, "pids.max")
    if limit.isdigit() and limit == machine.cgroups.attribute(cgroup, "pids.current"):
        return limit
    return ""


def limit_monitor(call: Call, machine: Machine, monitor: Callable[[], None]) -> None:
    """Run a monitor. If a recurring one or its disk access times out, treat that as silence."""
    if not call.is_recurring:
        monitor()
        return
    # This replaces the action's alarm, which would fail the monitor.
    alarm = budget.ActionAlarm(
        lambda location: errors.ActionTimedOut(f"the monitor timed out at {location}")
    )
    unfinished = timer(call, machine, f"monitor-{call.check_level}")
    try:
        alarm.limit(monitor, call.time_left() + budget.reserve(call.timeout) / 4)
    except (errors.ActionTimedOut, DiskTimedOut) as error:
        raise judge(call, machine, error.reason, unfinished.seconds()) from None
    except errors.MailhaError:
        unfinished.reset()
        raise
    unfinished.reset()
