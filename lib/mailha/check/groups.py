# SPDX-License-Identifier: GPL-2.0-or-later
"""A database with its own disk must move with its mail server, or no node can make a backup.

The rule is silent in a cluster of more than two nodes, where the database may have its own nodes.
"""

from __future__ import annotations

from typing import Iterator

from mailha.check.cluster import Situation
from mailha.cluster import constraints, mirrors
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.cluster.disks import filesystems
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.site.backup.layout import group_members

SCORE = 5000
"""Above the stickiness of the examples' groups, and below their preference for a live network."""

WHY = "'mailha backup' and 'mailha restore' need all disks on one node."


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a finding for a disk that can stay behind, or that has done so."""
    cib, mail, status = situation.cib, situation.service, situation.status
    if mail is None or not situation.is_pair:
        return
    disks = {disk.identifier: disk for disk in filesystems(cib) if not disk.is_stopped}
    colocated = constraints.on_same_node(cib, mail.server)
    own = sorted(colocated & disks.keys())
    others = sorted((group_members(cib, mail.server) - colocated) & disks.keys())
    if not own or not others:
        return
    follower, leader = disks[others[0]], disks[own[0]]
    subject = f"'{_top(follower)}' and '{_top(leader)}'"
    nodes = {*status.places.get(others[0], ()), *status.places.get(own[0], ())}
    for command in order_commands(cib, follower, leader, mail.server):
        yield Finding(
            catalog.DISKS_APART,
            WARNING,
            f"'{leader.identifier}' is unmounted whenever '{_top(follower)}' stops",
            "'mailha restore' needs that disk while the database is stopped.",
            command,
        )
    if not _have_colocation(cib, follower, leader):
        yield Finding(
            catalog.DISKS_APART,
            WARNING,
            f"{subject} do not move together",
            f"{WHY} If they are apart now, the remedy restarts the mail server.",
            colocation_command(cib, follower, leader),
        )
    elif len(nodes) > 1 and not status.changing:
        yield Finding(
            catalog.DISKS_APART,
            WARNING,
            f"{subject} are on different nodes",
            f"{WHY} A failure or a constraint keeps them apart.",
            "after fixing the cause: crm_resource --cleanup",
        )


def order_commands(cib: Cib, follower: Resource, leader: Resource, server: str) -> Iterator[str]:
    """Yield the commands after which only the mail server waits for the database's group."""
    if _top(follower) == follower.identifier:
        return
    for order in cib.elements("rsc_order"):
        is_mandatory = order.get("kind", "Mandatory") == "Mandatory"
        names_groups = order.get("first") == _top(follower) and order.get("then") == _top(leader)
        if is_mandatory and names_groups:
            element = f'<rsc_order id="{order.get("id")}" then="{server}"/>'
            yield f"cibadmin --modify --xml-text '{element}'"


def colocation_command(cib: Cib, follower: Resource, leader: Resource) -> str:
    """Return the command that makes one disk follow another."""
    attributes = [f'id="{_top(follower)}_near_{_top(leader)}"', f'score="{SCORE}"']
    for name, disk in ("rsc", follower), ("with-rsc", leader):
        clones = [member for member in _colocated(cib, disk) if member.agent == mirrors.AGENT]
        attributes.append(f'{name}="{_top(clones[0] if clones else disk)}"')
        if clones:
            attributes.append(f'{name}-role="{mirrors.promoted_role(cib)}"')
    element = f"<rsc_colocation {' '.join(attributes)}/>"
    return f"cibadmin --create --scope constraints --xml-text '{element}'"


def _top(resource: Resource) -> str:
    return resource.containers[0] if resource.containers else resource.identifier


def _colocated(cib: Cib, resource: Resource) -> list[Resource]:
    names = constraints.on_same_node(cib, resource.identifier)
    return [member for member in all_resources(cib) if member.identifier in names]


def _have_colocation(cib: Cib, one: Resource, other: Resource) -> bool:
    """Return True if a colocation with any score names resources of both sides."""
    sides = []
    for disk in (one, other):
        members = _colocated(cib, disk)
        sides.append({*map(_top, members), *(member.identifier for member in members)})
    for constraint in cib.elements("rsc_colocation"):
        named = {constraint.get("rsc"), constraint.get("with-rsc")}
        named.update(reference.get("id") for reference in constraint.iter("resource_ref"))
        if all(named & side for side in sides):
            return True
    return False
