# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the resources that are active on several nodes, which Pacemaker records as no failure."""

from __future__ import annotations

from typing import Iterator, NamedTuple
from xml.etree.ElementTree import Element

from mailha.cluster.pacemaker import DEGRADED
from mailha.cluster.status import ONLINE, histories, membership, number
from mailha.common.errors import join_names
from mailha.why.changes import Effect
from mailha.why.inputs import SchedulerInput

ACTIVE_TWICE = "active-twice"
"""The key of the cause is (ACTIVE_TWICE, resource). The `now` of its CibChange is a Duplicate."""


class Duplicate(NamedTuple):
    """A resource that is active, or promoted, on more nodes than its configuration allows.

    nodes: a node on which only a probe has found the resource comes last.
    """

    resource: str
    nodes: list[str]
    is_promoted: bool

    @property
    def text(self) -> str:
        """The problem, as a sentence without a full stop."""
        role = "promoted" if self.is_promoted else "active"
        return f"{self.resource} was {role} on {join_names(sorted(self.nodes))} at the same time"

    def reaction(self, effects: frozenset[Effect]) -> str:
        """Return a sentence about the actions that Pacemaker planned for the resource."""
        steps = []
        for operation in ("demote", "stop", "start", "promote"):
            nodes = sorted(node for verb, name, node in effects
                           if (verb, name) == (operation, self.resource))
            if nodes:
                verb = "restart" if operation == "start" else operation
                steps.append(f"to {verb} it on {join_names(nodes)}")
        if steps:
            return f"Pacemaker decided {', and '.join(steps)}."
        return ("Pacemaker left it running: it is blocked (by multiple-active=block, or by another "
                "action) or unmanaged.")


def find(pe_input: SchedulerInput) -> dict[str, Duplicate]:
    """Return the duplicates in an input, by resource. A lost node's history proves nothing."""
    running: dict[str, dict[str, Element]] = {}
    for node, state in pe_input.states.items():
        is_remote_member = state.get("remote_node") == state.get("in_ccm") == "true"
        for history in histories(state) if membership(state) == ONLINE or is_remote_member else ():
            operation = _proof_of_running(history)
            if operation is not None:
                running.setdefault(history.get("id", "").partition(":")[0], {})[node] = operation
    duplicates = {}
    for name, operations in running.items():
        resource = pe_input.resources.get(name)
        if resource is None or resource.standard == "stonith":
            continue
        nodes = sorted(operations, key=lambda node: _is_probe(operations[node]))
        promoted = [node for node in nodes if operations[node].get("operation") == "promote"
                    or operations[node].get("rc-code") in ("8", "191")]
        if len(nodes) > 1 and not resource.is_cloned:
            duplicates[name] = Duplicate(name, nodes, False)
        elif 0 < resource.promoted_max < len(promoted):
            duplicates[name] = Duplicate(name, promoted, True)
    return duplicates


def presumed(pe_input: SchedulerInput, effects: frozenset[Effect]) -> Iterator[str]:
    """Yield a sentence for each resource that Pacemaker stops on several nodes, to be safe."""
    for name, resource in pe_input.resources.items():
        nodes = sorted(node for verb, other, node in effects if (verb, other) == ("stop", name))
        if len(nodes) > 1 and not resource.is_cloned:
            yield (f"Pacemaker treated {name} as active on {join_names(nodes)}, and decided to "
                   "stop it on each: a failed or unfinished operation may have left it running.")


def _proof_of_running(history: Element) -> Element | None:
    """Return the last operation in a history, if it shows that the resource is running."""
    if any(entry.get("op-status") == "-1" and entry.get("interval") == "0" for entry in history):
        return None     # a pending start has replaced the entry of the last stop
    last = max(history, key=lambda entry: number(entry, "call-id"), default=None)
    if last is None or last.get("rc-code") not in ("0", "8", *DEGRADED):
        return None
    is_running = last.get("operation") in ("start", "monitor", "promote", "migrate_from")
    return last if is_running else None


def _is_probe(operation: Element) -> bool:
    return (operation.get("operation"), operation.get("interval")) == ("monitor", "0")
