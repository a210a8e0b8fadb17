# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether a node can truly be switched off, which the scheduler takes for granted."""

from __future__ import annotations

import re
from typing import NamedTuple

from mailha.cluster import fence_agents
from mailha.cluster.devices import switches_off
from mailha.cluster.watchdog import LEVEL
from mailha.prove.configuration import ProvedConfiguration, SimulatedResource
from mailha.prove.world import World


class Attempt(NamedTuple):
    """How a fencing ends.

    obstacle: why it fails, "" if it reports success. off: whether the node is then truly off.
    diskless: whether the node has only lost its disks, and runs on. by_watchdog: whether the node
    has reset itself, and the others have only waited.
    """

    obstacle: str
    off: bool = False
    diskless: bool = False
    by_watchdog: bool = False


def attempt(configuration: ProvedConfiguration, world: World, target: str) -> Attempt:
    """Return what comes of fencing a node: of the first level of devices that all succeed."""
    members = world.members()
    others = [node for node in members if node != target] or members
    if not others:
        return Attempt("nobody is left to do it")
    reasons = []
    for level in configuration.levels[target] or [[each.name] for each in configuration.devices
                                                  if claims(each, target)]:
        wrong = [_flaw(configuration, world, name, target, others) for name in level]
        if not any(wrong) and LEVEL in level and target in configuration.watched:
            return Attempt("", True, by_watchdog=True)
        if not any(wrong):
            used = [device for name in level for device in [configuration.resources[name].device]
                    if device]
            diskless = all(each.flaw or each.method.kind == fence_agents.STORAGE for each in used)
            proven = switches_off(used)
            return Attempt("", proven and not diskless, proven and diskless)
        reasons += [each for each in wrong if each]
    # Without a disk SBD lets the lost node switch itself off, and the others wait for it.
    if target in configuration.watched and not configuration.levels[target]:
        return Attempt("", True, by_watchdog=True)
    return Attempt(", ".join(dict.fromkeys(reasons)) or f"no fence device is for {target}")


def claims(resource: SimulatedResource, target: str) -> bool:
    """Tell whether Pacemaker uses a device for a node.

    One that names no node at all is asked for its status, and every answer counts as a yes.
    """
    if resource.device is None or resource.device.nodes is not None:
        return resource.device is not None and resource.device.may_fence(target)
    named = _asked(resource)
    if not named and resource.device.agent in fence_agents.LISTS_NO_NAMES:
        return False
    return not named or target.lower() in re.split(r"[\s,;:]+", named.lower())


def _asked(resource: SimulatedResource) -> str:
    """Return the nodes that an agent of cluster-glue names when it is asked."""
    return resource.parameters.get("hostlist", "") or resource.parameters.get("hostname", "")


def _flaw(configuration: ProvedConfiguration, world: World, name: str, target: str, by: list[str]
          ) -> str:
    """Return why a device does not switch a node off, "" if it does. by: who can use it."""
    resource = configuration.resources.get(name)
    if name == LEVEL and (resource is None or resource.device is None):
        return "" if target in configuration.watched else \
            "the level 'watchdog' needs SBD and stonith-watchdog-timeout"
    if resource is None or resource.device is None:
        return f"there is no {name}"
    if resource.stopped:
        return f"{name} is stopped"
    if not any(configuration.may_run(resource, node) for node in by):
        return f"{name} may not run on {' or '.join(by)}"
    if name in world.dead:
        return f"{name} does not answer"
    if resource.device.node not in ("", target.lower()):
        return f"{name} is for {resource.device.node}"
    kind = resource.device.method.kind
    if kind == fence_agents.CONTROLLER and target in world.dark:
        return f"{name} asks a BMC without power"
    if kind == fence_agents.NEEDS_LIFE and target not in world.members():
        return f"{name} needs a node that answers"
    if kind == fence_agents.BY_HAND:
        return f"{name} waits for a person"
    return ""
