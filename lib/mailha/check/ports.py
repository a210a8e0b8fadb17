# SPDX-License-Identifier: GPL-2.0-or-later
"""Report each port of the site that is closed at one address of the pair, and open at another.

A private service is exposed there, or a failover locks clients out. The rule is silent about ports
on which nothing listens, and about a node whose release does not report its ports.
"""

from __future__ import annotations

import ipaddress
import itertools
from typing import Collection, Iterator, Mapping, Sequence

from mailha.check.cluster import Situation
from mailha.check.fact_types import PortFacts
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node import firewall, routes
from mailha.node.machine import Machine
from mailha.products.bluemind.firewall import internal_ports
from mailha.products.postfix.listeners import SMTP_PORT
from mailha.services.contents import Contents
from mailha.site.addresses import closed_ports
from mailha.site.docker import engine
from mailha.site.inventory import units
from mailha.site.observe import observation

_NFT = ("/usr/sbin/nft", "/sbin/nft")

_BY_HAND = (f"make the firewalls agree, or edit {closed_ports.FILE} and run "
            "'mailha setup --load-ports'")
_BY_SETUP = f"run 'mailha setup'; if that does not close it, {_BY_HAND}"


def version_of(address: str) -> int:
    """Return 4 or 6."""
    return ipaddress.ip_address(address).version


def site_ports(machine: Machine, site: Contents) -> set[int]:
    """Return the ports of the site for other machines, also of its services on both nodes."""
    ports = observation.public_ports(site)
    listeners = units.listeners(machine) if site.both else {}
    for name in site.both:
        sockets = listeners.get(name if "." in name else f"{name}.service", [])
        ports |= units.ports_of(item for item in sockets if not item.startswith(("127.", "[::1]")))
    return ports


def fixed_addresses(machine: Machine, floating: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the fixed addresses on the outside interfaces, and those on the inner ones."""
    outside_interfaces = routes.outside_interfaces(machine, floating)
    outside: list[str] = []
    inner: list[str] = []
    for interface, addresses in routes.by_interface(machine).items():
        side = outside if interface in outside_interfaces else inner
        side += [address for address in addresses if address not in floating]
    return outside, inner


def with_list(machine: Machine, rules: Sequence[firewall.Rules], floating: Sequence[str]
              ) -> list[firewall.Rules]:
    """Return the rules as they are after a start of the site, which loads the closed ports."""
    table = closed_ports.table(machine, floating)
    if not table or not any(map(machine.files.exists, _NFT)):
        return list(rules)
    return [*rules, firewall.nft_rules(closed_ports.DELETE + table)]


def collect(machine: Machine, site: Contents, *, is_active: bool) -> PortFacts:
    """Return the facts of this node."""
    facts = PortFacts(sorted(site_ports(machine, site).union(observation.STANDARD_PORTS)))
    try:
        facts.listening = sorted({listener.port for listener in machine.sockets.listeners()
                                  if listener.port in facts.tested
                                  and not listener.address.startswith(("127.", "::1"))})
        rules = firewall.read(machine)
        facts.rules = firewall.as_text(rules)
        facts.tested = sorted(set(facts.tested) - internal_ports(rules))
        _test_addresses(machine, site, rules, facts, is_active=is_active)
    except errors.MailhaError as error:
        facts.error = str(error)
    return facts


def _test_addresses(machine: Machine, site: Contents, rules: list[firewall.Rules],
                    facts: PortFacts, *, is_active: bool) -> None:
    """Add the closed ports of each address. An idle standby counts with the table it would load."""
    listed = {version: closed_ports.listed(machine, version) for version in routes.EVERYONE}
    all_listed = listed[4] | listed[6]
    facts.only_ipv4 = sorted(listed[4] - listed[6])
    if not is_active and not all_listed.intersection(facts.listening):
        rules = with_list(machine, rules, site.floating)
    # A standby lacks the rules of Docker, which open its ports in spite of most firewalls.
    published = set() if is_active else engine.public_ports(site)
    ssh = set(map(int, closed_ports.ssh_ports(machine)))
    outside, inner = fixed_addresses(machine, site.floating)
    for address in [*site.floating, *outside, *(inner if all_listed else ())]:
        wanted = listed[version_of(address)]
        closed = set(firewall.closed_ports(machine, rules, address, facts.tested))
        closed -= published - wanted
        if leaks := wanted.intersection(facts.tested) - closed - ssh:
            facts.leaks[address] = sorted(leaks)
        if address not in inner:
            by_address = facts.fixed if address in outside else facts.closed
            by_address[address] = sorted(closed)


def describe(ports: Sequence[object]) -> str:
    """Return "port 143" or "ports 110, 143"."""
    return f"port{'s' if ports[1:] else ''} {', '.join(map(str, ports))}"


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the differences between the nodes of a cluster."""
    by_node = {node: facts.ports for node, facts in situation.facts.items()}
    return compare(by_node, situation.active_nodes)


def compare(facts: Mapping[str, PortFacts], active_nodes: Collection[str] = ()
            ) -> Iterator[Finding]:
    """Yield the differences. facts: the result of collect(), by node."""
    for node, own in facts.items():
        if own.leaks:
            ports = sorted(set().union(*own.leaks.values()))
            yield Finding(catalog.FIREWALL_DIFFERS, WARNING,
                          f"{node} leaves {describe(ports)} open at "
                          f"{errors.join_names(list(own.leaks))}, in spite of {closed_ports.FILE}",
                          "Strangers can reach a private service.", "run 'mailha setup'", node)
    for (node, own), (peer, other) in itertools.permutations(facts.items(), 2):
        if own.error:
            yield Finding(catalog.FIREWALL_UNKNOWN, NOTE,
                          f"it is unknown which ports {node} closes: {own.error}",
                          "A failover may open or close a port of the site.",
                          "compare the firewalls of the nodes yourself")
        used = {*own.listening, *other.listening}.intersection(other.tested)
        reported: set[int] = set()
        for address in sorted(own.closed.keys() & other.closed.keys()):
            ports = sorted(used.intersection(own.closed[address]) - set(other.closed[address]))
            reported.update(ports)
            text = f"{node} closes {describe(ports)} at {address}, but {peer} does not"
            if peer in active_nodes and set(ports).intersection(observation.STANDARD_PORTS):
                yield Finding(catalog.FIREWALL_CLOSED, WARNING, text,
                              "After a failover, clients that are served now are locked out.",
                              _BY_HAND, node)
            elif ports:
                yield Finding(catalog.FIREWALL_DIFFERS, WARNING, text,
                              "A private service is exposed, or a failover locks its clients out.",
                              _BY_SETUP)
        for address, closed in other.fixed.items():
            private = _private_ports(own, version_of(address)) - {SMTP_PORT, *reported}
            ports = sorted(used.intersection(private) - {*closed, *other.leaks.get(address, ())})
            if ports:
                yield Finding(catalog.FIREWALL_DIFFERS, WARNING,
                              f"{node} closes {describe(ports)}, but {peer} leaves it open at "
                              f"{address}", "Strangers can reach a private service.", _BY_SETUP)


def _private_ports(facts: PortFacts, version: int) -> set[int]:
    """Return the ports that a node closes where clients of one IP version would connect."""
    for by_address in facts.closed, facts.fixed:
        closed = [set(by_address[ip]) for ip in by_address if version_of(ip) == version]
        if closed:
            return set.intersection(*closed)
    # The node has no IPv6, so its main address decides.
    return set(next(iter(facts.closed.values()), ())) - set(facts.only_ipv4)
