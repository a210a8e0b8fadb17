# SPDX-License-Identifier: GPL-2.0-or-later
"""Resources that need each other, and that no constraint keeps on one node."""

from __future__ import annotations

from itertools import combinations
from typing import Iterator
from xml.etree.ElementTree import Element

from mailha.cluster import constraints
from mailha.cluster.cib import Cib, every, score
from mailha.common.errors import listed
from mailha.prove import agent_traits
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.reasons import PROMOTED_ONE
from mailha.prove.verdict import APART, HINT, SERVICE, UNORDERED, Hazard


def check(configuration: ProvedConfiguration) -> Iterator[Hazard]:
    """Return what may stand apart, also where it happens to be together while all is well."""
    tied = _ties(configuration.model)
    waiting = list(_without_primary(configuration, tied))
    yield from waiting
    yield from _without_address(configuration, tied, {name for each in waiting
                                                      for name in each.about})
    yield from _without_disk(configuration, tied)
    yield from _before_disk(configuration, tied)


def _without_primary(configuration: ProvedConfiguration, tied: dict[str, set[str]]
                     ) -> Iterator[Hazard]:
    """Find what waits until something is promoted, and may then start beside a standby."""
    for order in configuration.model.elements("rsc_order"):
        first, then = order.get("first", ""), order.get("then", "")
        if order.get("first-action") == "promote" and first in tied and then in tied \
                and then not in tied[first] and not _is_cloned(configuration, then):
            yield Hazard(SERVICE, APART, f"{then} waits until {first} is promoted, and may then "
                         f"start on another node: no colocation keeps it with the promoted {first}",
                         f"a colocation of {then} with the promoted {first}",
                         about=frozenset((then,)))


def _without_address(configuration: ProvedConfiguration, tied: dict[str, set[str]],
                     told: set[str]) -> Iterator[Hazard]:
    """Find servers without an address, where there is an address that nothing uses.

    told: addresses of which it was said already.
    """
    single = [each for each in configuration.resources.values()
              if each.single and not each.internal and not each.stopped]
    addresses = {each.name for each in single
                 if agent_traits.matches(each.kind, agent_traits.ADDRESSES)}
    kinds = (*agent_traits.STORES, *agent_traits.FRONT_ENDS, *agent_traits.FILE_SERVERS)
    servers = {each.name for each in single if agent_traits.matches(each.kind, kinds)
               and not agent_traits.matches(each.kind, agent_traits.MACHINES)}
    unused = sorted(name for name in addresses - told
                    if tied[name] & configuration.resources.keys() <= addresses)
    lacking = sorted(name for name in servers if not tied[name] & addresses)
    if unused and lacking:
        called = [PROMOTED_ONE + each.top if each.promoted_max else each.name
                  for each in map(configuration.resource, lacking)]
        yield Hazard(SERVICE, APART, f"{listed(unused)} may run on another node than "
                     f"{listed(called)}: no constraint keeps them together",
                     f"a colocation of {unused[0]} with {called[0]}",
                     f"users reach {lacking[0]} by {unused[0]}", frozenset(unused))


def _without_disk(configuration: ProvedConfiguration, tied: dict[str, set[str]]
                  ) -> Iterator[Hazard]:
    """Find services that have data and no disk, beside a disk that nothing uses or that others do.

    Silent about virtual machines, whose disks are seldom resources.
    """
    single = [each for each in configuration.resources.values()
              if not each.cloned and not each.internal and not each.stopped and each.holds_data]
    disks = {each.name for each in single if agent_traits.matches(each.kind, agent_traits.DISKS)}
    users = {each.name for each in single
             if not agent_traits.matches(each.kind, agent_traits.MACHINES)} - disks
    unused = sorted(name for name in disks if configuration.resources[name].kind == "Filesystem"
                    and not tied[name] & users)
    mirrors = {each.name for each in configuration.resources.values() if each.kind == "drbd"}
    lacking = sorted(name for name in users if not tied[name] & (disks | mirrors))
    if unused and lacking:
        yield Hazard(SERVICE, APART, f"{listed(lacking)} may run on another node than "
                     f"{listed(unused)}: no constraint keeps them together",
                     "a group of the disk and what uses it, in this order",
                     f"{lacking[0]} has its data on {unused[0]}", frozenset(lacking))
        return
    alone = [name for name in lacking if len(tied[name]) == 1]
    if alone and disks:
        yield Hazard(HINT, APART, f"{listed(alone)} may run on another node than each disk and "
                     "each address: no constraint keeps anything near",
                     "a colocation with what it needs", about=frozenset(alone))


