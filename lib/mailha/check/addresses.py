# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about floating addresses: duplicates, addresses on the wrong node, and old addresses."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor
from typing import Iterator

from mailha.check import maintenance
from mailha.check.cluster import Situation
from mailha.check.companions import BY_SETUP
from mailha.cluster.cib import all_resources
from mailha.cluster.constraints import on_same_node
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, NOTE, WARNING, Finding
from mailha.node import routes
from mailha.node.commands import exit_error
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.site.addresses.addresses import ip_of

ARPING = ("arping", "-D", "-c", "1", "-w", "1", "-I")
"""The iputils version of arping. It waits one second for a reply, which normally never comes."""

COMMAND_TIMEOUT = 3.0


def find_foreign_owners(machine: Machine, situation: Situation) -> dict[str, str]:
    """Map each local floating IPv4 address to the MAC of any other machine that answers for it.

    A query that fails adds its reason to situation.arp_errors.
    """
    def query_arp(address: str) -> str:
        with errors.recorded_in(situation.arp_errors):
            return _query_arp(machine, address)
        return ""

    local = [address for name, address in _floating_addresses(situation) if ":" not in address
             and situation.here in situation.status.places.get(name, ())
             and address in situation.facts[situation.here].addresses]
    if not local:
        return {}
    with ThreadPoolExecutor(len(local)) as executor:
        return {address: mac for address, mac in zip(local, executor.map(query_arp, local)) if mac}


def _query_arp(machine: Machine, address: str) -> str:
    """Return the MAC of another machine that has a local address, or "". Raises errors.Failed."""
    own = routes.addresses(machine, version=4, to=address, timeout=COMMAND_TIMEOUT)
    if not own:
        return ""       # the address has just moved
    command = [*ARPING, own[0].interface, address]
    result = machine.children.run(command, timeout=COMMAND_TIMEOUT, accept=(0, 1))
    match = re.search(rb"reply from \S+ +\[([0-9A-Fa-f:]+)\]", result.stdout)
    if result.code and not match:       # Debian's package "arping" has another program of that name
        raise exit_error(command, result)
    return match[1].decode().lower() if match else ""


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield findings about the floating addresses."""
    yield from _duplicates(situation)
    yield from _on_wrong_node(situation)
    for reason in situation.arp_errors[:1]:
        yield Finding(
            catalog.ADDRESS_UNKNOWN, NOTE,
            f"{situation.here} cannot ask whether another machine has a floating address: {reason}",
            "Such a machine would take clients unnoticed.",
            "install iputils-arping (RHEL and SUSE: iputils) on both nodes, if it is missing",
            situation.here)
    for node, facts in situation.facts.items():
        for path, address in facts.boot_addresses.items():
            yield Finding(
                catalog.ADDRESS_AT_BOOT, WARNING,
                f"{path} on {node} assigns the floating address {address}",
                f"After its next boot, {node} takes clients from the active node.",
                "remove the address from that file", node)
        if facts.old_addresses:
            yield Finding(
                catalog.ADDRESS_OLD, WARNING,
                f"{errors.join_names(sorted(facts.old_addresses))} on {node} "
                f"{'contains' if len(facts.old_addresses) == 1 else 'contain'} "
                f"{' and '.join(sorted(set(facts.old_addresses.values())))}, which is not a "
                "floating address", "Mail is sent from the node's fixed address, or the standby's "
                "mail is stuck.", BY_SETUP, node)


def _on_wrong_node(situation: Situation) -> Iterator[Finding]:
    """Yield addresses that are not on the mail server's node and belong to no other service."""
    active = situation.service and situation.service.node(situation.status)
    floating = dict(_floating_addresses(situation))
    for name, address in floating.items() if active and not situation.status.changing else ():
        places = situation.status.places.get(name, set())
        if places and places.isdisjoint(situation.active_nodes) \
                and on_same_node(situation.cib, name) <= floating.keys():
            yield Finding(
                catalog.ADDRESS_APART, WARNING, f"the floating address {address} ('{name}') is on "
                f"{min(places)}, but the mail server is running on {active}",
                "Clients cannot reach the mail server at that address.",
                "mailha setup --change     # enter it as the IPv6 address" if ":" in address
                else f"colocate '{name}' with the mail server's address, using crm or pcs")


def _duplicates(situation: Situation) -> Iterator[Finding]:
    """Yield the addresses that a second machine also has, or that a node has outside the cluster.

    Pacemaker would notice such an address only when it probes a node after a boot.
    """
    for name, address in _floating_addresses(situation):
        places = situation.status.places.get(name, set())
        holders = {node for node, facts in situation.facts.items() if address in facts.addresses}
        if situation.status.changing if not places else (places - holders) & set(situation.facts):
            continue        # the address is moving right now
        if address in situation.foreign_owners and not holders - places:
            yield Finding(
                catalog.ADDRESS_FOREIGN, WARNING, f"a machine with the MAC address "
                f"{situation.foreign_owners[address]} also answers for {address} ('{name}')",
                "Some clients reach that machine and get no mail.",
                "find the machine and remove the address from it; if it is a router that answers "
                "for every address (proxy ARP), use --ignore address-foreign")
        for node in sorted(holders - maintenance.places(situation, name)):
            where = f"in addition to {sorted(places)[0]}" if places else "outside the cluster"
            yield Finding(
                catalog.ADDRESS_TWICE, CRITICAL, f"{node} has the address {address} {where}",
                f"Clients reach the wrong node and get no mail ('{name}').",
                f"ip address flush to {address}; also remove the address from the node's network "
                "configuration", node)


def _floating_addresses(situation: Situation) -> Iterator[tuple[str, str]]:
    """Yield the resource name and the address of each floating address."""
    for resource in all_resources(situation.cib):
        address = canonical(ip_of(resource))
        if not resource.is_cloned and address:
            yield resource.identifier, address
