# SPDX-License-Identifier: GPL-2.0-or-later
"""Call a fence agent as Pacemaker's fencer does, to read the power state or to power off."""

from __future__ import annotations

from mailha.cluster import fence_agents
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.cluster.devices import Device, hosts_of_map
from mailha.common import errors
from mailha.node.commands import ChildResult
from mailha.node.machine import Machine

_KINDS_THAT_CUT_POWER = (fence_agents.BMC_DEVICE, fence_agents.POWER, fence_agents.MANAGER)

POWER_OFF_TIMEOUT = 60.0

EXIT_CODE_OFF = 2
"""The exit code of "status" for a node that is powered off. 0 means that it is on."""


def can_be_called(device: Device) -> bool:
    """Return True if the device's agent can be called directly to power a node off.

    The cluster-glue agents (external/...) use a different calling convention.
    """
    return device.agent.startswith("fence_") \
        and device.method.kind in (*_KINDS_THAT_CUT_POWER, fence_agents.WATCHDOG)


def can_be_read(device: Device) -> bool:
    """Return True if the device can report the power state of a node."""
    return can_be_called(device) and device.method.kind in _KINDS_THAT_CUT_POWER


def power_off(machine: Machine, cib: Cib, device: Device, node: str) -> None:
    """Power a node off with a device. Raises errors.Failed."""
    _call_agent(machine, cib, device, node, "off", POWER_OFF_TIMEOUT)


def is_on(machine: Machine, cib: Cib, device: Device, node: str, timeout: float) -> bool:
    """Return True if the device reports that the node is powered on. Raises errors.Failed."""
    return _call_agent(machine, cib, device, node, "status", timeout).code != EXIT_CODE_OFF


def responds(machine: Machine, cib: Cib, device: Device, timeout: float) -> bool:
    """Return True if the device's monitor action succeeds now."""
    try:
        _call_agent(machine, cib, device, "", "monitor", timeout)
    except errors.Failed:
        return False
    return True


def _call_agent(machine: Machine, cib: Cib, device: Device, node: str, action: str, timeout: float
                ) -> ChildResult:
    resource = next(resource
                    for resource in all_resources(cib) if resource.identifier == device.name)
    return machine.children.run([f"/usr/sbin/{device.agent}"], timeout=timeout,
                                stdin=_agent_input(resource, device, node, action).encode(),
                                accept=(0, EXIT_CODE_OFF) if action == "status" else (0,))


def _agent_input(resource: Resource, device: Device, node: str, action: str) -> str:
    """Return the text that Pacemaker passes to a fence agent on stdin.

    node: the target; "" if the action has none.
    """
    parameters = resource.parameters()
    settings = {name: value for name, value in parameters.items() if not name.startswith("pcmk_")}
    settings["action"] = action
    if node:
        settings["nodename"] = node
    if node and fence_agents.PLUG[0] in device.method.chosen_by \
            and settings.keys().isdisjoint(fence_agents.PLUG):
        plugs = hosts_of_map(parameters.get("pcmk_host_map", ""))
        settings[fence_agents.PLUG[0]] = next(
            (plug for name, plug in plugs.items() if name.lower() == node.lower()), node)
    return "".join(f"{name}={value}\n" for name, value in settings.items())
