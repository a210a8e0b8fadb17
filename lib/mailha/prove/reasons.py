# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the constraints that keep a resource down although a node is available."""

from __future__ import annotations

from itertools import combinations
from typing import Collection, NamedTuple

from mailha.cluster.cib import INFINITY, score
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.world import PROMOTED, World


PROMOTED_PREFIX = "the promoted "
"""The prefix of a clone's name that refers to its promoted instance."""


class Conflict(NamedTuple):
    """A resource must be colocated with two others, which run on different nodes.

    text: the description of the conflict.
    first, second: the two others, as constraints name them; PROMOTED_PREFIX marks a promoted one.
    """

    text: str
    first: str
    second: str


def find_conflict(configuration: ProvedConfiguration, world: World,
                  names: Collection[str]) -> Conflict | None:
    """Return the colocation conflict that keeps one of these resources down, or None."""
    nodes_by_resource = _serving_nodes(configuration, world)
    resources = configuration.resources
    for name in sorted(names):
        needed = sorted((required for required in resources[name].colocated
                         if required in nodes_by_resource),
                        key=list(resources).index)
        for first, second in combinations(needed, 2):
            independent = first not in resources[second].colocated \
                and second not in resources[first].colocated
            if independent and not nodes_by_resource[first] & nodes_by_resource[second]:
                labels = [(PROMOTED_PREFIX if resources[required].promoted_max else "")
                          + resources[required].top for required in (first, second)]
                hosts = [" and ".join(sorted(nodes_by_resource[required]))
                         for required in (first, second)]
                return Conflict(f"{name} must run with {labels[0]}, which runs on {hosts[0]}, and "
                                f"with {labels[1]}, which runs on {hosts[1]}", *labels)
    return None


def find_rival(configuration: ProvedConfiguration, world: World, names: Collection[str]) -> str:
    """Return the rival resource that keeps all these resources down by design, or "".

    A resource is their rival if a constraint forbids them to share a node with it, and it runs on
    every node that they could use.
    """
    nodes_by_resource = _serving_nodes(configuration, world)
    failing_starts = {(configuration.resource(name).top, node) for name, node in world.no_start}
    rivals = set()
    for name in names:
        resource = configuration.resources[name]
        allowed = {node for node in world.reached() if configuration.may_run(resource, node)
                   and (resource.top, node) not in failing_starts}
        avoided = [constraint.get("with-rsc", "") for constraint in configuration.model.elements(
            "rsc_colocation") if constraint.get("rsc") in (name, resource.top)
            and score(constraint.get("score", "")) == -INFINITY]
        rivals.add(next((rival for rival in avoided if allowed <= set().union(*(
            nodes_by_resource.get(candidate.name, set())
            for candidate in configuration.resources.values()
            if rival in (candidate.name, candidate.top)))), ""))
    return rivals.pop() if len(rivals) == 1 else ""


def _serving_nodes(configuration: ProvedConfiguration, world: World) -> dict[str, set[str]]:
    """Return the nodes on which each resource is running or, if it is promotable, is promoted."""
    nodes: dict[str, set[str]] = {}
    reached = world.reached()
    for (instance, node), role in world.active.items():
        resource = configuration.resource(instance)
        if node in reached and (role == PROMOTED or not resource.promoted_max):
            nodes.setdefault(resource.name, set()).add(node)
    return nodes
