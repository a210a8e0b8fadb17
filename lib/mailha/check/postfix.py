# SPDX-License-Identifier: GPL-2.0-or-later
"""Check that Postfix moves with the mail. In an old or hand-built cluster it might not.

In that case, accepted messages are stranded on a dead node, or no mail arrives after a failover.
"""

from __future__ import annotations

from typing import Collection, Iterator, Mapping, NamedTuple

from mailha.check import node
from mailha.check.cluster import Situation
from mailha.check.companions import BY_HAND, BY_SETUP, CompanionFacts, find_missing
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.cluster.constraints import on_same_node
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.products.catalog import MAIL_SERVERS, in_cluster, of_resource
from mailha.products.postfix.product import PRODUCT as POSTFIX
from mailha.site.addresses.addresses import is_address


class PostfixPlace(NamedTuple):
    """The resources after which Postfix must start.

    server: the mail server.
    address: its floating address.
    filesystems: the disks that move with the mail server and the address.
    """

    server: Resource
    address: Resource
    filesystems: list[Resource]


def place(cib: Cib) -> PostfixPlace | None:
    """Return where Postfix belongs in a cluster that does not run it yet.

    Return None if the mail server includes its own Postfix, if several mail servers can run on
    different nodes, or if no disk or no address moves with the mail server.
    """
    resources = all_resources(cib)
    servers = [resource for resource in resources if resource.identifier in in_cluster(cib)
               and in_cluster(cib)[resource.identifier].has_mailboxes]
    if not servers or any(POSTFIX.runs_with_any_agent(resource) for resource in resources):
        return None
    colocated = on_same_node(cib, servers[0].identifier)
    product = of_resource(servers[0])
    if not {server.identifier for server in servers} <= colocated \
            or product is None or POSTFIX.name in product.contains:
        return None
    disks = {disk.identifier for disk in node.local_disks(cib)}
    colocated_resources = [resource for resource in resources if resource.identifier in colocated]
    addresses = _prefer_same_group(servers[0], list(filter(is_address, colocated_resources)))
    filesystems = _prefer_same_group(servers[0], [resource for resource in colocated_resources
                                                  if resource.identifier in disks])
    if not addresses or not filesystems:
        return None
    return PostfixPlace(servers[0], addresses[0], filesystems)


def _prefer_same_group(server: Resource, candidates: list[Resource]) -> list[Resource]:
    """Return the candidates that are in the mail server's group, or all of them if none is.

    This avoids choosing the disk or address of a database that is colocated with the mail server.
    """
    return [resource
            for resource in candidates if resource.containers == server.containers] or candidates


def unmanaged_units(companions: Mapping[str, CompanionFacts]) -> list[str]:
    """Return the units of a Postfix that accepts mail from outside and is not in the cluster."""
    units = [name for name in companions if POSTFIX.runs_unit(name)]
    return units if any(companions[name].takes_letters for name in units) else []


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a finding if Postfix stays on its node, and the other services that a node lacks."""
    by_node = {name: facts.neighbours for name, facts in situation.facts.items()
               if facts.neighbours is not None}
    one_node: set[str] = set()
    for facts in situation.facts.values():
        one_node.update(facts.one_node)
    for finding in find_outside(situation.cib, by_node, one_node, situation.active_nodes):
        one_node.update(unmanaged_units(by_node[finding.node]))
        yield finding
    remedy = BY_SETUP if _is_set_up(situation.cib) else BY_HAND
    yield from find_missing(by_node, one_node, situation.active_nodes, remedy)


def _is_set_up(cib: Cib) -> bool:
    """Return True if the cluster has the resources that `mailha setup` builds on."""
    names = {resource.identifier for resource in all_resources(cib)}
    return any({f"{product.agent.name}_ip", f"{product.agent.name}_config"} <= names
               for product in MAIL_SERVERS)


def find_outside(cib: Cib, companions: Mapping[str, Mapping[str, CompanionFacts]],
                 one_node: Collection[str], active_nodes: Collection[str]) -> Iterator[Finding]:
    """Yield a finding if Postfix stays on its node in a failover.

    A Postfix instance that only sends the node's local mail is ignored.

    companions: the companion services, by node.
    one_node: the units that are meant to stay on one node.
    active_nodes: the nodes that are running a mail server.
    """
    remedy = "add an ocf:mailha:postfix resource; see 'man ocf_mailha_postfix'"
    if len(cib.members()) == 2:
        remedy = f"{BY_SETUP}, or {remedy}"
    for active in active_nodes:
        units = unmanaged_units(companions.get(active, {}))
        if not units or not set(units).isdisjoint(one_node) or place(cib) is None:
            continue
        others = [unmanaged_units(services)
                  for node, services in companions.items() if node != active]
        if all(others):
            yield Finding(catalog.POSTFIX_QUEUE_STAYS, NOTE,
                          f"Postfix on {active} does not move with the mail",
                          "Messages that it has accepted but not yet delivered stay on a dead node "
                          "until the node is repaired.",
                          "nothing if each node is meant to have its own Postfix, as in Kopano's "
                          f"example; otherwise {remedy}", active)
        else:
            yield Finding(catalog.POSTFIX_MISSING, WARNING,
                          f"Postfix on {active} does not move with the mail",
                          "After a failover, no mail arrives.", remedy, active)
