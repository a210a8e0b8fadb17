# SPDX-License-Identifier: GPL-2.0-or-later
"""Detect whether a BMC speaks IPMI or Redfish, and which machine it belongs to."""

from __future__ import annotations

import re
from uuid import UUID

from mailha.common import errors
from mailha.fencing.deadline import ACTION_TIMEOUT, Deadline
from mailha.fencing.ipmi import APPLICATION, LEVELS, PORT, IpmiLogin, IpmiSession
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import TIMEOUT, Node, NodeUnreachable
from mailha.site.hardware import devices
from mailha.site.hardware.devices import BMC_PASSWORD, FencingDevice, ReportsOff

IPMI, REDFISH = "fence_ipmi", "fence_bmc_redfish"

GET_SYSTEM_GUID = 0x37
"""The IPMI command that reads the system GUID (IPMI 2.0, section 22.14)."""

WRONG_PASSWORD = "has another password for"
"""Part of fence_ipmi's error for a wrong password."""

SEVERAL_SYSTEMS = "has several systems"
"""Part of fence_bmc_redfish's error for the BMC of a whole chassis."""

_SYSTEM = re.compile(r"/redfish/[^\s,;]+[^\s,;.]")
_FINGERPRINT = re.compile(r"\b[0-9A-F]{2}(?::[0-9A-F]{2}){31}\b")


class SeveralSystems(errors.Failed):
    """One BMC manages several machines.

    systems: their Redfish URIs.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason, remedy="specify which of the systems is the node")
        self.systems = _SYSTEM.findall(reason)


def probe(peer: Node, node: str, address: str, user: str, system: str = "") -> FencingDevice:
    """Return the fencing device for a node's BMC, tested from the peer.

    Only this address is tried: over IPMI, then over Redfish, then over IPMI with the
    "administrator" privilege, which some BMCs require.

    system: the machine's Redfish URI, if the BMC manages several machines.

    Raises SeveralSystems if that URI is needed, or errors.Failed for any other error.
    """
    login = {"ip": address, "username": user}
    common = {"password_script": BMC_PASSWORD, "node": node}
    if system:
        return with_certificate(
            peer, FencingDevice(REDFISH, node, {**login, "systems_uri": system, **common})
        )
    failures: dict[str, str] = {}
    for name, device in (
        ("IPMI", FencingDevice(IPMI, node, {**login, "privlvl": "operator", **common})),
        ("Redfish", FencingDevice(REDFISH, node, {**login, **common})),
        ("IPMI", FencingDevice(IPMI, node, {**login, "privlvl": "administrator", **common})),
    ):
        try:
            if name == "Redfish":
                return with_certificate(peer, device)
            devices.require_on(peer, device)
            return device
        except (ReportsOff, NodeUnreachable):
            raise
        except errors.Failed as error:
            reason, _, remedy = error.reason.partition("; ")
            if remedy.startswith("install"):
                raise errors.Failed(reason, remedy=remedy) from None
            if SEVERAL_SYSTEMS in reason:
                raise SeveralSystems(reason) from None
            # Drop any other remedy: it names options of the agent, which setup does not offer.
            failures.setdefault(name, reason)
            if WRONG_PASSWORD in reason:
                break  # a few more tries would lock the user out
    raise errors.Failed(
        "; ".join(f"over {name}: {reason}" for name, reason in failures.items()),
        remedy="correct the address, user or password, or enable IPMI over LAN "
        "or Redfish in the BMC",
    )


def with_certificate(peer: Node, device: FencingDevice) -> FencingDevice:
    """Return the device with its BMC's certificate pinned, and verify that it reports "on".

    Most BMCs have a self-signed certificate, so the first certificate seen is trusted. The fencing
    test later proves that it belongs to the right machine.
    """
    try:
        devices.require_on(peer, device)
    except errors.Failed as error:
        match = _FINGERPRINT.search(error.reason)
        if not match:
            raise
        certificate = {"certificate_sha256": match[0].replace(":", "").lower()}
        device = FencingDevice(device.agent, device.node, {**device.parameters, **certificate})
        devices.require_on(peer, device)
    return device


def login(address: str, user: str, password: str, privilege: str) -> IpmiLogin:
    """Return the IPMI login for a BMC."""
    return IpmiLogin(address, PORT, user.encode(), password.encode(), level=LEVELS[privilege])


def read_guid(credentials: IpmiLogin) -> str:
    """Return the system GUID that a BMC reports, or "" if it has none."""
    session = IpmiSession(credentials, Deadline(ACTION_TIMEOUT))
    try:
        code, data = session.request(APPLICATION, GET_SYSTEM_GUID)
    finally:
        session.close()
    return data[:16].hex() if not code and len(data) >= 16 and any(data) else ""


@remote
def query_guid(
    machine: Machine, address: str, user: str, privilege: str, program: str = BMC_PASSWORD
) -> str:
    """Return the system GUID of a BMC.

    program: the script that prints the password on this node.
    """
    password = machine.children.run([program], timeout=TIMEOUT).stdout.decode().rstrip("\n")
    return read_guid(login(address, user, password, privilege))


def local_bmc_address(node: Node) -> str:
    """Return the address of a node's BMC as read on that node, or "" if it cannot be read."""
    # ipmitool is optional, and some BMCs make it fail after it has printed the address.
    output = node.attempt(["ipmitool", "lan", "print"]).stdout
    match = re.search(r"(?m)^IP Address +: (\S+)", output)
    if match is None or match[1] == "0.0.0.0":  # a BMC that has no address yet
        return ""
    return match[1]


def matches_uuid(guid: str, machine_uuid: str) -> bool:
    """Return True if the GUID from a BMC equals the UUID that a machine's firmware reports.

    BMCs use different byte orders: IPMI order (last byte first), SMBIOS order, or as written.
    """
    try:
        uuid = UUID(machine_uuid)
    except ValueError:
        return False
    orders = (uuid.bytes, uuid.bytes[::-1], uuid.bytes_le, uuid.bytes_le[::-1])
    return bytes.fromhex(guid) in orders
