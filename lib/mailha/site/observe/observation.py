# SPDX-License-Identifier: GPL-2.0-or-later
"""Probe a running site from outside: its listeners, banners and certificates.

Only the standard mail and web ports are probed. Any other port is only read from the socket table,
because an unknown program may store whatever it receives.
"""

from __future__ import annotations

import hashlib
import re
import socket
from concurrent.futures import ThreadPoolExecutor
from typing import Sequence

from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.services.contents import Contents
from mailha.site import handshake
from mailha.site.handshake import PROTOCOLS, SMTP, TLS_FIRST
from mailha.site.inventory import units

STANDARD_PORTS = (*PROTOCOLS, 80)

_VARIABLE_PARTS = re.compile(r"<[^<>]*>|\w{3}, +\d+ \w{3} \d{4} [\d:]+( [-+]\d+)?")
"""Matches the APOP challenge and the date."""

CONNECT_TIMEOUT = 3.0
"""Timeout for testing whether a port is open, in seconds."""

REPLY_TIMEOUT = 30.0
"""Timeout for a reply, in seconds. It allows for postscreen, which sends its banner after 6 s."""


def public_ports(site: Contents) -> set[int]:
    """Return the ports on which the site accepts connections from other machines."""
    ports = set()
    for unit in site.units:
        ports |= units.ports_of(listener for listener in unit.listens
                                if not listener.startswith(("127.", "[::1]")))
    return ports


@remote
def listeners(machine: Machine) -> dict[str, list[str]]:
    """Return the listening sockets of each unit."""
    return units.listeners(machine)


@remote
def reachable(machine: Machine, address: str, ports: Sequence[int]) -> list[int]:
    """Return the ports at an address that accept a connection from this node."""
    def accepts(port: int) -> bool:
        try:
            socket.create_connection((address, port), CONNECT_TIMEOUT).close()
        except OSError:
            return False
        return True

    with ThreadPoolExecutor(len(STANDARD_PORTS)) as pool:
        return [port for port, is_open in zip(ports, pool.map(accepts, ports)) if is_open]


@remote
def banners(machine: Machine, address: str, ports: Sequence[int], nodes: Sequence[str]
            ) -> dict[str, str]:
    """Return the banner and the certificate of each port, keyed by a description.

    nodes: the names of both nodes.
    """
    probed = [port for port in ports if port in PROTOCOLS]
    with ThreadPoolExecutor(len(PROTOCOLS)) as pool:
        answers = list(pool.map(lambda port: _probe(address, port, nodes), probed))
    observed = {}
    for port, (banner, certificate) in zip(probed, answers):
        observed[f"the banner on port {port}"] = banner
        observed[f"the certificate on port {port}"] = certificate
    return observed


def _probe(address: str, port: int, nodes: Sequence[str]) -> tuple[str, str]:
    """Return the banner and the fingerprint of the certificate; "none" for what is missing."""
    answer = handshake.run(address, port, PROTOCOLS[port], timeout=REPLY_TIMEOUT,
                           is_tls_first=port in TLS_FIRST)
    return (_normalize(answer.banner or "none", PROTOCOLS[port], nodes),
            hashlib.sha256(answer.certificate).hexdigest()[:16] if answer.certificate else "none")


def _normalize(banner: str, protocol: str, nodes: Sequence[str]) -> str:
    """Return a banner without its variable parts.

    The host name of an MTA stays, because it determines the local domains.
    """
    if protocol != SMTP:
        # A server may show its own node's name or that of the original node, so mask both.
        names = "|".join(re.escape(node.partition(".")[0]) for node in nodes)
        banner = re.sub(rf"\b({names})\b[\w.-]*", "NODE", banner)
    # Sort the capabilities: SASL lists its mechanisms in the directory order of their plugins.
    banner = re.sub(r"(?<=\[CAPABILITY )[^]]*", lambda match: " ".join(sorted(match[0].split())),
                    banner)
    return " ".join(_VARIABLE_PARTS.sub("", banner).split())
