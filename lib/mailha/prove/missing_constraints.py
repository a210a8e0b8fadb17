# SPDX-License-Identifier: GPL-2.0-or-later
"""Find resources that depend on each other but lack a colocation or an order constraint."""

from __future__ import annotations

from itertools import combinations
from typing import Iterator
from xml.etree.ElementTree import Element

from mailha.cluster import constraints
from mailha.cluster.cib import Cib, all_resources, score
from mailha.common.errors import join_names
from mailha.prove import agent_traits
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.reasons import PROMOTED_PREFIX
from mailha.prove.verdict import APART, HINT, SERVICE, UNORDERED, Hazard


def check(configuration: ProvedConfiguration) -> Iterator[Hazard]:
    """Yield the missing constraints, even if the resources happen to run together now."""
    colocated = _colocated_names(configuration.model)
    promotion_hazards = list(_find_apart_from_promoted(configuration, colocated))
    yield from promotion_hazards
    yield from _find_apart_from_address(configuration, colocated,
                                        {name for hazard in promotion_hazards
                                         for name in hazard.about})
    yield from _find_apart_from_disk(configuration, colocated)
    yield from _find_started_before_disk(configuration, colocated)


def _find_apart_from_promoted(configuration: ProvedConfiguration, colocated: dict[str, set[str]]
                              ) -> Iterator[Hazard]:
    """Find resources that wait for a promotion, but may start next to an unpromoted instance."""
    for order in configuration.model.elements("rsc_order"):
        first, then = order.get("first", ""), order.get("then", "")
        if order.get("first-action") == "promote" and first in colocated and then in colocated \
                and then not in colocated[first] and not _is_cloned(configuration, then):
            yield Hazard(SERVICE, APART, f"{then} waits until {first} is promoted, and may then "
                         f"start on another node: no colocation keeps it with the promoted {first}",
                         f"a colocation of {then} with the promoted {first}",
                         about=frozenset((then,)))


def _find_apart_from_address(configuration: ProvedConfiguration, colocated: dict[str, set[str]],
                             reported: set[str]) -> Iterator[Hazard]:
    """Find servers that are colocated with no address, while some address has no server.

    reported: the addresses that already have a finding.
    """
    candidates = [resource for resource in configuration.resources.values()
                  if resource.single and not resource.internal and not resource.stopped]
    addresses = {resource.name for resource in candidates
                 if agent_traits.matches(resource.kind, agent_traits.ADDRESSES)}
    kinds = (*agent_traits.STORES, *agent_traits.FRONT_ENDS, *agent_traits.FILE_SERVERS)
    servers = {resource.name
               for resource in candidates if agent_traits.matches(resource.kind, kinds)
               and not agent_traits.matches(resource.kind, agent_traits.VIRTUAL_MACHINES)}
    unused_addresses = sorted(name for name in addresses - reported
                              if colocated[name] & configuration.resources.keys() <= addresses)
    without_address = sorted(name for name in servers if not colocated[name] & addresses)
    if unused_addresses and without_address:
        labels = [PROMOTED_PREFIX + resource.top if resource.promoted_max else resource.name
                  for resource in map(configuration.resource, without_address)]
        yield Hazard(SERVICE, APART,
                     f"{join_names(unused_addresses)} may run on a different node from "
                     f"{join_names(labels)}: no constraint keeps them together",
                     f"a colocation of {unused_addresses[0]} with {labels[0]}",
                     f"users reach {without_address[0]} through {unused_addresses[0]}",
                     frozenset(unused_addresses))


def _find_apart_from_disk(configuration: ProvedConfiguration, colocated: dict[str, set[str]]
                          ) -> Iterator[Hazard]:
    """Find services that hold data but are not colocated with any of the cluster's disks.

    Virtual machines are skipped, because their disks are rarely resources.
    """
    candidates = [resource for resource in configuration.resources.values()
                  if not resource.cloned and not resource.internal and not resource.stopped
                  and resource.holds_data]
    disks = {resource.name for resource in candidates
             if agent_traits.matches(resource.kind, agent_traits.DISKS)}
    data_services = {resource.name for resource in candidates
                     if not agent_traits.matches(resource.kind,
                                                 agent_traits.VIRTUAL_MACHINES)} - disks
    unused_mounts = sorted(name
                           for name in disks if configuration.resources[name].kind == "Filesystem"
                           and not colocated[name] & data_services)
    drbd_resources = {resource.name for resource in configuration.resources.values()
                      if resource.kind == "drbd"}
    without_disk = sorted(name for name in data_services
                          if not colocated[name] & (disks | drbd_resources))
    if unused_mounts and without_disk:
        yield Hazard(SERVICE, APART, f"{join_names(without_disk)} may run on a different node from "
                     f"{join_names(unused_mounts)}: no constraint keeps them together",
                     "a group with the disk first, then the resources that use it",
                     f"{without_disk[0]} has its data on {unused_mounts[0]}",
                     frozenset(without_disk))
        return
    alone = [name for name in without_disk if len(colocated[name]) == 1]
    if alone and disks:
        yield Hazard(HINT, APART, f"{join_names(alone)} may run on a different node from the disks "
                     "and the addresses: there is no colocation with any other resource",
                     "a colocation with the resources that it needs", about=frozenset(alone))


