# SPDX-License-Identifier: GPL-2.0-or-later
"""A running pair gets another address, user or password for its fencing devices.

No machine is switched off here: with mail on one of them, a test of a mistyped address would do the
damage that it is meant to prevent.
"""

from __future__ import annotations

import shlex
from dataclasses import replace
from typing import Sequence

from mailha.cluster.cib import every
from mailha.common import errors
from mailha.site import devices, model
from mailha.site.devices import FencingDevice
from mailha.site.model import Pair
from mailha.site.node import CommandFailed, SiteNode
from mailha.steps import bmc, cluster
from mailha.steps.fencing import UUID
from mailha.steps.step import Step

NEXT = ".next"
"""The ending of the program with a password that is not in use yet."""

CERTIFICATE = "certificate_sha256"


def nodes_of(pair: Pair, device: FencingDevice) -> tuple[SiteNode, SiteNode]:
    """Return the node that a device switches off, and the node that uses the device."""
    is_active = device.node.partition(".")[0].lower() == pair.active.name.lower()
    return pair.nodes if is_active else (pair.standby, pair.active)


def with_password(device: FencingDevice, programs: Sequence[str]) -> FencingDevice:
    """Return a device that uses the next password, if its program is among some."""
    program = device.parameters.get("password_script", "")
    return replace(device, parameters={**device.parameters, "password_script": program + NEXT}) \
        if program in programs else device


def read_power(by: SiteNode, device: FencingDevice, *, has_moved: bool) -> dict[str, str]:
    """Raise errors.Failed unless a device says "on". Return the parameters that it needs for that.

    has_moved: whether its address is new. Only then may a BMC have a new certificate.
    """
    if has_moved and device.agent == bmc.REDFISH:
        seen = bmc.with_certificate(by, device).parameters
        return {name: value for name, value in seen.items() if name == CERTIFICATE}
    devices.require_on(by, device)
    return {}


def is_proven(pair: Pair, device: FencingDevice, other: FencingDevice | None) -> bool:
    """Return whether a BMC is known to be that of its node. other: that of the other node.

    Raises errors.Failed if it is that of the other node.
    """
    node, by = nodes_of(pair, device)
    address, own, others = device.parameters["ip"], node.ask(f"cat {UUID}"), by.ask(f"cat {UUID}")
    identity = _identity(by, device)
    is_distinct = bool(identity) and own != others
    numeric = _resolve(by, address)
    is_alone = "systems_uri" not in device.parameters
    if is_distinct and bmc.is_of(identity, others) or is_alone and (
            bmc.own_address(by) in numeric
            or other and numeric & _resolve(by, other.parameters.get("ip", ""))):
        raise errors.Failed(f"the BMC at {address} is that of {by.name}, and not of {node.name}",
                            remedy=f"correct the address; 'ipmitool lan print' on {node.name} "
                                   "shows it")
    if is_distinct and bmc.is_of(identity, own) or is_alone and bmc.own_address(node) in numeric:
        return True
    # Some makers give all their BMCs the same number, so this is a reason to refuse but no proof.
    if identity and other and identity == _identity(node, other):
        raise errors.Failed(f"the BMC at {address} has the same GUID as the BMC of {by.name}",
                            remedy=f"correct the address; if it is right, install ipmitool on "
                                   f"{node.name}, so that setup can read it there")
    return False


def _resolve(node: SiteNode, name: str) -> set[str]:
    return set(node.ask(f"getent ahosts {shlex.quote(name)} | cut -d ' ' -f 1").split())


def _identity(by: SiteNode, device: FencingDevice) -> str:
    """Return the GUID of a BMC, "" if it has none or does not speak IPMI."""
    if device.agent != bmc.IPMI:
        return ""
    try:
        return by.call(bmc.ask_identity, address=device.parameters["ip"],
                       user=device.parameters["username"],
                       privilege=device.parameters.get("privlvl", "administrator"),
                       program=device.parameters["password_script"])
    except (CommandFailed, KeyError):
        return ""


def resource_of(node: SiteNode, device: FencingDevice) -> str:
    """Return the resource of a device that is the only one of its node."""
    return next(resource.identifier for resource in every(model.configuration(node))
                if resource.agent == f"stonith:{device.agent}"
                and model.fence_target(resource).partition(":")[0] == device.node)


class SetPassword(Step):
    """Let the fence agents of a node use the next password."""

    def __init__(self, node: SiteNode, program: str) -> None:
        super().__init__(node)
        self.title = f"write the new password to {program}"
        self._program = program

    def done(self) -> bool:
        """Return whether both programs are equal."""
        return self.node.test(f"cmp -s {self._program}{NEXT} {self._program}")

    def apply(self) -> None:
        """Replace the program."""
        self.node.write(self._program, self.node.run(f"cat {self._program}{NEXT}") + "\n", 0o700)


class RetryDevices(Step):
    """Let Pacemaker forget that the fencing devices have failed with their old settings."""

    title = "let Pacemaker start the fencing devices"

    def done(self) -> bool:
        """Return False: a failure may be under way."""
        return False

    def apply(self) -> None:
        """Clean up their failures."""
        for resource in every(model.configuration(self.node)):
            if resource.standard == "stonith":
                self.node.run(f"crm_resource --quiet --cleanup --resource {resource.identifier}",
                              timeout=cluster.SIMULATION)
        cluster.settle(self.node)
