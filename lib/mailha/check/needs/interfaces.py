# SPDX-License-Identifier: GPL-2.0-or-later
"""The network interface of each floating address, chosen as ocf:heartbeat:IPaddr2 chooses it.

If the interface in "nic" does not exist, the start fails with "not configured", and Pacemaker stops
the mail on all nodes. The rules are silent about an interface that the cluster creates, one that a
rule selects, one in another network namespace, and one that only the agent brings up.
"""

from __future__ import annotations

import ipaddress
import os
import shlex
from dataclasses import dataclass, field
from typing import Any, Iterator, Mapping, Sequence

from mailha.cluster.cib import Resource
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node import routes
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.site.addresses.addresses import ip_of

TIMEOUT = 5.0

UP, DOWN, NO_CARRIER, NO_IPV6, ABSENT = "up", "down", "no carrier", "no IPv6", "absent"


@dataclass
class InterfaceFacts:
    """The interface for one floating address on one node.

    nic: the resource's parameter, or "".
    routed: the interfaces that are in the address's network without any floating address.
    state: the state of `nic`, or else of the first of `routed`.
    """

    address: str
    nic: str = ""
    routed: list[str] = field(default_factory=list)
    state: str = ABSENT


def collect(machine: Machine, resources: Sequence[Resource]) -> dict[str, InterfaceFacts]:
    """Return the facts for each address among the resources. Raises errors.Failed."""
    if any(resource.type.startswith("iface-") for resource in resources):
        return {}
    facts = {}
    for resource in resources:
        address = canonical(ip_of(resource))
        if address and len(resource.values("nic")) == 1 \
                and not resource.value("network_namespace"):
            facts[resource.identifier] = InterfaceFacts(address,
                                                        resource.value("nic").partition(":")[0])
    links = _links(machine) if facts else []
    floating = [interface.address for interface in facts.values()]
    for interface in facts.values():
        interface.routed = [link["ifname"] for link in links
                            if _is_in_network(link, interface.address, floating)]
        name = interface.nic or next(iter(interface.routed), "")
        for link in links:
            if name in (link["ifname"], *link.get("altnames", ())):
                interface.state = _state(machine, link, interface.address)
    return facts


def _links(machine: Machine) -> list[dict[str, Any]]:
    output = machine.children.run(routes.address_query(), timeout=TIMEOUT).stdout
    return routes.parse_interfaces(os.fsdecode(output))


def _is_in_network(link: Mapping[str, Any], address: str, floating: Sequence[str]) -> bool:
    for own in link.get("addr_info", ()):
        if "local" in own and canonical(own["local"]) not in floating:
            network = ipaddress.ip_network(f"{own['local']}/{own['prefixlen']}", strict=False)
            if ipaddress.ip_address(address) in network:
                return True
    return False


def _state(machine: Machine, link: Mapping[str, Any], address: str) -> str:
    switch = f"/proc/sys/net/ipv6/conf/{link['ifname']}/disable_ipv6"
    if ":" in address and (not machine.files.exists(switch)
                           or machine.files.read(switch).strip() != b"0"):
        return NO_IPV6
    if "UP" not in link["flags"]:
        return DOWN
    return NO_CARRIER if "NO-CARRIER" in link["flags"] else UP


def find_problems(used: Mapping[str, InterfaceFacts], present: Mapping[str, InterfaceFacts],
                  standby: str) -> Iterator[Finding]:
    """Yield the addresses that would not start on the standby, or that no client would reach."""
    for resource, interface in present.items():
        if resource not in used or used[resource].state != UP:
            continue
        problem, remedy = _problem(resource, used[resource], interface)
        if problem:
            yield Finding(
                catalog.ADDRESS_INTERFACE, WARNING,
                f"{standby} cannot take the address {interface.address} ('{resource}'): {problem}",
                "After a failover, clients cannot reach the mail server at that address.", remedy,
                standby)


def _problem(resource: str, used: InterfaceFacts, present: InterfaceFacts) -> tuple[str, str]:
    """Return what is wrong on the standby, and the remedy; empty strings if nothing is."""
    name = present.nic or next(iter(present.routed), "")
    if not name:
        return ("it has no interface in that network",
                "give an interface a fixed address in that network")
    if name in used.routed and present.routed and name not in present.routed:
        return (f"that network is on {present.routed[0]}, not on {name}",
                f"crm_resource -r {resource} --delete-parameter nic     # restarts the address and "
                f"the services that need it; or name the interface {name} again")
    if present.state == ABSENT:
        return f"it has no interface {name}", f"create the interface {name}, or restore its name"
    if present.state == NO_IPV6:
        return (f"IPv6 is disabled on {name}",
                shlex.join(["sysctl", f"net/ipv6/conf/{name}/disable_ipv6=0"])
                + "     # also in the network configuration")
    if present.state == NO_CARRIER:
        return f"{name} has no carrier", "check its cable and its switch port"
    if present.state == DOWN and used.routed:
        return f"{name} is down", shlex.join(["ip", "link", "set", name, "up"])
    return "", ""
