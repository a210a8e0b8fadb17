# SPDX-License-Identifier: GPL-2.0-or-later
"""The status section of a CIB: the state of each node and the results of its operations.

The functions take the node_state element of a node, or one of its children.
"""

from __future__ import annotations

from typing import Iterable, Iterator, NamedTuple
from xml.etree.ElementTree import Element

from mailha.cluster.cib import INFINITY, score
from mailha.cluster.pacemaker import DEGRADED

ONLINE, JOINING, LOST, UNRESPONSIVE, LEFT = "online", "coming", "lost", "deaf", "left"
"""The states of a node.

LOST: it left without notice and must be fenced.
UNRESPONSIVE: its Corosync answers, but its Pacemaker does not.
LEFT: it was shut down or fenced.
"""

FAILURE_ATTRIBUTE_PREFIXES = ("fail-count-", "last-failure-")
"""The prefixes of the node attributes that record failures."""

TRANSIENT_ATTRIBUTES_XPATH = "transient_attributes/instance_attributes"
"""The XPath of a node's transient attributes."""

_AS_ONLINE = {"in_ccm": "true", "crmd": "online", "join": "member", "expected": "member"}

_PENDING, _DONE, _NOT_SUPPORTED = "-1", "0", "7"
"""Values of op-status."""


class FailedRun(NamedTuple):
    """A failed resource operation.

    when: seconds since 1970, according to the clock of the node that ran it.
    """

    operation: str
    code: str
    timed_out: bool
    reason: str
    when: int


def normalize_membership(state: Element) -> None:
    """Rewrite in_ccm and crmd with the values that every Pacemaker version understands.

    Since Pacemaker 2.1.7, these two attributes contain the time at which the node joined.
    """
    for name, yes, no in (("in_ccm", "true", "false"), ("crmd", "online", "offline")):
        state.set(name, no if state.get(name, no) in ("0", no) else yes)


def membership(state: Element | None) -> str:
    """Return the state of a node: ONLINE, JOINING, LOST, UNRESPONSIVE or LEFT."""
    expected = state is not None and state.get("expected") == "member"
    if state is None or state.get("in_ccm") != "true":
        return LOST if expected else LEFT
    if state.get("crmd") == "online":
        return ONLINE if state.get("join") == "member" else JOINING
    return UNRESPONSIVE if expected else JOINING


def mark_online(state: Element) -> None:
    """Mark a lost node as online again. Its resource history is kept."""
    state.attrib.update(_AS_ONLINE)


def attributes(state: Element) -> dict[str, str]:
    """Return the transient attributes of a node."""
    return {pair.get("name", ""): pair.get("value", "")
            for pair in state.iterfind(f"{TRANSIENT_ATTRIBUTES_XPATH}/nvpair")}


def fail_counts(state: Element) -> dict[str, tuple[int, int]]:
    """Return the fail count and the time of the last failure for each resource on a node."""
    counts: dict[str, tuple[int, int]] = {}
    values = attributes(state)
    for name, value in values.items():
        if name.startswith(FAILURE_ATTRIBUTE_PREFIXES[0]):
            operation = name[len(FAILURE_ATTRIBUTE_PREFIXES[0]):]
            resource = operation.partition("#")[0]
            count, last = counts.get(resource, (0, 0))
            counts[resource] = (min(INFINITY, count + score(value)),
                                max(last, int(values.get(FAILURE_ATTRIBUTE_PREFIXES[1]
                                                         + operation, "0"))))
    return counts


def histories(state: Element) -> Iterator[Element]:
    """Yield the history of each resource on a node."""
    return state.iterfind("lrm/lrm_resources/lrm_resource")


def number(element: Element, name: str) -> int:
    """Return an integer attribute of an element; 0 if it is missing."""
    text = element.get(name, "")
    return int(text) if text.isdigit() else 0


def has_failed(operation: Element) -> bool:
    """Return True if the result of an operation is not the one that Pacemaker expected."""
    status, code = operation.get("op-status", _PENDING), operation.get("rc-code")
    if status == _PENDING or code in DEGRADED:
        return False
    if operation.get("operation") == "monitor" and operation.get("interval") == "0" \
            and code in ("0", "7", "8"):
        return False                # a probe may find the resource running or stopped
    expected = (operation.get("transition-key") or "::0:").split(":")[2]
    return status not in (_DONE, _NOT_SUPPORTED) or code != expected


def failures(state: Element) -> dict[str, FailedRun]:
    """Return the last failure of each resource on a node."""
    by_resource = {}
    for resource in histories(state):
        last = max(filter(has_failed, resource), default=None, key=lambda operation: (
            number(operation, "last-rc-change"), number(operation, "call-id")))
        if last is not None:
            by_resource[resource.get("id", "")] = FailedRun(
                last.get("operation", ""), last.get("rc-code", ""), last.get("op-status") == "2",
                last.get("exit-reason", ""), number(last, "last-rc-change"))
    return by_resource


def remove_failures(history: Element, before: Iterable[Element] = ()) -> None:
    """Remove the failed operations from a resource's history.

    before: an earlier version of that history. If it has a successful entry with the same id as a
        failed operation, that entry is restored.
    """
    earlier = {entry.get("id"): entry for entry in before if not has_failed(entry)}
    entries = [earlier.get(entry.get("id")) if has_failed(entry) else entry for entry in history]
    history[:] = [entry for entry in entries if entry is not None]
