# SPDX-License-Identifier: GPL-2.0-or-later
"""Which resources were down, and when: from the histories of operations in the inputs."""

from __future__ import annotations

from typing import Iterable, Iterator, Mapping, NamedTuple, Sequence
from xml.etree.ElementTree import Element

from mailha.cluster.cib import Resource
from mailha.cluster.pacemaker import DEGRADED
from mailha.cluster.status import COMING, ONLINE, has_failed, histories, membership, number
from mailha.why.fencings import Fencing
from mailha.why.inputs import Recorded

STARTED, PROMOTED = "started", "promoted"
"""The roles in which a resource serves."""

ABSENT, DOWN, DEMOTED, UP = "absent", "down", "demoted", "up"
"""What an event says. ABSENT: a probe has not found it. DEMOTED: down, and promoted until then."""

REFUSED, UNRECORDED = "refused", "unrecorded"
"""A start or a probe failed. A start was ordered, and its result was lost with all nodes."""


class Event(NamedTuple):
    """What became of a resource on a node."""

    when: float
    state: str
    node: str


class Outage(NamedTuple):
    """A resource that was away. ended: None while it still is. was_on, is_on: "" if not known.

    role: PROMOTED if a clone had no promoted instance. unrecorded: whether its end is unknown.
    """

    resource: str
    began: int
    ended: float | None
    was_on: str
    is_on: str
    role: str = STARTED
    unrecorded: bool = False


def role_of(resource: Resource) -> str:
    """Return the role in which a resource serves."""
    return PROMOTED if resource.promoted_max else STARTED


def outages(series: Sequence[Recorded], fencings: Sequence[Fencing] = (),
            logged: Mapping[str, Iterable[Event]] = {}) -> Iterator[Outage]:
    """Yield what was away, as far as the cluster saw it. A clone is away when all of it is.

    fencings: those that no input shows. logged: the events that no input shows, by resource.
    """
    resources = {name: resource for recorded in series
                 for name, resource in recorded.resources.items()}
    for name, events in _events(series, fencings, logged).items():
        role, cloned = role_of(resources[name]), resources[name].is_cloned
        serving: set[str] = set()
        outage = None
        # The history keeps the last operation alone: what was stopped first had run before.
        presumed = not cloned and name in series[0].resources
        for when, state, node in events:
            if state == ABSENT:
                serving.discard(node)
                continue
            if state == UP and (not outage or when > outage.began):
                if outage:
                    yield outage._replace(ended=when, is_on=node)
                outage, serving = None, serving | {node} if cloned else {node}
            elif not outage and (state == DOWN and (serving == {node} or presumed)
                                 or state == DEMOTED and serving <= {node}):
                outage, serving = Outage(name, int(when), None, node, "", role), set()
            elif state in (DOWN, DEMOTED):
                serving.discard(node)
            elif state == UNRECORDED:
                if outage:
                    yield outage._replace(unrecorded=True)
                outage, serving = None, serving | {node} if cloned else {node}
            presumed = False
        if outage:
            yield outage


def down(now: Recorded) -> set[str]:
    """Return the resources that have stopped or failed in an input, and run nowhere."""
    return {name for name, events in _events([now], (), {}).items()
            if any(event.state != ABSENT for event in events)
            and not now.resources[name].is_cloned and not _running(events)} \
        | {outage.resource for outage in outages([now]) if not outage.ended}


def running(now: Recorded) -> set[str]:
    """Return the resources that serve in an input."""
    return {name for name, events in _events([now], (), {}).items() if _running(events)}


def services(recorded: Recorded) -> set[str]:
    """Return the names of all resources but fencing devices."""
    return {name for name, each in recorded.resources.items() if each.standard != "stonith"}


def degraded_since(series: Sequence[Recorded], resource: str, node: str, until: int) -> int:
    """Return since when a resource had been degraded at a time; 0 if it was not."""
    results = sorted(
        (number(operation, "last-rc-change"), operation.get("rc-code") in DEGRADED)
        for recorded in series if node in recorded.states
        for name, history in _histories(recorded.states[node]) if name == resource
        for operation in history if operation.get("op-status") != "-1"
        and number(operation, "last-rc-change") < until)
    since = 0
    for when, is_degraded in results:
        since = (since or when) if is_degraded else 0
    return since


def _events(series: Sequence[Recorded], fencings: Sequence[Fencing],
            logged: Mapping[str, Iterable[Event]]) -> dict[str, list[Event]]:
    """Return the events of each resource, the oldest first."""
    events: dict[str, set[Event]] = {}
    losses = [(fencing.when, fencing.target, services(series[-1])) for fencing in fencings]
    lost: set[str] = set()
    for before, recorded in zip([None, *series], series):
        names = services(recorded)      # the last stop of a deleted resource is not recorded
        if before and recorded.restarted:
            losses += [(recorded.run_began, node, names) for node in before.states]
        for node, state in recorded.states.items():
            for name, history in _histories(state):
                if name in names:
                    role = role_of(recorded.resources[name])
                    events.setdefault(name, set(logged.get(name, ()))).update(
                        filter(None, (_event(operation, node, role) for operation in history)))
            if membership(state) in (ONLINE, COMING):
                lost.discard(node)
            elif node not in lost:
                lost.add(node)
                losses.append((recorded.when, node, names))
    for when, node, names in sorted(losses):
        for known in (events[name] for name in names & events.keys()):
            if node in _running(sorted(event for event in known if event.when <= when)):
                known.add(Event(when, DOWN, node))
    return {name: sorted(known) for name, known in events.items()}


def _running(events: Iterable[Event]) -> set[str]:
    """Return the nodes on which a resource runs after some events."""
    last = {event.node: event.state for event in events}
    return {node for node, state in last.items() if state in (UP, UNRECORDED)}


def _histories(state: Element) -> Iterator[tuple[str, Element]]:
    """Yield each history on a node, and the name of its resource without an instance's number."""
    return ((history.get("id", "").partition(":")[0], history) for history in histories(state))


def _event(operation: Element, node: str, role: str) -> Event | None:
    """Return when an operation has found or made a resource serve, or not serve.

    A recurring monitor is recorded when its result changes: the first one after a start. So it
    says that the resource was up by then.
    """
    kind, code = operation.get("operation"), operation.get("rc-code")
    began = number(operation, "last-rc-change")
    ended = began + number(operation, "exec-time") / 1000
    if operation.get("op-status") == "-1" or not began:
        return None
    if role == PROMOTED and kind == "demote":
        return Event(began, DEMOTED, node)
    if kind == "stop" or role == PROMOTED and kind == "start":
        return Event(began, DOWN, node)
    if has_failed(operation):
        if operation.get("interval") != "0":
            return Event(began, DOWN, node)
        # Half a second earlier: the stop that follows may have the same second.
        return Event(began - 0.5, REFUSED, node) if kind in ("start", "monitor") else None
    if kind == "monitor" and code == "7":
        return Event(began, ABSENT, node)
    if role == PROMOTED:
        serves = kind == "promote" or kind == "monitor" and code in ("8", "191")
    else:
        serves = kind in ("start", "monitor") and code in ("0", "8", *DEGRADED)
    return Event(ended, UP, node) if serves else None
