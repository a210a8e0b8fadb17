# SPDX-License-Identifier: GPL-2.0-or-later
"""Floating addresses that a second machine has, that leave the mail, or that have changed."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor
from typing import Iterator

from mailha.check import maintenance
from mailha.check.cluster import Situation
from mailha.check.companions import BY_SETUP
from mailha.check.finding import CRITICAL, WARNING, Finding
from mailha.check.nodes import homes
from mailha.cluster.cib import every
from mailha.cluster.constraints import on_same_node
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import canonical

AGENTS = ("ocf:heartbeat:IPaddr2", "ocf:heartbeat:IPaddr", "ocf:heartbeat:IPv6addr")

ARPING = ("arping", "-D", "-c", "1", "-w", "1", "-I")
"""That of iputils. It waits a second where nobody answers, which is as it should be."""

TIMEOUT = 1.5


def ask(machine: Machine, found: Situation) -> dict[str, str]:
    """Return who else answers for the floating IPv4 addresses of this node: MAC by address."""
    def answer(address: str) -> str:
        try:
            card = machine.children.run(["ip", "-o", "-4", "address", "show", "to", address],
                                        timeout=TIMEOUT).stdout.decode().split()[1:2]
            said = machine.children.run([*ARPING, *card, address], timeout=TIMEOUT,
                                        accept=range(256)).stdout.decode("utf-8", "replace")
        except errors.MailhaError:
            return ""           # there need not be any arping
        match = re.search(r"reply from \S+ +\[([0-9A-Fa-f:]+)\]", said)
        return match[1].lower() if match else ""

    here = [address for name, address in _floating(found) if ":" not in address
            and found.here in found.status.places.get(name, ())
            and address in found.facts[found.here].addresses]
    if not here:
        return {}
    with ThreadPoolExecutor(len(here)) as executor:
        return {address: other for address, other in zip(here, executor.map(answer, here)) if other}


def examine(found: Situation) -> Iterator[Finding]:
    """Yield what is wrong with the floating addresses."""
    yield from _doubled(found)
    yield from _apart(found)
    for node, facts in found.facts.items():
        if facts.old_addresses:
            yield Finding(
                "address-old", WARNING, f"{errors.listed(sorted(facts.old_addresses))} on {node} "
                f"{'has' if len(facts.old_addresses) == 1 else 'have'} "
                f"{' and '.join(sorted(set(facts.old_addresses.values())))}, which is no floating "
                "address", "Mail leaves from the node's own address, or the standby's mail sticks.",
                BY_SETUP, node)


def _apart(found: Situation) -> Iterator[Finding]:
    """Yield the addresses that run without the mail, and are tied to no other service."""
    active = found.service and found.service.node(found.status)
    floating = dict(_floating(found))
    for name, address in floating.items() if active and not found.status.changing else ():
        places = found.status.places.get(name, set())
        if places and places.isdisjoint(homes(found)) \
                and on_same_node(found.cib, name) <= floating.keys():
            yield Finding(
                "address-apart", WARNING, f"the floating address {address} ('{name}') runs on "
                f"{min(places)}, and the mail on {active}", "Clients get no mail at that address.",
                "mailha setup --change     # name it as the IPv6 address" if ":" in address
                else f"colocate '{name}' with the mail's address, with crm or pcs")


def _doubled(found: Situation) -> Iterator[Finding]:
    """Yield the addresses that two machines have, or that the wrong node has.

    Pacemaker looks for them only when a node boots.
    """
    for name, address in _floating(found):
        places = found.status.places.get(name, set())
        holders = {node for node, facts in found.facts.items() if address in facts.addresses}
        if found.status.changing if not places else (places - holders) & set(found.facts):
            continue        # it moves just now
        if address in found.strangers and not holders - places:
            yield Finding(
                "address-foreign", WARNING, f"a machine with the MAC address "
                f"{found.strangers[address]} answers for {address}, too ('{name}')",
                "Some clients reach that one, and get no mail.",
                "find it, and take the address from it; if it is a router that answers for every "
                "address (proxy ARP), call this with --ignore address-foreign")
        for node in sorted(holders - maintenance.places(found, name)):
            where = f"as well as {sorted(places)[0]}" if places else "without the cluster"
            yield Finding(
                "address-twice", CRITICAL, f"{node} has the address {address} {where}",
                f"Clients reach the wrong node, and nobody gets mail there ('{name}').",
                f"ip address flush to {address}; and take it out of the configuration of the "
                "node's own network", node)


def _floating(found: Situation) -> Iterator[tuple[str, str]]:
    """Yield resource and address of each floating address."""
    for resource in every(found.cib):
        address = canonical(resource.value("ip") or resource.value("ipv6addr"))
        if resource.agent in AGENTS and not resource.is_cloned and address:
            yield resource.identifier, address
