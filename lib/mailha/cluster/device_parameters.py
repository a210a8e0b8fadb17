# SPDX-License-Identifier: GPL-2.0-or-later
"""The values that Pacemaker passes to a fence agent, which can differ from the text of the CIB.

A value may be in `cibsecret`, or depend on a rule. Never log in to a device with a guess: a few
failed logins lock the account of a BMC, and then Pacemaker cannot fence either.
"""

from __future__ import annotations

from typing import NamedTuple

from mailha.cluster import pacemaker, secrets
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.common import errors
from mailha.node.machine import Machine

TARGETS = ("pcmk_host_list", "pcmk_host_map", "pcmk_host_check", "node")
"""The parameters that decide which nodes a device fences."""

ADDRESS = ("ip", "ipaddr", "hostname")
"""The names that agents have for the address of a device."""

_NOT_SET = "#default"

QUERY_TIMEOUT = 5.0


class ValueUnknown(errors.Failed):
    """The configuration does not show which value Pacemaker passes."""


class DeviceParameters(NamedTuple):
    """The parameters of a device on this node.

    hidden: the values that come from `cibsecret`.
    """

    values: dict[str, str]
    hidden: list[str]

    def mask(self, text: str) -> str:
        """Return a text without the hidden values. Agents quote addresses and users in errors."""
        for value in sorted(filter(None, self.hidden), key=len, reverse=True):
            text = text.replace(value, "***")
        return text


def fence_resources(cib: Cib) -> list[Resource]:
    """Return the enabled fencing resources, with the values that they can have on any node."""
    resources = [resource for resource in all_resources(cib.on("")) if not resource.is_stopped]
    return [resource for resource in resources if resource.standard == "stonith"]


def read(machine: Machine, cib: Cib, device: str) -> DeviceParameters:
    """Return the parameters with which Pacemaker calls the agent of a device on this node.

    Raises ValueUnknown, or an error of secrets.read(). Raises errors.Failed if the name of this
    node is needed, and Pacemaker does not answer.
    """
    resource = _find(cib, device, "")
    unknown = list(filter(is_for_agent, unknown_names(cib, resource)))
    if unknown:
        raise unknown_error(resource, unknown)
    if varying_names(cib, resource):
        resource = _find(cib, device, cib.node or pacemaker.own_name(machine, QUERY_TIMEOUT))
    values = {name: value for name, value in resource.parameters().items() if value != _NOT_SET}
    hidden = {name: secrets.read(machine, device, name) for name in secret_names(cib, resource)}
    return DeviceParameters({**values, **hidden}, list(hidden.values()))


def is_for_agent(name: str) -> bool:
    """Return False for the fencer's own timeouts, delays and retries."""
    return name.startswith("pcmk_host_") or not name.startswith("pcmk_")


def secret_names(cib: Cib, resource: Resource) -> list[str]:
    """Return the parameters of a resource that are in `cibsecret`, or may be."""
    return [name for name in _names(cib) if secrets.PLACEHOLDER in resource.values(name)]


def varying_names(cib: Cib, resource: Resource) -> list[str]:
    """Return the parameters of a resource that have several possible values."""
    return [name for name in _names(cib) if resource.varies(name)]


def unknown_names(cib: Cib, resource: Resource) -> list[str]:
    """Return the parameters of one of fence_resources() whose values cannot be determined.

    A value may depend on the name of the node that calls the agent, unless it is one of TARGETS.
    """
    names = set(varying_names(cib, resource)).intersection(TARGETS)
    for member in cib.members():
        names.update(varying_names(cib, _find(cib, resource.identifier, member.name)))
    if resource.is_cloned:
        # Pacemaker 2.1.5 looks for the secrets under the name of an instance, such as "fence:0".
        names.update(secret_names(cib, resource))
    return sorted(names)


def _find(cib: Cib, device: str, node: str) -> Resource:
    resources = all_resources(cib.on(node))
    return next(resource for resource in resources if resource.identifier == device)


def _names(cib: Cib) -> list[str]:
    """Return every name that a parameter of some resource may have."""
    return sorted({pair.get("name", "") for pair in cib.elements("nvpair")})


def unknown_error(resource: Resource, names: list[str]) -> ValueUnknown:
    """Return the error for some of unknown_names()."""
    subject = f"cannot check fencing device '{resource.identifier}': {names[0]}"
    if resource.varies(names[0]):
        return ValueUnknown(
            f"{subject} depends on a rule, or is set twice",
            remedy="give it one value; use a separate device for each node",
        )
    return ValueUnknown(
        f"{subject} is in cibsecret, and the device is a clone",
        remedy="remove the clone; Pacemaker can use a device on every node without one",
    )


def unusable_secrets(machine: Machine, cib: Cib) -> dict[str, str]:
    """Return why Pacemaker cannot load a device's secrets on this node, by device.

    Raises errors.NotRoot.
    """
    reasons = {}
    for resource in fence_resources(cib):
        try:
            read(machine, cib, resource.identifier)
        except secrets.SecretUnusable as error:
            reasons[resource.identifier] = error.reason
        except ValueUnknown:
            continue
    return reasons
