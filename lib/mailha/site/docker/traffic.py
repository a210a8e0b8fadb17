# SPDX-License-Identifier: GPL-2.0-or-later
"""The nftables table that a mail server in Docker needs.

- Connections of containers leave from the floating address, for SPF and the reverse name. The rule
  cannot be in Docker's chain, because Docker puts its MASQUERADE on top for each new network.
- No client reaches a mail port through Docker's proxy. It would arrive with the bridge's address,
  which the suites trust: an open relay. A client takes that way over IPv6 if the container has no
  IPv6, and in any case after a firewall has flushed Docker's rules.
"""

from __future__ import annotations

import contextlib
import zlib
from typing import Mapping

from mailha.common import errors
from mailha.node import routes, sockets
from mailha.node.machine import Machine
from mailha.services.contents import Contents
from mailha.site.docker import engine

TABLE = "inet mailha_docker"
TIMEOUT = 10.0

# Declaring the table first makes its deletion succeed in any case.
DELETE = f"table {TABLE}; delete table {TABLE}"


def load(machine: Machine, site: Contents) -> None:
    """Load the table, unless it is up to date. Raises errors.Failed."""
    addresses, ports = _sources(machine, site), _ports(machine, site)
    # The name of this chain shows for which addresses and ports the table was made.
    chain = f"no_proxy_{zlib.crc32(repr((addresses, ports)).encode()):08x}"
    listing = ["nft", f"list chain {TABLE} {chain}"]
    if machine.children.run(listing, timeout=TIMEOUT, accept=(0, 1)).code == 0:
        return
    cards = _cards(machine, addresses)
    rules = [
        "type filter hook input priority -1",
        "ip daddr 127.0.0.0/8 accept",
        "ip6 daddr ::1 accept",
        # A container reaches another container's published port only through the proxy.
        *(f"{_from_container(address, card)} accept" for address, card in cards.items()),
        *(f"tcp dport {port} reject with tcp reset" for port in ports),
    ]
    text = _table({"source": _source_rules(cards), chain: rules})
    machine.children.run(["nft", text], timeout=TIMEOUT)


def unload(machine: Machine) -> None:
    """Delete the table. Raises errors.Failed."""
    machine.children.run(["nft", DELETE], timeout=TIMEOUT)


def source_table(machine: Machine, site: Contents) -> str:
    """Return nft's argument that only sets the source address. Raises errors.Failed."""
    return _table({"source": _source_rules(_cards(machine, _sources(machine, site)))})


def _ports(machine: Machine, site: Contents) -> list[int]:
    """Return the site's mail ports, and any that a container has got since the last setup."""
    ports = engine.mail_ports(site)
    with contextlib.suppress(errors.Failed):  # Docker has not started yet
        for container in engine.containers(machine):
            ports |= {port.number for port in container.mail_ports}
    return sorted(ports)


def _sources(machine: Machine, site: Contents) -> list[str]:
    """Return the main address of each family that is on this node. IPv6 may start after Docker."""
    local = machine.sockets.local_addresses()
    return [ip for ip in (site.address, site.address6) if ip and sockets.is_local(ip, local)]


def _cards(machine: Machine, addresses: list[str]) -> dict[str, str]:
    cards = {}
    for address in addresses:
        if own := routes.addresses(machine, to=address, timeout=TIMEOUT):
            cards[address] = own[0].interface
    return cards


def _from_container(address: str, card: str) -> str:
    """Return the match for a container's packets. A network's bridge can have any name."""
    family = "ip6 saddr fc00::/7" if ":" in address else "meta nfproto ipv4"
    return f'{family} meta iifkind "bridge" iifname != "{card}"'


def _source_rules(cards: Mapping[str, str]) -> list[str]:
    rules = ["type nat hook postrouting priority 99"]
    for address, card in cards.items():
        target = f"{'ip6' if ':' in address else 'ip'} to {address}"
        rules.append(f'{_from_container(address, card)} oifname "{card}" snat {target}')
    return rules


def _table(chains: Mapping[str, list[str]]) -> str:
    texts = [f"chain {name} {{ {'; '.join(rules)}; }};" for name, rules in chains.items()]
    return f"{DELETE}; table {TABLE} {{ {' '.join(texts)} }}"
