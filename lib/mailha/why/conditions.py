# SPDX-License-Identifier: GPL-2.0-or-later
"""Explain a stop that no change explains, by a condition that the input itself shows.

The previous input may be missing. Or the condition is old, and matters only now: a probe finds a
disabled resource running, for example.
"""

from __future__ import annotations

import copy
from typing import Callable, Iterator, Sequence
from xml.etree.ElementTree import Element

from mailha.cluster.status import FAILURE_ATTRIBUTE_PREFIXES, histories
from mailha.prove.scheduler import PlannedAction
from mailha.why.changes import HEALTH_PREFIX, Effect, Key
from mailha.why.inputs import SHUTDOWN, SchedulerInput

CONDITION: Key = ("condition",)
"""The key of such a cause. The `now` of its CibChange is the description, or "" if none is
found."""

MAX_TRIALS = 20
"""How many settings and constraints are tested for one input. Each takes a scheduler run."""

_LIMITS = ("target-role", "stop-all-resources", "clone-max", "clone-node-max", "promoted-max",
           "master-max", "placement-strategy")

_NODE_PHRASES = {"standby": "was on standby", SHUTDOWN: "was shutting down",
                 "terminate": "had the 'terminate' attribute"}


def describe(now: SchedulerInput, actions: Sequence[PlannedAction], stops: frozenset[Effect],
             effects_of: Callable[[Element], frozenset[Effect]]) -> str:
    """Return the condition that has caused some stops, or "".

    actions: all actions that the cluster planned for the input.
    effects_of: returns what the cluster would do with another CIB.
    """
    for action in actions:
        if action.operation == "start" and ("stop", action.resource, action.node) in stops \
                and _has_other_parameters(now, action):
            return (f"the parameters of {action.resource} had changed since its start on "
                    f"{action.node}")
    for _, name, node in sorted(stops):
        if not name and now.lacks_quorum:
            return "the cluster had no quorum"
        if not name and node not in now.states:
            return f"{node} had not joined since the cluster started (startup-fencing)"
        # Pacemaker itself defines the resources of guest nodes and bundles.
        if name and name not in (*now.resources, *now.states) and not any(
                name.startswith(f"{bundle.get('id')}-") for bundle in now.root.iter("bundle")):
            return f"{name} was running on {node}, but was no longer in the configuration"
    best, remaining = "", stops
    for element, text in [*_settings(now), *_constraints(now, stops)][:MAX_TRIALS]:
        still_planned = stops & effects_of(without(now.root, [element]))
        if len(still_planned) < len(remaining):
            best, remaining = text, still_planned
        if not remaining:
            break
    return best


def without(root: Element, elements: Sequence[Element]) -> Element:
    """Return a copy of a CIB without some of its elements."""
    result = copy.deepcopy(root)
    for original, parent in list(zip(root.iter(), result.iter())):
        parent[:] = [child for source, child in zip(original, parent) if source not in elements]
    return result


def _has_other_parameters(now: SchedulerInput, start: PlannedAction) -> bool:
    for history in histories(now.states.get(start.node, Element("node_state"))):
        if history.get("id") == start.resource:
            digests = {entry.get("op-digest") for entry in history if entry.get("interval") == "0"}
            return bool(digests - {None}) and start.digest not in digests
    return False


def _settings(now: SchedulerInput) -> Iterator[tuple[Element, str]]:
    """Yield the attributes that can stop a resource, each with its description."""
    for owner in now.root.iter():
        owner_name = owner.get("uname") or owner.get("id") or "the cluster"
        if owner.tag == "transient_attributes":
            continue        # its node_state has the name of the node
        for pair in owner.iterfind(".//nvpair" if owner.tag == "node_state" else "*/nvpair"):
            name, value = pair.get("name", ""), pair.get("value", "")
            if name in _NODE_PHRASES and value.lower() not in ("0", "off", "false", "no"):
                yield pair, f"{owner_name} {_NODE_PHRASES[name]}"
            elif name in _LIMITS and value.lower() != "started" \
                    or name.startswith((HEALTH_PREFIX, FAILURE_ATTRIBUTE_PREFIXES[0])):
                yield pair, f"{owner_name} had {name}={value}"


def _constraints(now: SchedulerInput, stops: frozenset[Effect]) -> Iterator[tuple[Element, str]]:
    """Yield the constraints on the stopped resources, each with its description."""
    names: set[str] = set()
    for _, name, _ in stops:
        if name in now.resources:
            names.update((name, *now.resources[name].containers))
    for constraint in now.cib.section("constraints"):
        if not any(names.intersection(part.attrib.values()) for part in constraint.iter()):
            continue
        if constraint.tag == "rsc_ticket":
            yield constraint, f"the ticket {constraint.get('ticket')} was revoked or on standby"
        else:
            yield constraint, f"the constraint {constraint.get('id')} required it"
