# SPDX-License-Identifier: GPL-2.0-or-later
"""Report each port of the site that one node's firewall closes and the other leaves open.

A failover would expose a private service, or lock clients out. The rule is silent about ports on
which nothing listens, and about a node whose release does not report its ports. It also leaves
out the ports of a mail server in Docker, which opens them on whichever node it runs.
"""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field
from typing import Collection, Iterator, Mapping, Sequence

from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node import firewall
from mailha.node.machine import Machine
from mailha.products.bluemind.firewall import internal_ports
from mailha.services.contents import Contents
from mailha.site import closed_ports, observation
from mailha.site.docker import engine


@dataclass
class PortFacts:
    """What a stranger can reach while the site runs on one node.

    listening: the tested ports on which the node listens for other machines.
    closed: the closed ports, by floating address.
    error: why the closed ports are unknown.
    rules: the node's firewall as text, for a backup.
    """

    tested: list[int] = field(default_factory=list)
    listening: list[int] = field(default_factory=list)
    closed: dict[str, list[int]] = field(default_factory=dict)
    error: str = ""
    rules: str = ""


def collect(machine: Machine, site: Contents, *, is_active: bool) -> PortFacts:
    """Return the facts of this node. A standby counts with the table that it would load."""
    ports = observation.public_ports(site).union(observation.STANDARD_PORTS)
    facts = PortFacts(sorted(ports - engine.public_ports(site)))
    try:
        facts.listening = sorted({listener.port for listener in machine.sockets.listeners()
                                  if listener.port in facts.tested
                                  and not listener.address.startswith(("127.", "::1"))})
        rules, table = firewall.read(machine), closed_ports.table(machine, site.floating)
        facts.rules = firewall.as_text(rules)
        facts.tested = sorted(set(facts.tested) - internal_ports(rules))
        if table and not is_active:
            rules.append(firewall.nft_rules(table))
        for address in site.floating:
            facts.closed[address] = list(firewall.closed_ports(machine, rules, address,
                                                               facts.tested))
    except errors.MailhaError as error:
        facts.error = str(error)
    return facts


def describe(ports: Sequence[object]) -> str:
    """Return "port 143" or "ports 110, 143"."""
    return f"port{'s' if ports[1:] else ''} {', '.join(map(str, ports))}"


def find_problems(facts: Mapping[str, PortFacts], active_nodes: Collection[str] = ()
                  ) -> Iterator[Finding]:
    """Yield the differences. facts: the result of collect(), by node."""
    for (node, own), (peer, other) in itertools.permutations(facts.items(), 2):
        if own.error:
            yield Finding(catalog.FIREWALL_UNKNOWN, NOTE,
                          f"it is unknown which ports {node} closes: {own.error}",
                          "A failover may open or close a port of the site.",
                          "compare the firewalls of the nodes yourself")
        used = {*own.listening, *other.listening}.intersection(other.tested)
        for address in sorted(own.closed.keys() & other.closed.keys()):
            ports = sorted(used.intersection(own.closed[address]) - set(other.closed[address]))
            text = f"{node} closes {describe(ports)} at {address}, but {peer} does not"
            remedy = (f"make the firewalls agree, or edit {closed_ports.FILE} and run "
                      "'mailha setup --load-ports'")
            if peer in active_nodes and set(ports).intersection(observation.STANDARD_PORTS):
                yield Finding(catalog.FIREWALL_CLOSED, WARNING, text,
                              "After a failover, clients that are served now are locked out.",
                              remedy, node)
            elif ports:
                yield Finding(catalog.FIREWALL_DIFFERS, NOTE, text,
                              "A failover exposes a private service, or locks its clients out.",
                              remedy)
