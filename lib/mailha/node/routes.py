# SPDX-License-Identifier: GPL-2.0-or-later
"""The addresses of a machine, and which interface and source it uses. No packet is sent."""

from __future__ import annotations

import contextlib
import ipaddress
import json
import os
import re
from typing import Any, Collection, NamedTuple

from mailha.common import errors
from mailha.node.machine import Machine

STRANGER = {4: "192.175.48.77", 6: "2620:4f:8000::77"}
"""Addresses that stand for any host on the Internet. They are from the sink of RFC 7534, because
firewalls and routes may treat the networks for documentation specially.
"""

EVERYONE = {4: "0.0.0.0/0", 6: "::/0"}

TIMEOUT = 5.0


class OwnAddress(NamedTuple):
    """An address of an interface.

    is_dynamic: True if it is from DHCP or SLAAC.
    is_secondary: True if the interface has an earlier IPv4 address in the same network.
    """

    interface: str
    ip: str
    prefix: int
    is_dynamic: bool
    is_secondary: bool

    @property
    def with_prefix(self) -> str:
        """ADDRESS/PREFIX."""
        return f"{self.ip}/{self.prefix}"


def address_query(*, version: int = 0, only_global: bool = False, to: str = "") -> list[str]:
    """Return the command that lists addresses.

    version: 4 or 6; 0 for both.
    to: list only this address.
    """
    command = ["ip", "-json"]
    if version:
        command.append(f"-{version}")
    command += ["address", "show"]
    if only_global:
        command += ["scope", "global"]
    if to:
        command += ["to", to]
    return command


def parse_interfaces(output: str) -> list[dict[str, Any]]:
    """Return ip's object for each interface in the output of a query. Raises errors.Failed."""
    try:
        return [interface for interface in json.loads(output or "[]") if interface]
    except ValueError:
        raise errors.Failed("'ip -json address show' did not print valid JSON") from None


def parse_addresses(output: str) -> list[OwnAddress]:
    """Return the addresses in the output of a query. Raises errors.Failed."""
    found = []
    for interface in parse_interfaces(output):
        for info in interface.get("addr_info", ()):
            if info.get("local"):  # ip prints {} for an address that the query excludes
                flags = bool(info.get("dynamic")), bool(info.get("secondary"))
                found.append(
                    OwnAddress(interface["ifname"], info["local"], info["prefixlen"], *flags)
                )
    return found


def addresses(
    machine: Machine, *, version: int = 0, only_global: bool = False, to: str = "",
    timeout: float = TIMEOUT,
) -> list[OwnAddress]:
    """Return addresses of this machine; see address_query(). Raises errors.Failed."""
    query = address_query(version=version, only_global=only_global, to=to)
    return parse_addresses(os.fsdecode(machine.children.run(query, timeout=timeout).stdout))


def interface_for(machine: Machine, address: str) -> str:
    """Return the interface that has an address, or would get it. Raises errors.Failed."""
    wanted = ipaddress.ip_address(address)
    for own in addresses(machine, version=wanted.version, only_global=True):
        if wanted in ipaddress.ip_network(own.with_prefix, strict=False):
            return own.interface
    # A provider's address is in no network of the machine, and arrives by the default route.
    if route := re.search(r" dev (\S+)", _ip(machine, "route", "get", STRANGER[wanted.version])):
        return route[1]
    raise errors.Failed(f"no interface is in the network of {address}")


def addresses_of(machine: Machine, interface: str) -> list[str]:
    """Return the global addresses of an interface. Raises errors.Failed."""
    return [own.ip for own in _global_addresses(machine) if own.interface == interface]


def by_interface(machine: Machine) -> dict[str, list[str]]:
    """Return the global addresses of each interface but the loopback. Raises errors.Failed."""
    found: dict[str, list[str]] = {}
    for own in _global_addresses(machine):
        if own.interface != "lo":
            found.setdefault(own.interface, []).append(own.ip)
    return found


def outside_interfaces(machine: Machine, floating: Collection[str]) -> set[str]:
    """Return the interfaces of the default routes and of these addresses. Raises errors.Failed."""
    names = set()
    for version in STRANGER:
        defaults = _ip(machine, f"-{version}", "route", "show", "default")
        names.update(re.findall(r" dev (\S+)", defaults))
    for address in floating:
        with contextlib.suppress(errors.Failed):  # the network is not up yet
            names.add(interface_for(machine, address))
    return names


def networks_behind(machine: Machine, interface: str, version: int) -> list[str]:
    """Return the networks that are routed through an interface. Raises errors.Failed."""
    output = _ip(machine, f"-{version}", "route", "show", "dev", interface)
    targets = re.findall(r"(?m)^[\da-f]*[.:][\da-f.:/]+", output)
    networks = map(ipaddress.ip_network, targets)
    return [str(network) for network in networks if not network.is_link_local]


def own_sources(machine: Machine, floating: Collection[str]) -> list[str]:
    """Return the fixed address from which the machine reaches the Internet, for each family."""
    sources = []
    for version, stranger in STRANGER.items():
        present = addresses(machine, version=version, only_global=True)
        fixed = [own.ip for own in present if own.ip not in floating]
        route = _ip(machine, "route", "get", stranger).split()
        sources += [own for own in fixed if own in route][:1] or fixed[:1]
    return sources


def _global_addresses(machine: Machine) -> list[OwnAddress]:
    """Return the addresses of global scope, those of IPv4 first."""
    ipv4 = addresses(machine, version=4, only_global=True)
    return ipv4 + addresses(machine, version=6, only_global=True)


def _ip(machine: Machine, *arguments: str) -> str:
    # Exit code 2 means that there is no route.
    return os.fsdecode(machine.children.run(["ip", *arguments], timeout=TIMEOUT,
                                            accept=(0, 2)).stdout)
