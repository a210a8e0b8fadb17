# SPDX-License-Identifier: GPL-2.0-or-later
"""Decide if a node can really be powered off. The scheduler always assumes that it can."""

from __future__ import annotations

from typing import NamedTuple

from mailha.cluster import fence_agents
from mailha.cluster.devices import powers_off
from mailha.cluster.watchdog import LEVEL
from mailha.prove.configuration import ProvedConfiguration, SimulatedResource
from mailha.prove.world import World


class FencingResult(NamedTuple):
    """The result of a fencing attempt.

    obstacle: why the attempt fails, or "" if it reports success.
    off: True if the node is really off.
    diskless: True if the node has only lost its disks and keeps running.
    by_watchdog: True if the node has reset itself and the other nodes have merely waited.
    """

    obstacle: str
    off: bool = False
    diskless: bool = False
    by_watchdog: bool = False


def attempt(configuration: ProvedConfiguration, world: World, target: str) -> FencingResult:
    """Simulate fencing a node. The first level whose devices all succeed determines the result."""
    members = world.members()
    executors = [node for node in members if node != target] or members
    if not executors:
        return FencingResult("no node is left to do it")
    reasons = []
    for level in configuration.levels[target] or [[device.name] for device in configuration.devices
                                                  if is_used_for(device, target)]:
        obstacles = [_obstacle(configuration, world, name, target, executors) for name in level]
        if not any(obstacles) and LEVEL in level and target in configuration.watchdog_nodes:
            return FencingResult("", True, by_watchdog=True)
        if not any(obstacles):
            used = [device for name in level for device in [configuration.resources[name].device]
                    if device]
            diskless = all(device.why_unproven or device.method.kind == fence_agents.STORAGE
                           for device in used)
            is_effective = powers_off(used)
            return FencingResult("", is_effective and not diskless, is_effective and diskless)
        reasons += [obstacle for obstacle in obstacles if obstacle]
    # With diskless SBD the lost node resets itself, and the other nodes wait for the timeout.
    if target in configuration.watchdog_nodes and not configuration.levels[target]:
        return FencingResult("", True, by_watchdog=True)
    return FencingResult(", ".join(dict.fromkeys(reasons)) or f"{target} has no fence device")


def is_used_for(resource: SimulatedResource, target: str) -> bool:
    """Return True if a resource is a device that Pacemaker uses for a node."""
    return resource.device is not None and resource.device.is_used_for(target)


def _obstacle(configuration: ProvedConfiguration, world: World, name: str, target: str,
              executors: list[str]) -> str:
    """Return why a device cannot fence a node, or "".

    executors: the nodes that are available to run the device.
    """
    resource = configuration.resources.get(name)
    if name == LEVEL and (resource is None or resource.device is None):
        return "" if target in configuration.watchdog_nodes else \
            "the level 'watchdog' needs SBD and stonith-watchdog-timeout"
    if resource is None or resource.device is None:
        return f"{name} does not exist"
    if resource.stopped:
        return f"{name} is stopped"
    if not any(configuration.may_run(resource, node) for node in executors):
        return f"{name} may not run on {' or '.join(executors)}"
    if name in world.dead_devices:
        return f"{name} does not respond"
    if resource.device.node not in ("", target.lower()):
        return f"{name} is for {resource.device.node}"
    kind = resource.device.method.kind
    if kind == fence_agents.BMC_DEVICE and target in world.dead_bmcs:
        return f"the BMC of {name} has no power"
    if kind == fence_agents.NEEDS_RUNNING_NODE and target not in world.members():
        return f"{name} needs a node that responds"
    if kind == fence_agents.MANUAL_CONFIRMATION:
        return f"{name} waits for an administrator"
    return ""
