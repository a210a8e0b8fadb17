# SPDX-License-Identifier: GPL-2.0-or-later
"""Find out whether two nodes that lose contact would fence each other at the same time."""

from __future__ import annotations

import math
from typing import NamedTuple

from mailha.cluster import durations, locations
from mailha.cluster.cib import Cib, Resource, all_resources, property_values, score
from mailha.cluster.devices import devices, hosts_of_map
from mailha.cluster.fence_agents import DELAYS, MANAGER, STORAGE, method_of
from mailha.cluster.quorum import Quorum

_UNPREDICTABLE_DELAYS = ("pcmk_delay_max", "race_delay")


class Race(NamedTuple):
    """A fence race, and the delay that ends it.

    devices: those that need the parameter.
    parameter: pcmk_delay_base, or pcmk_delay_max if a device serves both nodes.
    survivor: the node that then wins; "" if chance decides.
    """

    devices: list[str]
    parameter: str
    seconds: int
    survivor: str


def find(cib: Cib, votes: Quorum) -> Race | None:
    """Return the race of a cluster in which both nodes wait equally long before they fence."""
    cib = cib.on("")
    nodes = {node.name: node.identifier for node in cib.members()}
    if len(nodes) != 2 or _has_one_side_quorum(cib, votes, nodes) or _has_priority_delay(cib):
        return None
    first, second = sorted(nodes)
    for_first = _devices_for(cib, first, executor=second)
    for_second = _devices_for(cib, second, executor=first)
    if not for_first or not for_second:
        return None
    used = [*for_first, *for_second]
    kinds = {method_of(device.type).kind for device in used}
    # With storage fencing, only one of the two nodes can win, so they cannot both go down.
    if STORAGE in kinds or any(map(_is_unpredictable, used)):
        return None
    if _delays(for_first, first) != _delays(for_second, second):
        return None
    # A hypervisor or a cloud powers a node off more slowly than a BMC, so propose a longer delay.
    lead = 15 if MANAGER in kinds else 5
    seconds = lead + math.ceil(max(_base_delay(device, first) for device in for_first))
    names = [device.identifier for device in for_first]
    if any(device.identifier in names for device in for_second):
        return Race(names, "pcmk_delay_max", seconds, "")
    return Race(names, "pcmk_delay_base", seconds, first)


def _has_one_side_quorum(cib: Cib, votes: Quorum, nodes: dict[str, str]) -> bool:
    """Return True if only one of the nodes would keep the right to fence."""
    policies = {(value or "").lower() for value in property_values(cib, "no-quorum-policy")}
    has_tie_breaker = bool(votes.tie_breakers(nodes)) and policies != {"ignore"}
    return votes.device_votes > 0 or has_tie_breaker


def _has_priority_delay(cib: Cib) -> bool:
    """Return True if priority-fencing-delay works. It needs a resource with a priority."""
    if not durations.longest(property_values(cib, "priority-fencing-delay")):
        return False
    for resource in all_resources(cib):
        if any(score(value or "") for value in resource.meta("priority")):
            return True
    return False


def _devices_for(cib: Cib, target: str, *, executor: str) -> list[Resource]:
    """Return the devices with which one node can fence the other."""
    banned = {name for name, _ in locations.bans(cib, {executor: locations.MEMBER})}
    configured = devices(cib)
    usable = []
    for resource in all_resources(cib):
        device = configured.get(resource.identifier)
        may_run = banned.isdisjoint([resource.identifier, *resource.containers])
        if device and may_run and not device.is_stopped and device.is_used_for(target):
            usable.append(resource)
    return usable


def _is_unpredictable(device: Resource) -> bool:
    """Return True if a delay is random, or if the configuration does not show it."""
    if any(map(device.is_uncertain, DELAYS)):
        return True
    return any(durations.seconds(device.value(name)) for name in _UNPREDICTABLE_DELAYS)


def _delays(used: list[Resource], target: str) -> list[float]:
    """Return how long each device waits before it fences a node, in ascending order."""
    return sorted(
        _base_delay(device, target) + durations.longest(device.values("delay")) for device in used
    )


def _base_delay(device: Resource, target: str) -> float:
    """Return pcmk_delay_base, which may differ for each node ("alice:5s;bob:0")."""
    text = device.value("pcmk_delay_base")
    if ":" in text:
        by_node = {node.lower(): delay for node, delay in hosts_of_map(text).items()}
        text = by_node.get(target.lower(), "")
    return durations.seconds(text) or 0.0
