# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep fencing from resuming a suspended virtual machine, which still has the mail disk mounted.

Many agents of hypervisors and clouds report such a machine as off, and their "on" resumes it. They
cannot tell us which case they have met, so Pacemaker must never send them "on" or "reboot". A
fenced machine then stays off until the administrator starts it.
"""

from __future__ import annotations

from typing import NamedTuple

from mailha.cluster.cib import Cib, Resource, property_values
from mailha.cluster.device_parameters import fence_resources
from mailha.cluster.devices import devices, levels
from mailha.cluster.fence_agents import method_of


class ActionParameter(NamedTuple):
    """A parameter of a device with which Pacemaker replaces one action by another.

    value: the value to set.
    safe: the values that power nothing on; None stands for "not set".
    """

    name: str
    value: str
    safe: frozenset[str | None]


REBOOT = ActionParameter("pcmk_reboot_action", "off", frozenset({"off"}))

OFF = ActionParameter("pcmk_off_action", "off", frozenset({"off", None}))

ON = ActionParameter("pcmk_on_action", "status", frozenset({"status", "monitor", "metadata"}))
"""In a level with several devices, Pacemaker reboots with "off" and "on", and REBOOT has no effect.

Pacemaker ignores a failure of that "on". The value must not be "off": in a level with fence_scsi,
Pacemaker also sends "on" for each node that joins the cluster.
"""


def parameters_for(agent: str) -> dict[str, str]:
    """Return the parameters that a new device needs if it is alone in its fencing level."""
    if method_of(agent).resumes:
        return {REBOOT.name: REBOOT.value}
    return {}


def missing_parameters(cib: Cib) -> dict[str, dict[str, str]]:
    """Return the parameters that each device still needs, for the devices that lack one."""
    missing: dict[str, dict[str, str]] = {}
    for resource in fence_resources(cib):
        for parameter in _needed_parameters(cib, resource):
            if not resource.values(parameter.name) <= parameter.safe:
                missing.setdefault(resource.identifier, {})[parameter.name] = parameter.value
    return missing


def _needed_parameters(cib: Cib, resource: Resource) -> list[ActionParameter]:
    device = devices(cib).get(resource.identifier)
    if device is None or not device.method.resumes:
        return []
    if _only_powers_off(cib):
        return [OFF]
    if _shares_a_level(cib, device.name):
        return [REBOOT, OFF, ON]
    return [REBOOT, OFF]


def _only_powers_off(cib: Cib) -> bool:
    """Return True if the cluster reboots no node, whatever its devices are."""
    return property_values(cib, "stonith-action") <= {"off", "poweroff"}


def _shares_a_level(cib: Cib, device: str) -> bool:
    for node in cib.nodes():
        if any(device in names and len(names) > 1 for names in levels(cib, node)):
            return True
    return False


def stays_off(cib: Cib, node: str) -> bool:
    """Return True if Pacemaker may leave the node off after fencing it."""
    if _only_powers_off(cib):
        return True
    return any(REBOOT.value in device.values(REBOOT.name) for device in _resources_for(cib, node))


def how_to_power_on(cib: Cib, node: str, name: str = "") -> str:
    """Return the remedy for a node that is off.

    name: what the remedy calls the node, if not by its name.
    """
    remedy = f"power {name} on" if name else f"power on {node}"
    if any(method_of(device.type).resumes for device in _resources_for(cib, node)):
        return f"{remedy}, but if it is suspended or hibernated, first discard its saved memory"
    return remedy


def _resources_for(cib: Cib, node: str) -> list[Resource]:
    """Return the enabled devices that may fence a node."""
    names = [name for name, device in devices(cib).items() if device.may_fence(node)]
    return [resource for resource in fence_resources(cib) if resource.identifier in names]
