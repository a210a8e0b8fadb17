# SPDX-License-Identifier: GPL-2.0-or-later
"""Call a fencing device as Pacemaker's fencer does: read the power of a node, or switch it off."""

from __future__ import annotations

from mailha.cluster import fence_agents
from mailha.cluster.cib import Cib, Resource, every
from mailha.cluster.devices import Device, hosts_of_map
from mailha.common import errors
from mailha.node.commands import Finished
from mailha.node.machine import Machine

_CUTS_POWER = (fence_agents.CONTROLLER, fence_agents.POWER, fence_agents.MANAGER)

LONGEST_OFF = 60.0

IS_OFF = 2
"""The exit code of "status" for a node without power. 0 is on."""


def can_be_called(device: Device) -> bool:
    """Tell whether a device switches a node off when its agent is called as Pacemaker does.

    The agents of cluster-glue (external/...) are called in another way.
    """
    return device.agent.startswith("fence_") \
        and device.method.kind in (*_CUTS_POWER, fence_agents.WATCHDOG)


def can_be_read(device: Device) -> bool:
    """Tell whether a device says if a node has power."""
    return can_be_called(device) and device.method.kind in _CUTS_POWER


def switch_off(machine: Machine, cib: Cib, device: Device, node: str) -> None:
    """Let a device switch a node off. Raises errors.Failed."""
    _call(machine, cib, device, node, "off", LONGEST_OFF)


def is_on(machine: Machine, cib: Cib, device: Device, node: str, timeout: float) -> bool:
    """Return what a device says of the power of a node. Raises errors.Failed with its reason."""
    return _call(machine, cib, device, node, "status", timeout).code != IS_OFF


def answers(machine: Machine, cib: Cib, device: Device, timeout: float) -> bool:
    """Tell whether a device does at this moment what Pacemaker's monitor wants of it."""
    try:
        _call(machine, cib, device, "", "monitor", timeout)
    except errors.Failed:
        return False
    return True


def _call(machine: Machine, cib: Cib, device: Device, node: str, action: str, timeout: float
          ) -> Finished:
    resource = next(each for each in every(cib) if each.identifier == device.name)
    return machine.children.run([f"/usr/sbin/{device.agent}"], timeout=timeout,
                                stdin=_settings(resource, device, node, action).encode(),
                                accept=(0, IS_OFF) if action == "status" else (0,))


def _settings(resource: Resource, device: Device, node: str, action: str) -> str:
    """Return what an agent reads from Pacemaker. node: "" for an action that is for none."""
    given = resource.parameters()
    settings = {name: value for name, value in given.items() if not name.startswith("pcmk_")}
    settings["action"] = action
    if node:
        settings["nodename"] = node
    if node and fence_agents.PLUG[0] in device.method.chosen_by \
            and settings.keys().isdisjoint(fence_agents.PLUG):
        plugs = hosts_of_map(given.get("pcmk_host_map", ""))
        settings[fence_agents.PLUG[0]] = next(
            (plug for name, plug in plugs.items() if name.lower() == node.lower()), node)
    return "".join(f"{name}={value}\n" for name, value in settings.items())
