# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the changes between two scheduler inputs, and revert individual changes."""

from __future__ import annotations

import copy
from typing import Any, Iterable, Iterator, NamedTuple, Sequence
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.cluster.cib import boolean
from mailha.cluster.status import (FAILURE_ATTRIBUTE_PREFIXES, JOINING, LEFT, LOST, ONLINE,
                                   TRANSIENT_ATTRIBUTES_XPATH, UNRESPONSIVE, attributes, failures,
                                   histories, mark_online, membership, remove_failures)
from mailha.why.inputs import SHUTDOWN, SchedulerInput

Effect = tuple[str, str, str]
"""Operation, resource and node, as in ("stop", "mail_ip", "alice").

For fencing, the resource is "".
"""

Key = tuple[str, ...]
"""Identifies what has changed: (NODE, name), (HISTORY, node), (ATTRIBUTE, node, name),
(FAILURE, node, resource), (TICKET, name) or (CONFIGURATION, tag, id)."""

NODE, HISTORY, ATTRIBUTE, FAILURE, TICKET, CONFIGURATION = (
    "node", "history", "attribute", "failure", "ticket", "configuration")

QUORUM: Key = ("quorum",)
"""The key for the change in which the cluster lost or regained quorum."""

PROMOTION_SCORE_PREFIX = "master-"
"""The prefix of the node attributes that hold promotion scores."""

HEALTH_PREFIX = "#health"
"""The prefix of the node attributes that node-health-strategy acts on."""

_AUTOMATIC_PROPERTIES = {"last-lrm-refresh", "dc-version", "cluster-infrastructure",
                         "have-watchdog",
                         "cluster-name"}
"""The properties that Pacemaker itself writes into the configuration."""

_WRAPPERS = ("node", "cluster_property_set", "meta_attributes", "instance_attributes")
"""Container elements. Changes are reported for their content, not for the containers themselves."""

REACTION_TIME = 10
"""The time within which Pacemaker reacts to a change unless it is still busy, in seconds."""


class CibChange(NamedTuple):
    """A fact that differs from the previous input.

    was, now: the old and the new value, or None.
    places: its locations in the CIB, each given as the steps of an XPath.
    """

    key: Key
    was: Any
    now: Any
    places: Sequence[Sequence[str]] = ()


def changes(before: SchedulerInput, now: SchedulerInput,
            planned: frozenset[Effect]) -> list[CibChange]:
    """Return the unexpected changes between two inputs.

    planned: the actions that the cluster had planned, whose results are expected.
    """
    by_key: dict[Key, CibChange] = {}
    for node in {**before.states, **now.states}:
        old_state, new_state = before.states.get(node), now.states.get(node)
        for change in _node_changes(node, old_state, new_state, ("stonith", "", node) in planned):
            by_key[change.key] = change
    if before.has_quorum != now.has_quorum:
        by_key[QUORUM] = CibChange(QUORUM, before.has_quorum, now.has_quorum)
    old_tickets, new_tickets = _active_tickets(before), _active_tickets(now)
    for name in sorted(old_tickets ^ new_tickets):
        by_key[TICKET, name] = CibChange((TICKET, name), name in old_tickets, name in new_tickets,
                                         [["status", "tickets", f"ticket_state[@id='{name}']"]])
    # Ignore an older configuration change unless the cluster was still busy. It has already had its
    # effect, even if the input that shows this is missing.
    configuration_matters = planned or now.configuration_age < REACTION_TIME
    for change in _configuration_changes(
            before.configuration, now.configuration,
            ["configuration"]) if configuration_matters else ():
        # An element that disappeared in one place and appeared in another has moved.
        earlier = by_key.get(change.key, CibChange(change.key, None, None))
        by_key[change.key] = CibChange(
            change.key, change.was or earlier.was, change.now or earlier.now,
            [*earlier.places, *change.places])
    return list(by_key.values())


def _active_tickets(pe_input: SchedulerInput) -> set[str]:
    """Return the tickets of a geo cluster that let their resources run at this site."""
    return {ticket.get("id", "") for ticket in pe_input.root.iterfind("status/tickets/ticket_state")
            if boolean(ticket.get("granted", "")) and not boolean(ticket.get("standby", ""))}


