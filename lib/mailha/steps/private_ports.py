# SPDX-License-Identifier: GPL-2.0-or-later
"""The site's ports that a firewall closes to strangers. Setup and restore keep them closed."""

from __future__ import annotations

import ipaddress
from typing import Sequence

from mailha.node import firewall
from mailha.node.machine import Machine
from mailha.products.bluemind.firewall import internal_ports
from mailha.services.contents import Contents
from mailha.site import observation
from mailha.site.docker import engine
from mailha.steps import drbd

MACHINE_PORTS = (22, 2224, 3121, 5403, drbd.PORT)
"""SSH and the cluster's ports."""

NEVER_CLOSED = (25, *MACHINE_PORTS)
"""For SMTP, an outdated list of senders would bounce mail."""


def filtered(site: Contents) -> list[int]:
    """Return the ports that the rules for incoming connections affect. Docker opens its own."""
    return sorted(observation.public_ports(site) - engine.public_ports(site))


def find(
    machine: Machine,
    rules: Sequence[firewall.Rules],
    addresses: Sequence[str],
    ports: Sequence[int],
) -> dict[str, list[str]]:
    """Return the ports that are closed at the addresses, each with the networks that may use it.

    Raises errors.Failed if the rules cannot be tested.
    """
    if not rules:
        return {}
    ports = sorted(set(ports) - internal_ports(rules))
    admitted: dict[int, set[str]] = {port: set() for port in ports}
    for address in addresses:
        version = ipaddress.ip_address(address).version
        closed = firewall.closed_ports(machine, rules, address, ports)
        if closed:
            closed = firewall.closed_ports(
                machine, rules, address, ports, firewall.named_networks(rules, version)
            )
        for port in ports:
            admitted[port].update(closed.get(port, [firewall.EVERYONE[version]]))
    public = [port for port in ports if firewall.EVERYONE[4] in admitted[port]]
    if not public:
        return {}  # the clients of a working server must come in some way that was not tried
    return {
        str(port): sorted(admitted[port]) for port in ports if port not in (*public, *NEVER_CLOSED)
    }
