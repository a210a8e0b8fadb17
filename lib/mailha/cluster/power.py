# SPDX-License-Identifier: GPL-2.0-or-later
"""Call a fence agent as Pacemaker's fencer does, to read or to switch the power."""

from __future__ import annotations

import os
from typing import Mapping

from mailha.cluster import device_parameters, fence_agents
from mailha.cluster.cib import Cib
from mailha.cluster.devices import Device, hosts_of_map
from mailha.common import errors
from mailha.node.commands import ChildFailed, ChildResult, exit_error
from mailha.node.machine import Machine

_KINDS_THAT_CUT_POWER = (fence_agents.BMC_DEVICE, fence_agents.POWER, fence_agents.MANAGER)

POWER_OFF_TIMEOUT = 60.0

POWER_ON_TIMEOUT = 120.0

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


def power_on(machine: Machine, cib: Cib, device: Device, node: str) -> None:
    """Power a node on. Raises errors.Failed.

    This may resume a suspended machine. Call it only for one that the caller has powered off.
    """
    _call_agent(machine, cib, device, node, "on", POWER_ON_TIMEOUT)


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
    parameters = device_parameters.read(machine, cib, device.name)
    text = _agent_input(parameters.values, device, node, action)
    try:
        return machine.children.run([f"/usr/sbin/{device.agent}"], timeout=timeout,
                                    stdin=os.fsencode(text),
                                    accept=(0, EXIT_CODE_OFF) if action == "status" else (0,))
    except ChildFailed as error:
        if error.exit_code is None or not parameters.hidden:
            raise
        output = os.fsencode(parameters.mask(os.fsdecode(error.stderr or error.stdout)))
        raise exit_error(error.command, ChildResult(error.exit_code, stderr=output)) from None


def _agent_input(parameters: Mapping[str, str], device: Device, node: str, action: str) -> str:
    """Return the text that Pacemaker passes to a fence agent on stdin.

    node: the target; "" if the action has none.
    """
    settings = {name: value for name, value in parameters.items() if not name.startswith("pcmk_")}
    settings["action"] = action
    if device.method.kind == fence_agents.WATCHDOG:
        # fence_sbd has no time limit under Pacemaker. Its default may end before msgwait does.
        settings.setdefault("power_timeout", f"{POWER_OFF_TIMEOUT:.0f}")
    if node:
        settings["nodename"] = node
    argument = _host_argument(parameters, device)
    if node and argument:
        plugs = hosts_of_map(parameters.get("pcmk_host_map", ""))
        settings.setdefault(argument, next(
            (plug for name, plug in plugs.items() if name.lower() == node.lower()), node))
    return "".join(f"{name}={value}\n" for name, value in settings.items())


def _host_argument(parameters: Mapping[str, str], device: Device) -> str:
    """Return the parameter in which Pacemaker names the target's machine; "" if there is none."""
    configured = parameters.get("pcmk_host_argument", "")
    if configured:
        return "" if configured.lower() == "none" else configured
    takes_plug = fence_agents.PLUG[0] in device.method.chosen_by
    has_plug = any(name in parameters for name in fence_agents.PLUG)
    return fence_agents.PLUG[0] if takes_plug and not has_plug else ""