def _node_changes(node: str, before: Element | None, now: Element | None, fencing_planned: bool
                  ) -> Iterator[CibChange]:
    """Yield the changes in the status of a node.

    fencing_planned: True if the cluster had planned to fence the node.
    """
    old_membership, new_membership = membership(before), membership(now)
    state = before if now is None else now
    place = ["status", f"node_state[@id='{'' if state is None else state.get('id')}']"]
    was_expected = new_membership == LEFT and (old_membership == LOST or fencing_planned)
    if old_membership != new_membership and new_membership != JOINING and not was_expected:
        yield CibChange((NODE, node), old_membership, new_membership, [place])
    if before is None or now is None or not old_membership == new_membership == ONLINE:
        return                      # any other changes merely follow from the node's absence
    old, new = attributes(before), attributes(now)
    if list(histories(before)) and not list(histories(now)) and SHUTDOWN not in old:
        yield CibChange((HISTORY, node), True, False, [place])

    def pair(name: str) -> list[str]:
        return [*place, *TRANSIENT_ATTRIBUTES_XPATH.split("/"), f"nvpair[@name='{name}']"]

    for name in {**old, **new}:
        old_value, new_value = old.get(name), new.get(name)
        is_internal = name.startswith((*FAILURE_ATTRIBUTE_PREFIXES, "#")) \
            and not name.startswith(HEALTH_PREFIX)
        if old_value != new_value and not is_internal \
                and not (name == SHUTDOWN and {old_value, new_value} <= {None, "0"}):
            yield CibChange((ATTRIBUTE, node, name), old_value, new_value, [pair(name)])
    old_failures, new_failures = failures(before), failures(now)
    for name in {**old_failures, **new_failures}:
        if old_failures.get(name) != new_failures.get(name):
            # Revert the fail count too, because it alone would ban the resource.
            counters = [pair(attribute) for attribute in {**old, **new}
                        for counter in FAILURE_ATTRIBUTE_PREFIXES
                        if attribute.partition("#")[0] == counter + name]
            yield CibChange((FAILURE, node, name), old_failures.get(name), new_failures.get(name), [
                [*place, "lrm", "lrm_resources", f"lrm_resource[@id='{name}']"], *counters])


def _configuration_changes(before: Element, now: Element,
                           place: Sequence[str]) -> Iterator[CibChange]:
    """Yield the changes below a configuration element. An added or deleted element is one change.

    place: the steps of the element's XPath.
    """
    old, new = ({(child.tag, child.get("id", "")): child for child in side}
                for side in (before, now))
    for tag, identifier in {**old, **new}:
        old_child, new_child = (side.get((tag, identifier), Element(tag)) for side in (old, new))
        inner = [*place, f"{tag}[@id='{identifier}']" if identifier else tag]
        is_reportable = identifier and tag not in _WRAPPERS \
            and not {old_child.get("name"), new_child.get("name")} & _AUTOMATIC_PROPERTIES
        if is_reportable and old_child.attrib != new_child.attrib:
            yield CibChange((CONFIGURATION, tag, identifier), dict(old_child.attrib) or None,
                            dict(new_child.attrib) or None, [inner])
        if not is_reportable or old_child.attrib and new_child.attrib:
            yield from _configuration_changes(old_child, new_child, inner)


def revert(now: SchedulerInput, before: SchedulerInput, reverted: Iterable[CibChange]) -> Element:
    """Return the CIB of an input with the given changes reverted."""
    cib = copy.deepcopy(now.root)
    for change in reverted:
        if change.key == QUORUM:
            cib.set("have-quorum", str(int(change.was)))
        for place in change.places:
            current, previous = cib.find("/".join(place)), before.root.find("/".join(place))
            if change.now in (LOST, UNRESPONSIVE) and current is not None \
                    and current.find("lrm") is not None:
                mark_online(current)
            elif change.now and current is not None and current.tag == "lrm_resource":
                remove_failures(current, [] if previous is None else list(previous))
            else:
                _restore(cib, before.root, place)
    return cib


def _restore(cib: Element, old: Element, place: Sequence[str]) -> None:
    """Restore one element from the old CIB, including its parents if they were deleted."""
    parent = cib.find("/".join(place[:-1]))
    while parent is None:
        place = place[:-1]
        parent = cib.find("/".join(place[:-1]))
    old_parent = old.find("/".join(place[:-1]))
    current, previous = parent.find(place[-1]), None if old_parent is None \
        else old_parent.find(place[-1])
    if current is not None:
        parent.remove(current)
    if old_parent is not None and previous is not None:
        parent.insert(list(old_parent).index(previous), copy.deepcopy(previous))


def assumed_healthy(now: SchedulerInput) -> SchedulerInput:
    """Return an assumed state before the first input: lost nodes online, and no failures."""
    root = copy.deepcopy(now.root)
    root.set("execution-date", str(now.when - 1))
    if any(True for state in now.states.values() for _ in histories(state)):
        root.set("have-quorum", "1")    # a cluster that has run something had quorum
    for state in root.iterfind("status/node_state"):
        if membership(state) in (LOST, UNRESPONSIVE):
            mark_online(state)
        for history in histories(state):
            remove_failures(history)
        for pairs in state.iterfind(TRANSIENT_ATTRIBUTES_XPATH):
            pairs[:] = [pair for pair in pairs
                        if not pair.get("name", "").startswith(FAILURE_ATTRIBUTE_PREFIXES)]
    return SchedulerInput(now.name, ElementTree.tostring(root))
