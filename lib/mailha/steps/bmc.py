# SPDX-License-Identifier: GPL-2.0-or-later
"""The management controller of a machine: whether it speaks IPMI or Redfish, and whose it is."""

from __future__ import annotations

import re
from uuid import UUID

from mailha.common import errors
from mailha.fencing.deadline import WHOLE, Deadline
from mailha.fencing.ipmi import APPLICATION, LEVELS, PORT, Login, Session
from mailha.node.machine import Machine
from mailha.site import devices
from mailha.site.devices import BMC_PASSWORD, FencingDevice, SaysOff
from mailha.site.node import TIMEOUT, SiteNode, Unreachable, remote

IPMI, REDFISH = "fence_ipmi", "fence_bmc_redfish"

GET_SYSTEM_GUID = 0x37
"""IPMI 2.0, 22.14."""

WRONG_PASSWORD = "has another password for"
"""What fence_ipmi says then."""

SEVERAL = "has several systems"
"""What fence_bmc_redfish says of the controller of a whole chassis."""

_SYSTEM = re.compile(r"/redfish/[^\s,;]+[^\s,;.]")
_FINGERPRINT = re.compile(r"\b[0-9A-F]{2}(?::[0-9A-F]{2}){31}\b")


class SeveralSystems(errors.Failed):
    """One controller has several machines. systems: what it calls them."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason, remedy="name the one that is the node")
        self.systems = _SYSTEM.findall(reason)


def reach(by: SiteNode, node: str, address: str, user: str, system: str = "") -> FencingDevice:
    """Return the device for a node's controller, as another machine reaches it.

    Only this address is asked: by IPMI, then by Redfish, and by IPMI as an administrator, which
    some controllers want. system: which machine of several it is, for Redfish alone.
    Raises SeveralSystems if that has to be said, else errors.Failed.
    """
    login = {"ip": address, "username": user}
    known = {"password_script": BMC_PASSWORD, "node": node}
    if system:
        return with_certificate(by, FencingDevice(
            REDFISH, node, {**login, "systems_uri": system, **known}))
    failures: dict[str, str] = {}
    for name, device in (
            ("IPMI", FencingDevice(IPMI, node, {**login, "privlvl": "operator", **known})),
            ("Redfish", FencingDevice(REDFISH, node, {**login, **known})),
            ("IPMI", FencingDevice(IPMI, node, {**login, "privlvl": "administrator", **known}))):
        try:
            if name == "Redfish":
                return with_certificate(by, device)
            devices.require_on(by, device)
            return device
        except (SaysOff, Unreachable):
            raise
        except errors.Failed as error:
            reason, _, remedy = error.reason.partition("; ")
            if remedy.startswith("install"):
                raise errors.Failed(reason, remedy=remedy) from None
            if SEVERAL in reason:
                raise SeveralSystems(reason) from None
            # What else the agents advise is about their own options.
            failures.setdefault(name, reason)
            if WRONG_PASSWORD in reason:
                break           # a few more tries would lock the user out
    raise errors.Failed("; ".join(f"by {name}: {reason}" for name, reason in failures.items()),
                        remedy="correct address, user or password, or enable IPMI over LAN or "
                               "Redfish in the BMC")


def with_certificate(by: SiteNode, device: FencingDevice) -> FencingDevice:
    """Return a device that knows the certificate of its controller, and says "on".

    Most controllers have made theirs themselves, so the first one that is seen is taken. That it
    is the right one is shown when it restarts its machine.
    """
    try:
        devices.require_on(by, device)
    except errors.Failed as error:
        found = _FINGERPRINT.search(error.reason)
        if not found:
            raise
        seen = {"certificate_sha256": found[0].replace(":", "").lower()}
        device = FencingDevice(device.agent, device.node, {**device.parameters, **seen})
        devices.require_on(by, device)
    return device


def login(address: str, user: str, password: str, privilege: str) -> Login:
    """Return who asks which controller."""
    return Login(address, PORT, user.encode(), password.encode(), level=LEVELS[privilege])


def identity(who: Login) -> str:
    """Return the number that a controller gives its machine, "" if it has none."""
    session = Session(who, Deadline(WHOLE))
    try:
        code, data = session.ask(APPLICATION, GET_SYSTEM_GUID)
    finally:
        session.close()
    return data[:16].hex() if not code and len(data) >= 16 and any(data) else ""


@remote
def ask_identity(machine: Machine, address: str, user: str, privilege: str,
                 program: str = BMC_PASSWORD) -> str:
    """Return identity() of a BMC, with the password that a program of this node prints."""
    password = machine.children.run([program], timeout=TIMEOUT).stdout.decode().rstrip("\n")
    return identity(login(address, user, password, privilege))


def own_address(node: SiteNode) -> str:
    """Return the address of a machine's BMC as the machine itself reads it, "" if it cannot."""
    return node.ask("ipmitool lan print 2>/dev/null | sed -n 's/^IP Address  *: //p'")


def is_of(identity: str, machine: str) -> bool:
    """Tell whether a controller's number is the UUID that a machine's firmware reports.

    Some controllers send it in the order of IPMI, last byte first, some in that of SMBIOS, and some
    as it is written.
    """
    try:
        known = UUID(machine)
    except ValueError:
        return False
    return bytes.fromhex(identity) in {order for each in (known.bytes, known.bytes_le)
                                       for order in (each, each[::-1])}
