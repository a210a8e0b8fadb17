# SPDX-License-Identifier: GPL-2.0-or-later
"""Change the address, user or password of the fencing devices of a running pair.

No machine is powered off here. One of them is the active node, so testing a mistyped address
would cause the very damage that the test is meant to prevent.
"""

from __future__ import annotations

import shlex
from dataclasses import replace
from typing import Sequence

from mailha.cluster.cib import all_resources
from mailha.common import errors
from mailha.pair.cluster import Cluster
from mailha.pair.node import CommandFailed, Node
from mailha.site import devices, model
from mailha.site.devices import FencingDevice
from mailha.site.model import Pair
from mailha.steps import bmc, cluster, transitions
from mailha.steps.fencing import UUID
from mailha.steps.step import Step

NEW_PASSWORD_SUFFIX = ".next"
"""The suffix of a second password script, which holds the new password until it is in use."""

CERTIFICATE = "certificate_sha256"


def nodes_of(pair: Pair, device: FencingDevice) -> tuple[Node, Node]:
    """Return the node that a device powers off, and the node that uses the device."""
    is_active = device.node.partition(".")[0].lower() == pair.active.name.lower()
    return pair.nodes if is_active else (pair.standby, pair.active)


def with_password(device: FencingDevice, programs: Sequence[str]) -> FencingDevice:
    """Return the device with the new password script, if its current script is in "programs"."""
    program = device.parameters.get("password_script", "")
    return (
        replace(
            device,
            parameters={**device.parameters, "password_script": program + NEW_PASSWORD_SUFFIX},
        )
        if program in programs
        else device
    )


def read_power(peer: Node, device: FencingDevice, *, has_moved: bool) -> dict[str, str]:
    """Raise errors.Failed unless a device reports "on". Return the extra parameters it needs.

    has_moved: True if the device's address is new. Only then is a new BMC certificate accepted.
    """
    if has_moved and device.agent == bmc.REDFISH:
        parameters = bmc.with_certificate(peer, device).parameters
        return {name: value for name, value in parameters.items() if name == CERTIFICATE}
    devices.require_on(peer, device)
    return {}


def is_proven(pair: Pair, device: FencingDevice, peer_device: FencingDevice | None) -> bool:
    """Return True if a BMC provably belongs to its node.

    peer_device: the other node's device.

    Raises errors.Failed if the BMC belongs to the other node.
    """
    node, peer = nodes_of(pair, device)
    address, node_uuid, peer_uuid = (
        device.parameters["ip"],
        node.query(f"cat {UUID}"),
        peer.query(f"cat {UUID}"),
    )
    guid = _read_guid(peer, device)
    can_compare_guid = bool(guid) and node_uuid != peer_uuid
    bmc_addresses = _resolve(peer, address)
    manages_one_machine = "systems_uri" not in device.parameters
    if (
        can_compare_guid
        and bmc.matches_uuid(guid, peer_uuid)
        or manages_one_machine
        and (
            bmc.local_bmc_address(peer) in bmc_addresses
            or peer_device
            and bmc_addresses & _resolve(peer, peer_device.parameters.get("ip", ""))
        )
    ):
        raise errors.Failed(
            f"the BMC at {address} belongs to {peer.name}, not to {node.name}",
            remedy=f"correct the address; 'ipmitool lan print' on {node.name} shows it",
        )
    if (
        can_compare_guid
        and bmc.matches_uuid(guid, node_uuid)
        or manages_one_machine
        and bmc.local_bmc_address(node) in bmc_addresses
    ):
        return True
    # Some vendors give all their BMCs the same GUID. So equal GUIDs do not prove that this is the
    # peer's BMC, but they are reason enough to refuse it.
    if guid and peer_device and guid == _read_guid(node, peer_device):
        raise errors.Failed(
            f"the BMC at {address} has the same GUID as the BMC of {peer.name}",
            remedy=f"correct the address; if it is right, install ipmitool on "
            f"{node.name}, so that setup can read it there",
        )
    return False


def _resolve(node: Node, name: str) -> set[str]:
    return set(node.query(f"getent ahosts {shlex.quote(name)} | cut -d ' ' -f 1").split())


def _read_guid(peer: Node, device: FencingDevice) -> str:
    """Return the GUID of a BMC, "" if it has none or does not speak IPMI."""
    if device.agent != bmc.IPMI:
        return ""
    try:
        return peer.call(
            bmc.query_guid,
            address=device.parameters["ip"],
            user=device.parameters["username"],
            privilege=device.parameters.get("privlvl", "administrator"),
            program=device.parameters["password_script"],
        )
    except (CommandFailed, KeyError):
        return ""


def resource_of(node: Node, device: FencingDevice) -> str:
    """Return the resource of a node's only fencing device."""
    return next(
        resource.identifier
        for resource in all_resources(Cluster(node).configuration())
        if resource.agent == f"stonith:{device.agent}"
        and model.fence_target(resource).partition(":")[0] == device.node
    )


class SetPassword(Step):
    """Make the fence agents of a node use the new password."""

    def __init__(self, node: Node, program: str) -> None:
        super().__init__(node)
        self.title = f"write the new password to {program}"
        self._program = program

    def done(self) -> bool:
        """Return True if the two password scripts are identical."""
        return self.node.test(f"cmp -s {self._program}{NEW_PASSWORD_SUFFIX} {self._program}")

    def apply(self) -> None:
        """Replace the password script."""
        devices.back_up_foreign(self.node, self._program)
        self.node.write(
            self._program, self.node.run(f"cat {self._program}{NEW_PASSWORD_SUFFIX}") + "\n", 0o700
        )


class RetryDevices(Step):
    """Clear the failures that the fencing devices had with their old settings."""

    title = "clear the failures of the fencing devices, so that Pacemaker starts them"

    def done(self) -> bool:
        """Return False: even if no failure shows yet, a pending action may be about to fail."""
        return False

    def apply(self) -> None:
        """Clean up their failures."""
        for resource in all_resources(Cluster(self.node).configuration()):
            if resource.standard == "stonith":
                self.node.run(
                    f"crm_resource --quiet --cleanup --resource {resource.identifier}",
                    timeout=transitions.SIMULATION_TIMEOUT,
                )
        cluster.wait_for_devices(self.node)
