# SPDX-License-Identifier: GPL-2.0-or-later
"""Estimate how long it takes to fence a dead node if only its last fencing level works."""

from __future__ import annotations

from mailha.agent.loading import FENCE_AGENTS
from mailha.cluster import boot, devices, durations, watchdog
from mailha.cluster.cib import Cib, CibNode, Resource, all_resources, property_values
from mailha.cluster.devices import Device
from mailha.cluster.fence_agents import DELAYS, WATCHDOG

TIMEOUTS = ("pcmk_reboot_timeout", "pcmk_off_timeout")
"""Pacemaker uses the second in a level with several devices, or if the agent cannot reboot."""

DEFAULT_TIMEOUT = 60.0
"""Pacemaker's default of stonith-timeout, in seconds."""

SUCCESS_TIME = 10.0
"""Seconds for a device that works."""


def longest(cib: Cib, node: CibNode, corosync: str, watchdog_time: float) -> float:
    """Return the seconds from the death of a node until the other one promotes its DRBD.

    corosync: the text of corosync.conf.
    watchdog_time: the seconds after which sbd has reset the node.
    """
    ways = devices.ways_to_fence(cib, node, devices.configured_devices(cib, node))
    has_watchdog_level = [watchdog.LEVEL] in devices.levels(cib, node)
    if has_watchdog_level or not ways:
        failing, last_time = ways, watchdog_time
    else:
        failing = ways[:-1]
        last_time = sum(_success_time(cib, device, watchdog_time) for device in ways[-1])
    # A level ends with the first device that fails.
    failing_time = sum(_failure_time(cib, way[0]) for way in failing)
    priority_delay = durations.longest(property_values(cib, "priority-fencing-delay"))
    until_fencing = boot.detection_time(corosync) + priority_delay
    return until_fencing + failing_time + last_time + boot.FENCING_REPORT_TIME


def timeouts_for(agent: str) -> dict[str, str]:
    """Return the parameters with which a device gives way to the next level in time."""
    if agent in FENCE_AGENTS:
        return {}
    return dict.fromkeys(TIMEOUTS, f"{boot.FAILED_LEVEL_TIME:.0f}s")


def missing_timeouts(cib: Cib) -> dict[str, dict[str, str]]:
    """Return timeouts_for() each device that could delay the next level for longer."""
    names = set()
    for node in cib.members():
        for level in devices.levels(cib, node)[:-1]:
            names.update(level)
    missing = {}
    for name, device in devices.devices(cib).items():
        if name in names and _timeout(cib, device) > boot.FAILED_LEVEL_TIME:
            missing[name] = timeouts_for(device.agent)
    return missing


def _success_time(cib: Cib, device: Device, watchdog_time: float) -> float:
    own_time = watchdog_time if device.method.kind == WATCHDOG else SUCCESS_TIME
    return _delay(_resource(cib, device)) + own_time


def _failure_time(cib: Cib, device: Device) -> float:
    return _delay(_resource(cib, device)) + _timeout(cib, device)


def _timeout(cib: Cib, device: Device) -> float:
    """Return the seconds for a device that does not respond.

    Our agents give up by themselves. Under Pacemaker, the others wait until they are killed.
    """
    default = durations.longest(property_values(cib, "stonith-timeout")) or DEFAULT_TIMEOUT
    resource = _resource(cib, device)
    timeout = max(durations.longest(resource.values(name)) or default for name in TIMEOUTS)
    return min(timeout, boot.FAILED_LEVEL_TIME) if device.agent in FENCE_AGENTS else timeout


def _resource(cib: Cib, device: Device) -> Resource:
    return next(resource for resource in all_resources(cib) if resource.identifier == device.name)


def _delay(resource: Resource) -> float:
    """Return the longest delay of a device. pcmk_delay_base may have a value for each node."""
    base, maximum, *of_agent = [
        durations.longest(devices.hosts_of_map(resource.value(name)).values()) for name in DELAYS
    ]
    return max(base, maximum) + sum(of_agent)