def _before_disk(configuration: ProvedConfiguration, tied: dict[str, set[str]]
                 ) -> Iterator[Hazard]:
    """Find databases and mail servers that may start before the disk beside them is mounted."""
    orders = [set(each.attrib.values()) | {str(one.get("id")) for one in each.iter("resource_ref")}
              for each in configuration.model.elements("rsc_order")]
    for each in configuration.resources.values():
        mounts = [other for other in configuration.resources.values()
                  if other.kind == "Filesystem" and other.name in tied.get(each.name, ())]
        if not mounts or each.stopped or not agent_traits.matches(each.kind, agent_traits.STORES) \
                or agent_traits.matches(each.kind, agent_traits.MACHINES):
            continue
        inside = [mount.name for mount in mounts if mount.top == each.top != each.name]
        if inside and each.name not in constraints.started_after(configuration.model, inside[0]):
            yield Hazard(SERVICE, UNORDERED, f"{each.name} starts before {inside[0]} is mounted: "
                         f"it comes first in the group {each.top}",
                         f"put {inside[0]} before {each.name} in the group",
                         f"{each.name} has its data on it", frozenset((each.name,)))
        elif not any(each.name in constraints.started_after(configuration.model, mount.name)
                     or any({each.name, each.top} & order and {mount.name, mount.top} & order
                            for order in orders) for mount in mounts):
            yield Hazard(SERVICE, UNORDERED, f"{each.name} may start before "
                         f"{listed([mount.name for mount in mounts])} is mounted: no constraint "
                         "sets the order", f"an order: {mounts[0].name}, then {each.name}",
                         f"{each.name} has its data on it", frozenset((each.name,)))


def _is_cloned(configuration: ProvedConfiguration, name: str) -> bool:
    """Tell whether a name means a clone, or something in one."""
    return any(each.cloned for each in configuration.resources.values()
               if name in (each.name, each.top))


def _ties(model: Cib) -> dict[str, set[str]]:
    """Return for each resource, group and clone what a colocation keeps near it, even loosely.

    To be with any instance of something is not to be with the promoted one.
    """
    primaries = {name for each in every(model) if each.promoted_max == 1
                 for name in each.containers}
    near: list[set[str]] = [{each.identifier, *each.containers} for each in every(model)]
    for constraint in model.elements("rsc_colocation"):
        role = constraint.get("with-rsc-role", "").lower()
        if score(constraint.get("score", "INFINITY")) > 0 and (
                constraint.get("with-rsc") not in primaries or role in ("master", "promoted")):
            near.append(_named(constraint))
    near += _led_by_scores(model)
    merged = True
    while merged:
        merged = False
        for one, other in combinations(near, 2):
            if one & other:
                one |= other
                near.remove(other)
                merged = True
                break
    return {name: group for group in near for name in group}


def _led_by_scores(model: Cib) -> Iterator[set[str]]:
    """Yield what a rule leads to the promoted instance, by the score that this one has there."""
    clones = {f"master-{each.identifier}": {each.identifier, *each.containers}
              for each in every(model) if each.promoted_max}
    for constraint in model.elements("rsc_location"):
        for rule in constraint.iter("rule"):
            for expression in rule.iter("expression"):
                clone = clones.get(expression.get("attribute", ""))
                if clone and score(rule.get("score", "0")) > 0:
                    yield clone | _named(constraint)


def _named(constraint: Element) -> set[str]:
    """Return the resources, groups and clones that a constraint names."""
    return {constraint.get("rsc", ""), constraint.get("with-rsc", ""),
            *(each.get("id", "") for each in constraint.iter("resource_ref"))} - {""}
