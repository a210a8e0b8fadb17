# SPDX-License-Identifier: GPL-2.0-or-later
"""Change the address, user or password of the fencing devices of a running pair.

No machine is powered off here. One of them is the active node, so testing a mistyped address
would cause the very damage that the test is meant to prevent.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Sequence

from mailha.cluster import device_parameters
from mailha.cluster.cib import Cib, all_resources
from mailha.common import errors
from mailha.pair.cluster import Cluster
from mailha.pair.node import CommandFailed, Node
from mailha.pair.resolver import resolve
from mailha.site.hardware import devices
from mailha.site.hardware.devices import FencingDevice
from mailha.site.model import model
from mailha.site.model.model import Pair
from mailha.steps import bmc, cluster
from mailha.steps.fencing import read_uuid
from mailha.steps.step import Step

NEW_PASSWORD_SUFFIX = ".next"
"""The suffix of a second password script, which holds the new password until it is in use."""

CERTIFICATE = "certificate_sha256"


def why_untestable(cib: Cib) -> str:
    """Return why a FencingDevice lacks a value that Pacemaker passes to its agent, or "".

    A test of that device would be a failed login.
    """
    for resource in all_resources(cib.on("")):
        if resource.standard != "stonith":
            continue
        for name in device_parameters.secret_names(cib, resource):
            return f"{name} of '{resource.identifier}' is in cibsecret"
        varying = device_parameters.varying_names(cib, resource)
        for name in filter(device_parameters.is_for_agent, varying):
            return f"{name} of '{resource.identifier}' depends on a rule, or is set twice"
    return ""


def nodes_of(pair: Pair, device: FencingDevice) -> tuple[Node, Node]:
    """Return the node that a device powers off, and the node that uses the device."""
    is_active = device.node.partition(".")[0].lower() == pair.active.name.lower()
    return pair.nodes if is_active else (pair.standby, pair.active)


def with_password(device: FencingDevice, programs: Sequence[str]) -> FencingDevice:
    """Return the device with the new password script, if its current script is in "programs"."""
    program = device.parameters.get("password_script", "")
    if program not in programs:
        return device
    parameters = {**device.parameters, "password_script": program + NEW_PASSWORD_SUFFIX}
    return replace(device, parameters=parameters)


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
    address = device.parameters["ip"]
    guid = _read_guid(peer, device)
    owners = _owners_by_guid(pair, guid)
    if "systems_uri" not in device.parameters:  # the BMC manages only one machine
        addresses = set(resolve(peer, address))
        owners += [host for host in pair.nodes if bmc.local_bmc_address(host) in addresses]
        if peer_device and addresses & set(resolve(peer, peer_device.parameters.get("ip", ""))):
            owners.append(peer)
    if peer in owners:
        raise errors.Failed(
            f"the BMC at {address} belongs to {peer.name}, not to {node.name}",
            remedy=f"correct the address; 'ipmitool lan print' on {node.name} shows it",
        )
    if node in owners:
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


def _owners_by_guid(pair: Pair, guid: str) -> list[Node]:
    """Return the nodes that have the GUID of a BMC. A UUID that both have proves nothing."""
    uuids = [read_uuid(node) for node in pair.nodes]
    if not guid or uuids[0] == uuids[1]:
        return []
    return [node for node, uuid in zip(pair.nodes, uuids) if bmc.matches_uuid(guid, uuid)]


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
        return self.node.succeeds(["cmp", "-s", self._program + NEW_PASSWORD_SUFFIX, self._program])

    def apply(self) -> None:
        """Replace the password script."""
        devices.back_up_foreign(self.node, self._program)
        script = self.node.run(["cat", self._program + NEW_PASSWORD_SUFFIX])
        self.node.write(self._program, f"{script}\n", 0o700)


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
                Cluster(self.node).resource(resource.identifier, "--cleanup")
        cluster.wait_for_devices(self.node)
