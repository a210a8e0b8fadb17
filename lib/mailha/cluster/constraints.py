# SPDX-License-Identifier: GPL-2.0-or-later
"""Find which resources start after others, and which must run on the same node.

Both relationships are derived from groups and mandatory constraints.
"""

from __future__ import annotations

from typing import Iterable, Sequence
from xml.etree.ElementTree import Element

from mailha.cluster.cib import INFINITY, Cib, all_resources, boolean, score

Pair = tuple[frozenset[str], frozenset[str]]
"""Two sets of resources. The second set depends on the first."""


def started_after(cib: Cib, name: str) -> set[str]:
    """Return the resource and all resources that start after it."""
    return closure({name}, orders(cib))


def needed_by(cib: Cib, names: Iterable[str]) -> set[str]:
    """Return the resources and all resources without which they cannot start."""
    return closure(names, reverse([*orders(cib), *colocations(cib)]))


def on_same_node(cib: Cib, name: str) -> set[str]:
    """Return the resource and all resources that always run on the same node."""
    pairs = colocations(cib)
    return closure({name}, [*pairs, *reverse(pairs)])


def orders(cib: Cib) -> list[Pair]:
    """Return pairs of resource sets in which the second set starts after the first."""
    members = _primitives_by_id(cib)
    pairs = _group_pairs(cib, members)
    for order in cib.section("constraints"):
        if order.tag != "rsc_order" or order.get("kind", "Mandatory") != "Mandatory" \
                or order.get("score") == "0" or order.get("first-action") in ("stop", "demote"):
            continue
        chain = []
        for resource_set in cib.children(order, "resource_set"):
            names = _primitives_of_set(resource_set, members)
            chain += names if _is_sequential(resource_set) else [frozenset().union(*names)]
        pairs += _consecutive_pairs(chain or [members.get(order.get("first", ""), frozenset()),
                                              members.get(order.get("then", ""), frozenset())])
    return pairs


def colocations(cib: Cib) -> list[Pair]:
    """Return pairs of resource sets in which the second set runs only where the first runs."""
    members = _primitives_by_id(cib)
    pairs = _group_pairs(cib, members)
    for constraint in cib.section("constraints"):
        if constraint.tag != "rsc_colocation" \
                or score(constraint.get("score", "INFINITY")) != INFINITY:
            continue
        pairs.append((members.get(constraint.get("with-rsc", ""), frozenset()),
                      members.get(constraint.get("rsc", ""), frozenset())))
        sets = cib.children(constraint, "resource_set")
        for resource_set in sets:
            pairs += _consecutive_pairs(_primitives_of_set(resource_set, members)) \
                if _is_sequential(resource_set) else []
        # Each set runs where the next set runs.
        pairs += _consecutive_pairs([frozenset().union(*_primitives_of_set(resource_set, members))
                                     for resource_set in reversed(sets)])
    return pairs


def reverse(pairs: Iterable[Pair]) -> list[Pair]:
    """Return the pairs with their two elements swapped."""
    return [(then, first) for first, then in pairs]


def closure(start: Iterable[str], pairs: Sequence[Pair]) -> set[str]:
    """Return the resources in `start` and all that depend on them, directly or indirectly."""
    names = set(start)
    while True:
        dependents = {name for first, then in pairs if first & names for name in then}
        if dependents <= names:
            return names
        names |= dependents


def _primitives_by_id(cib: Cib) -> dict[str, frozenset[str]]:
    """Map each id to its primitives: the resource itself, or the members of a group or clone."""
    members: dict[str, set[str]] = {}
    for resource in all_resources(cib):
        for name in (resource.identifier, *resource.containers):
            members.setdefault(name, set()).add(resource.identifier)
    return {name: frozenset(resources) for name, resources in members.items()}


def _group_pairs(cib: Cib, members: dict[str, frozenset[str]]) -> list[Pair]:
    """Return the pairs of consecutive members of each group."""
    return [pair for group in cib.elements("group") for pair in _consecutive_pairs(
        [members.get(child.get("id", ""), frozenset()) for child in group
         if child.tag == "primitive"])]


def _primitives_of_set(resource_set: Element,
                       members: dict[str, frozenset[str]]) -> list[frozenset[str]]:
    """Return the primitives for each entry of a resource set."""
    return [members.get(reference.get("id", ""), frozenset())
            for reference in resource_set.iter("resource_ref")]


def _is_sequential(resource_set: Element) -> bool:
    return boolean(resource_set.get("sequential", "true")) is True


def _consecutive_pairs(steps: Sequence[frozenset[str]]) -> list[Pair]:
    return list(zip(steps, steps[1:]))


def ban(name: str, resources: Iterable[str], condition: str) -> str:
    """Return the constraint that bans resources where and while a rule's expression is true."""
    references = "".join(f'<resource_ref id="{resource}"/>' for resource in resources)
    return (f'<rsc_location id="{name}"><resource_set id="{name}-services">{references}'
            f'</resource_set><rule id="{name}-rule" score="-INFINITY">{condition}</rule>'
            "</rsc_location>")
