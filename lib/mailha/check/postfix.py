# SPDX-License-Identifier: GPL-2.0-or-later
"""Does Postfix move with the mail? In a cluster of an earlier release, or made by hand, it may not.

Then messages that it has accepted wait on a dead node, or no message arrives after a failover.
"""

from __future__ import annotations

from typing import Collection, Iterator, Mapping, NamedTuple

from mailha.check import node
from mailha.check.companions import BY_SETUP, Neighbour
from mailha.check.finding import NOTE, WARNING, Finding
from mailha.cluster.cib import Cib, Resource, every
from mailha.cluster.constraints import on_same_node
from mailha.products.catalog import in_cluster, of_resource
from mailha.products.postfix.product import PRODUCT as POSTFIX

ADDRESS = "ocf:heartbeat:IPaddr2"


class PostfixPlace(NamedTuple):
    """Where Postfix belongs in a cluster: what it starts after.

    server: the mail server. address: that of the mail. filesystems: the disks that move with both.
    """

    server: Resource
    address: Resource
    filesystems: list[Resource]


def place(cib: Cib) -> PostfixPlace | None:
    """Return where Postfix belongs in a cluster that does not run it.

    That is None where the mail server brings a Postfix of its own, where several mail servers can
    be on different nodes, and where no disk or address moves with it.
    """
    resources = every(cib)
    servers = [each for each in resources if each.identifier in in_cluster(cib)
               and in_cluster(cib)[each.identifier].has_mailboxes]
    if not servers or any(POSTFIX.runs_with_any_agent(each) for each in resources):
        return None
    near = on_same_node(cib, servers[0].identifier)
    product = of_resource(servers[0])
    if not {each.identifier for each in servers} <= near \
            or product is None or POSTFIX.name in product.contains:
        return None
    disks = {each.identifier for each in node.local_disks(cib)}
    addresses = _nearest(servers[0], [each for each in resources if each.identifier in near
                                      and each.agent == ADDRESS])
    filesystems = _nearest(servers[0], [each for each in resources if each.identifier in near
                                        and each.identifier in disks])
    if not addresses or not filesystems:
        return None
    return PostfixPlace(servers[0], addresses[0], filesystems)


def _nearest(server: Resource, found: list[Resource]) -> list[Resource]:
    """Return those in the group of the mail server, or all if none is there.

    A database with a disk and an address of its own may have to be on the same node.
    """
    return [each for each in found if each.containers == server.containers] or found


def outside(neighbours: Mapping[str, Neighbour]) -> list[str]:
    """Return the units of a Postfix that takes letters from outside, and is not in the cluster."""
    units = [name for name in neighbours if POSTFIX.runs_unit(name)]
    return units if any(neighbours[name].takes_letters for name in units) else []


def examine(cib: Cib, neighbours: Mapping[str, Mapping[str, Neighbour]], known: Collection[str],
            homes: Collection[str]) -> Iterator[Finding]:
    """Yield that Postfix stays where it is when the mail moves.

    It is silent about a Postfix that only sends the node's own letters, and about one that is to
    stay: known has the names of those. neighbours: by node. homes: the nodes with mail.
    """
    remedy = BY_SETUP if len(cib.members()) == 2 else \
        "add a resource of ocf:mailha:postfix: 'man ocf_mailha_postfix'"
    for home in homes:
        units = outside(neighbours.get(home, {}))
        if not units or not set(units).isdisjoint(known) or place(cib) is None:
            continue
        others = [outside(each) for node, each in neighbours.items() if node != home]
        if all(others):
            yield Finding("postfix", NOTE, f"Postfix on {home} does not move with the mail",
                          "Letters that it has accepted and not delivered yet stay on a dead node "
                          "until that is repaired.", remedy, home)
        else:
            yield Finding("postfix", WARNING, f"Postfix on {home} does not move with the mail",
                          "After a failover no message arrives.", remedy, home)
