# SPDX-License-Identifier: GPL-2.0-or-later
"""Which interface and which source address this machine uses. No packet is sent."""

from __future__ import annotations

import contextlib
import ipaddress
import os
import re
from typing import Collection

from mailha.common import errors
from mailha.node.machine import Machine

STRANGER = {4: "192.175.48.77", 6: "2620:4f:8000::77"}
"""Addresses that stand for any host on the Internet. They are from the sink of RFC 7534, because
firewalls and routes may treat the networks for documentation specially.
"""

EVERYONE = {4: "0.0.0.0/0", 6: "::/0"}

TIMEOUT = 5.0


def interface_for(machine: Machine, address: str) -> str:
    """Return the interface that has an address, or would get it. Raises errors.Failed."""
    wanted = ipaddress.ip_address(address)
    for name, own, prefix in _addresses(machine, wanted.version):
        if wanted in ipaddress.ip_network(f"{own}/{prefix}", strict=False):
            return name
    # A provider's address is in no network of the machine, and arrives by the default route.
    if route := re.search(r" dev (\S+)", _ip(machine, "route", "get", STRANGER[wanted.version])):
        return route[1]
    raise errors.Failed(f"no interface is in the network of {address}")


def addresses_of(machine: Machine, interface: str) -> list[str]:
    """Return the global addresses of an interface. Raises errors.Failed."""
    return [own for name, own, _ in _addresses(machine, 4) + _addresses(machine, 6)
            if name == interface]


def by_interface(machine: Machine) -> dict[str, list[str]]:
    """Return the global addresses of each interface but the loopback. Raises errors.Failed."""
    addresses: dict[str, list[str]] = {}
    for name, own, _ in _addresses(machine, 4) + _addresses(machine, 6):
        if name != "lo":
            addresses.setdefault(name, []).append(own)
    return addresses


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
        fixed = [own for _, own, _ in _addresses(machine, version) if own not in floating]
        route = _ip(machine, "route", "get", stranger).split()
        sources += [own for own in fixed if own in route][:1] or fixed[:1]
    return sources


def _addresses(machine: Machine, version: int) -> list[tuple[str, str, str]]:
    """Return the interface, the address and the prefix length of each global address."""
    return re.findall(r"(?m)^\d+: (\S+) +inet6? ([^\s/]+)[^/\n]*/(\d+)",
                      _ip(machine, f"-{version}", "-o", "address", "show", "scope", "global"))


def _ip(machine: Machine, *arguments: str) -> str:
    # Exit code 2 means that there is no route.
    return os.fsdecode(machine.children.run(["ip", *arguments], timeout=TIMEOUT,
                                            accept=(0, 2)).stdout)