def _find_started_before_disk(configuration: ProvedConfiguration,
                              colocated: dict[str, set[str]]) -> Iterator[Hazard]:
    """Find databases and mail servers that may start before their disk is mounted."""
    orders = [set(constraint.attrib.values()) | {str(reference.get("id"))
                                                 for reference in constraint.iter("resource_ref")}
              for constraint in configuration.model.elements("rsc_order")]
    for resource in configuration.resources.values():
        mounts = [mount for mount in configuration.resources.values()
                  if mount.kind == "Filesystem" and mount.name in colocated.get(resource.name, ())]
        if not mounts or resource.stopped \
                or not agent_traits.matches(resource.kind, agent_traits.STORES) \
                or agent_traits.matches(resource.kind, agent_traits.VIRTUAL_MACHINES):
            continue
        mounts_in_group = [mount.name
                           for mount in mounts if mount.top == resource.top != resource.name]
        if mounts_in_group and resource.name not in constraints.started_after(
                configuration.model, mounts_in_group[0]):
            yield Hazard(SERVICE, UNORDERED,
                         f"{resource.name} starts before {mounts_in_group[0]} is mounted: "
                         f"it comes first in the group {resource.top}",
                         f"put {mounts_in_group[0]} before {resource.name} in the group",
                         f"{resource.name} has its data on it", frozenset((resource.name,)))
        elif not any(resource.name in constraints.started_after(configuration.model, mount.name)
                     or any({resource.name, resource.top} & order
                            and {mount.name, mount.top} & order
                            for order in orders) for mount in mounts):
            yield Hazard(SERVICE, UNORDERED, f"{resource.name} may start before "
                         f"{join_names([mount.name for mount in mounts])} is mounted: no "
                         "constraint sets the order",
                         f"an order constraint: {mounts[0].name}, then {resource.name}",
                         f"{resource.name} has its data on it", frozenset((resource.name,)))


def _is_cloned(configuration: ProvedConfiguration, name: str) -> bool:
    """Return True if a name refers to a clone or to a member of a clone."""
    return any(resource.cloned for resource in configuration.resources.values()
               if name in (resource.name, resource.top))


def _colocated_names(model: Cib) -> dict[str, set[str]]:
    """Map each resource, group and clone to all names that it is colocated with, even indirectly.

    Any positive score counts. A colocation with a promotable clone counts only if it refers to the
    promoted instance.
    """
    primaries = {name for resource in all_resources(model) if resource.promoted_max == 1
                 for name in resource.containers}
    sets: list[set[str]] = [{resource.identifier, *resource.containers}
                            for resource in all_resources(model)]
    for constraint in model.elements("rsc_colocation"):
        role = constraint.get("with-rsc-role", "").lower()
        if score(constraint.get("score", "INFINITY")) > 0 and (
                constraint.get("with-rsc") not in primaries or role in ("master", "promoted")):
            sets.append(_names_in(constraint))
    sets += _colocated_by_rules(model)
    merged = True
    while merged:
        merged = False
        for first, second in combinations(sets, 2):
            if first & second:
                first |= second
                sets.remove(second)
                merged = True
                break
    return {name: group for group in sets for name in group}


def _colocated_by_rules(model: Cib) -> Iterator[set[str]]:
    """Yield the sets of resources that a location rule keeps together.

    A rule that tests a clone's promotion score acts like a colocation with the promoted instance.
    """
    clones = {f"master-{resource.identifier}": {resource.identifier, *resource.containers}
              for resource in all_resources(model) if resource.promoted_max}
    for constraint in model.elements("rsc_location"):
        for rule in constraint.iter("rule"):
            for expression in rule.iter("expression"):
                clone = clones.get(expression.get("attribute", ""))
                if clone and score(rule.get("score", "0")) > 0:
                    yield clone | _names_in(constraint)


def _names_in(constraint: Element) -> set[str]:
    """Return the resources, groups and clones that a constraint names."""
    return {constraint.get("rsc", ""), constraint.get("with-rsc", ""),
            *(reference.get("id", "") for reference in constraint.iter("resource_ref"))} - {""}
