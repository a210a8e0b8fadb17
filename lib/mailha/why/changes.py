# SPDX-License-Identifier: GPL-2.0-or-later
"""What has changed between two inputs of the scheduler, and how to take one change back."""

from __future__ import annotations

import copy
from typing import Any, Iterable, Iterator, NamedTuple, Sequence
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.cluster.status import (COMING, COUNTERS, DEAF, LEFT, LOST, ONLINE, PAIRS, attributes,
                                   failures, heal, histories, membership, revive)
from mailha.why.inputs import Recorded

Effect = tuple[str, str, str]
"""Operation, resource and node, as in ("stop", "mail_ip", "alice"); no resource for a fencing."""

Key = tuple[str, ...]
"""(NODE, name), (HISTORY, node), (ATTRIBUTE, node, name), (FAILURE, node, resource) or
(CONFIGURATION, tag, id)."""

NODE, HISTORY, ATTRIBUTE, FAILURE, CONFIGURATION = (
    "node", "history", "attribute", "failure", "configuration")

QUORUM: Key = ("quorum",)
"""The key of the change that the cluster lost its quorum, or got it back."""

PROMOTION = "master-"
"""How the attributes begin in which an agent says how well a node could be promoted."""

SHUTDOWN = "shutdown"
"""The attribute of a node that was asked to leave, whose value is the second of that."""

_OWN_PROPERTIES = {"last-lrm-refresh", "dc-version", "cluster-infrastructure", "have-watchdog",
                   "cluster-name"}
"""What Pacemaker writes into its configuration by itself."""

_WRAPPERS = ("node", "cluster_property_set", "meta_attributes", "instance_attributes")
"""Elements that nobody thinks of: what is in them has changed."""

PROMPT = 10
"""Seconds within which the controller decides about a change, unless it is still busy."""


class Change(NamedTuple):
    """A fact that differs from the input before. was, now: None where there was or is none.

    places: where the CIB has it, each as the steps of an XPath.
    """

    key: Key
    was: Any
    now: Any
    places: Sequence[Sequence[str]] = ()


def changes(before: Recorded, now: Recorded, planned: frozenset[Effect]) -> list[Change]:
    """Return what has changed and was not to be expected.

    planned: what the cluster was about to do.
    """
    found: dict[Key, Change] = {}
    for node in {**before.states, **now.states}:
        was, has = before.states.get(node), now.states.get(node)
        for each in _of_node(node, was, has, ("stonith", "", node) in planned):
            found[each.key] = each
    if before.has_quorum != now.has_quorum:
        found[QUORUM] = Change(QUORUM, before.has_quorum, now.has_quorum)
    # What was configured longer ago had its effect then, be it that the input is missing.
    recent = planned or now.settled < PROMPT
    for each in _settings(before.configuration, now.configuration, ["configuration"]) \
            if recent else ():
        # What went in one place and came in another one has moved.
        other = found.get(each.key, Change(each.key, None, None))
        found[each.key] = Change(each.key, each.was or other.was, each.now or other.now,
                                 [*other.places, *each.places])
    return list(found.values())


def _of_node(node: str, before: Element | None, now: Element | None, fenced: bool
             ) -> Iterator[Change]:
    """Yield what has changed in the status of a node. fenced: whether it was to be switched off."""
    was, has = membership(before), membership(now)
    some = before if now is None else now
    place = ["status", f"node_state[@id='{'' if some is None else some.get('id')}']"]
    if was != has and has != COMING and not (has == LEFT and (was == LOST or fenced)):
        yield Change((NODE, node), was, has, [place])
    if before is None or now is None or not was == has == ONLINE:
        return                      # what is gone with a node is no cause of its own
    old, new = attributes(before), attributes(now)
    if list(histories(before)) and not list(histories(now)) and SHUTDOWN not in old:
        yield Change((HISTORY, node), True, False, [place])

    def pair(name: str) -> list[str]:
        return [*place, *PAIRS.split("/"), f"nvpair[@name='{name}']"]

    for name in {**old, **new}:
        one, other = old.get(name), new.get(name)
        if one != other and not name.startswith((*COUNTERS, "#")) \
                and not (name == SHUTDOWN and {one, other} <= {None, "0"}):
            yield Change((ATTRIBUTE, node, name), one, other, [pair(name)])
    failed, fails = failures(before), failures(now)
    for name in {**failed, **fails}:
        if failed.get(name) != fails.get(name):
            # The fail count alone would keep it away.
            counters = [pair(each) for each in {**old, **new} for counter in COUNTERS
                        if each.partition("#")[0] == counter + name]
            yield Change((FAILURE, node, name), failed.get(name), fails.get(name), [
                [*place, "lrm", "lrm_resources", f"lrm_resource[@id='{name}']"], *counters])


def _settings(before: Element, now: Element, place: Sequence[str]) -> Iterator[Change]:
    """Yield what has changed below an element of the configuration; what came or went, as a whole.

    place: the steps of its XPath.
    """
    old, new = ({(each.tag, each.get("id", "")): each for each in side} for side in (before, now))
    for tag, identifier in {**old, **new}:
        was, has = (side.get((tag, identifier), Element(tag)) for side in (old, new))
        inner = [*place, f"{tag}[@id='{identifier}']" if identifier else tag]
        is_fact = identifier and tag not in _WRAPPERS \
            and not {was.get("name"), has.get("name")} & _OWN_PROPERTIES
        if is_fact and was.attrib != has.attrib:
            yield Change((CONFIGURATION, tag, identifier), dict(was.attrib) or None,
                         dict(has.attrib) or None, [inner])
        if not is_fact or was.attrib and has.attrib:
            yield from _settings(was, has, inner)


def taken_back(now: Recorded, before: Recorded, undone: Iterable[Change]) -> Element:
    """Return the CIB of an input in which some changes have not happened."""
    cib = copy.deepcopy(now.root)
    for change in undone:
        if change.key == QUORUM:
            cib.set("have-quorum", str(int(change.was)))
        for place in change.places:
            here, there = cib.find("/".join(place)), before.root.find("/".join(place))
            if change.now in (LOST, DEAF) and here is not None and here.find("lrm") is not None:
                revive(here)
            elif change.now and here is not None and here.tag == "lrm_resource":
                heal(here, [] if there is None else list(there))
            else:
                _put_back(cib, before.root, place)
    return cib


def _put_back(cib: Element, old: Element, place: Sequence[str]) -> None:
    """Let one element be as it was, and what is around it, if that has gone."""
    parent = cib.find("/".join(place[:-1]))
    while parent is None:
        place = place[:-1]
        parent = cib.find("/".join(place[:-1]))
    had = old.find("/".join(place[:-1]))
    here, there = parent.find(place[-1]), None if had is None else had.find(place[-1])
    if here is not None:
        parent.remove(here)
    if had is not None and there is not None:
        parent.insert(list(had).index(there), copy.deepcopy(there))


def healed(now: Recorded) -> Recorded:
    """Return what may have been before the first input: all lost nodes online, nothing failed."""
    root = copy.deepcopy(now.root)
    root.set("execution-date", str(now.when - 1))
    if any(True for state in now.states.values() for _ in histories(state)):
        root.set("have-quorum", "1")    # a cluster that has run something had quorum
    for state in root.iterfind("status/node_state"):
        if membership(state) in (LOST, DEAF):
            revive(state)
        for history in histories(state):
            heal(history)
        for pairs in state.iterfind(PAIRS):
            pairs[:] = [each for each in pairs if not each.get("name", "").startswith(COUNTERS)]
    return Recorded(now.name, ElementTree.tostring(root))
