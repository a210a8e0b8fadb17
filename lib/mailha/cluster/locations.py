# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the nodes on which location constraints forbid a resource to run."""

from __future__ import annotations

from typing import Mapping
from xml.etree.ElementTree import Element

from mailha.cluster.cib import INFINITY, Cib, all_resources, boolean, property_values, score

MEMBER = "cluster"
"""The #kind attribute of a full member."""

_EXPECTS_EQUAL = {"eq": True, "ne": False}


def bans(
    cib: Cib, kinds: Mapping[str, str], tops: Mapping[str, str] | None = None
) -> dict[tuple[str, str], str]:
    """Map each banned (resource, node) pair to the id of the constraint that bans it.

    A rule is considered only if it tests nothing but the node's name or kind. In an opt-in cluster
    (symmetric-cluster=false), a missing constraint is also a ban; the resource's id is then
    returned in place of a constraint id.

    kinds: the #kind attribute of each node.
    tops: the outermost group or clone of each resource, if Pacemaker has more than the CIB shows.
    """
    banned: dict[tuple[str, str], str] = {}
    enabled: set[tuple[str, str]] = set()
    for constraint in cib.elements("rsc_location"):
        names = [str(constraint.get("rsc"))]
        names += [str(reference.get("id")) for reference in constraint.iter("resource_ref")]
        for node, kind in kinds.items():
            scores = _scores(constraint, node, kind)
            places = [(name, node) for name in names]
            if -INFINITY in scores:
                banned.update(dict.fromkeys(places, str(constraint.get("id"))))
            elif scores:
                enabled.update(places)
    if all(value is None or boolean(value) for value in property_values(cib, "symmetric-cluster")):
        return banned
    for node in kinds:
        for name, top in (outermost(cib) if tops is None else tops).items():
            if enabled.isdisjoint([(name, node), (top, node)]):
                banned[name, node] = name
    return banned


def outermost(cib: Cib) -> dict[str, str]:
    """Return the outermost group or clone of each resource, or its own name."""
    return {
        resource.identifier: next(iter(resource.containers), resource.identifier)
        for resource in all_resources(cib)
    }


def _scores(constraint: Element, node: str, kind: str) -> list[int]:
    """Return the scores that a constraint gives to a node."""
    texts = [
        rule.get("score", "0")
        for rule in constraint.findall("rule")
        if _matches_node(rule, node, kind)
    ]
    if constraint.get("node", "").lower() == node.lower():
        texts.append(constraint.get("score", "0"))
    return [score(text) for text in texts]


def _matches_node(rule: Element, node: str, kind: str) -> bool:
    """Return True if a rule tests only the node's name or kind, and matches this node."""
    attributes = {"#uname": node, "#kind": kind}
    results = []
    for expression in rule:
        actual = attributes.get(expression.get("attribute", ""))
        operation = expression.get("operation", "")
        if actual is None or operation not in _EXPECTS_EQUAL:
            return False
        results.append((expression.get("value") == actual) == _EXPECTS_EQUAL[operation])
    return bool(results) and (any if rule.get("boolean-op") == "or" else all)(results)
