# SPDX-License-Identifier: GPL-2.0-or-later
"""Find which resources were down, and when, from the operation histories in scheduler inputs."""

from __future__ import annotations

from typing import Iterable, Iterator, Mapping, NamedTuple, Sequence
from xml.etree.ElementTree import Element

from mailha.cluster.cib import Resource
from mailha.cluster.pacemaker import DEGRADED, PARTIAL
from mailha.cluster.status import JOINING, ONLINE, has_failed, histories, membership, number
from mailha.why.fencings import Fencing
from mailha.why.inputs import SchedulerInput

STARTED, PROMOTED = "started", "promoted"
"""The roles in which a resource provides its service."""

ABSENT, DOWN, DEMOTED, UP = "absent", "down", "demoted", "up"
"""The states of a ResourceEvent.

ABSENT: a probe did not find the resource.
DEMOTED: the resource is down after having been promoted.
"""

REFUSED, UNRECORDED = "refused", "unrecorded"
"""Further states of a ResourceEvent.

REFUSED: a start or a probe failed.
UNRECORDED: all nodes stopped before a start was recorded.
"""

MISSING = "missing"
"""The state of a ResourceEvent at a time whose inputs are missing."""

FIRST_START_WINDOW = 120
"""A history keeps only the last start. It counts as the first one for this many seconds after the
inputs have ended, or after the cluster has started again."""

_TIMED_OPERATIONS = ("start", "stop", "promote", "demote")


class ResourceEvent(NamedTuple):
    """A state change of a resource on a node."""

    when: float
    state: str
    node: str

FIRST_MONITOR_WITHIN = 60
"""The most seconds between the end of a start and the result of the first monitor."""


class Outage(NamedTuple):
    """A period in which a resource was down.

    ended: the end of the period, or None while the resource is still down.
    was_on, is_on: the old and the new node, or "" if unknown.
    role: PROMOTED if a clone had no promoted instance.
    unrecorded: True if the end is unknown.
    """

    resource: str
    began: int
    ended: float | None
    was_on: str
    is_on: str
    role: str = STARTED
    unrecorded: bool = False


class TimedAction(NamedTuple):
    """An action of the cluster that has ended.

    action: one of _TIMED_OPERATIONS, or "stonith", which has no resource.
    """

    action: str
    resource: str
    node: str
    began: int
    seconds: float


def role_of(resource: Resource) -> str:
    """Return the role in which a resource provides its service."""
    return PROMOTED if resource.promoted_max else STARTED


def find_outages(series: Sequence[SchedulerInput], fencings: Sequence[Fencing] = (),
                 logged: Mapping[str, Iterable[ResourceEvent]] = {}) -> Iterator[Outage]:
    """Yield the outages that the cluster saw. A clone is down only when all its instances are.

    fencings: the fencing events that do not appear in any input.
    logged: the resource events that do not appear in any input, by resource.
    """
    resources = {name: resource for pe_input in series
                 for name, resource in pe_input.resources.items()}
    for name, events in _events(series, fencings, logged).items():
        role, cloned = role_of(resources[name]), resources[name].is_cloned
        # With these policies, one instance keeps running when a second one is stopped.
        several = cloned or any(policy in ("block", "stop_unexpected")
                                for policy in resources[name].meta("multiple-active"))
        serving: set[str] = set()
        outage = None
        # The history keeps only the last operation, so the start before a stop may be missing.
        # If the first event is a stop, presume that the resource had been running.
        presumed_running = not cloned and name in series[0].resources
        for when, state, node in events:
            if state == ABSENT:
                serving.discard(node)
                continue
            if state == MISSING:
                if outage:
                    yield outage._replace(unrecorded=True)
                outage = None
                continue
            if state == UP and (not outage or when > outage.began):
                if outage:
                    yield outage._replace(ended=when, is_on=node)
                outage, serving = None, serving | {node} if several else {node}
            elif not outage and (state == DOWN and (serving == {node} or presumed_running)
                                 or state == DEMOTED and serving <= {node}):
                outage, serving = Outage(name, int(when), None, node, "", role), set()
            elif state in (DOWN, DEMOTED):
                serving.discard(node)
            elif state == UNRECORDED:
                if outage:
                    yield outage._replace(unrecorded=True)
                outage, serving = None, serving | {node} if several else {node}
            presumed_running = False
        if outage:
            yield outage


def down_resources(now: SchedulerInput) -> set[str]:
    """Return the resources that an input shows as stopped or failed, and not running anywhere."""
    return {name for name, events in _events([now], (), {}).items()
            if any(event.state != ABSENT for event in events)
            and not now.resources[name].is_cloned and not _running_nodes(events)} \
        | {outage.resource for outage in find_outages([now]) if not outage.ended}


def running_resources(now: SchedulerInput) -> set[str]:
    """Return the resources that an input shows as running."""
    return {name for name, events in _events([now], (), {}).items() if _running_nodes(events)}


def services(pe_input: SchedulerInput) -> set[str]:
    """Return the names of all resources except the fence devices."""
    return {name for name, resource in pe_input.resources.items() if resource.standard != "stonith"}


def partial_start(series: Sequence[SchedulerInput], outage: Outage) -> str:
    """Return the monitor's reason if a resource has come back without some services, or ""."""
    if outage.ended is None:
        return ""
    for pe_input in series:
        for name, node, operation in _operations(pe_input):
            if name != outage.resource or node != outage.is_on:
                continue
            reason = operation.get("exit-reason", "")
            delay = number(operation, "last-rc-change") - outage.ended
            if reason.startswith(PARTIAL) and abs(delay) <= FIRST_MONITOR_WITHIN:
                return reason
    return ""


def degraded_since(series: Sequence[SchedulerInput], resource: str, node: str, until: int) -> int:
    """Return when a resource became degraded, if it was degraded at the time `until`, or 0."""
    results = sorted(
        (number(operation, "last-rc-change"), operation.get("rc-code") in DEGRADED)
        for pe_input in series if node in pe_input.states
        for name, history in _histories(pe_input.states[node]) if name == resource
        for operation in history if operation.get("op-status") != "-1"
        and number(operation, "last-rc-change") < until)
    since = 0
    for when, is_degraded in results:
        since = (since or when) if is_degraded else 0
    return since


def timed_actions(series: Sequence[SchedulerInput]) -> set[TimedAction]:
    """Return the actions in the histories. They lack a stop that a start has replaced."""
    actions = set()
    for pe_input in series:
        for name, node, operation in _operations(pe_input):
            kind = operation.get("operation", "")
            if kind in _TIMED_OPERATIONS:
                actions.add(TimedAction(kind, name, node, number(operation, "last-rc-change"),
                                        number(operation, "exec-time") / 1000))
    return actions


def _events(series: Sequence[SchedulerInput], fencings: Sequence[Fencing],
            logged: Mapping[str, Iterable[ResourceEvent]]) -> dict[str, list[ResourceEvent]]:
    """Return the events of each resource, the oldest first."""
    events: dict[str, set[ResourceEvent]] = {}
    losses = [(fencing.when, fencing.target, services(series[-1])) for fencing in fencings]
    lost: set[str] = set()
    stops = _stop_calls(series)
    for before, pe_input in zip([None, *series], series):
        names = services(pe_input)      # the last stop of a deleted resource is not recorded
        if before and pe_input.restarted:
            losses += [(pe_input.run_began, node, names) for node in before.states]
        if pe_input.gap:
            lost.clear()        # a node may have come back, and have been lost again
        for node, state in pe_input.states.items():
            for name, history in _histories(state):
                if name in names:
                    role = role_of(pe_input.resources[name])
                    of_resource = events.setdefault(name, set(logged.get(name, ())))
                    for operation in history:
                        if event := _event(operation, node, role):
                            stop = stops.get((name, node, int(event.when)), 0)
                            of_resource.add(_before_stop(event, number(operation, "call-id"), stop))
            if membership(state) in (ONLINE, JOINING):
                lost.discard(node)
            elif node not in lost:
                lost.add(node)
                losses.append((pe_input.when, node, names))
    for name, event in _restarts(series):
        events[name].add(event)
    for when in _times_without_inputs(series):
        for resource_events in events.values():
            resource_events.add(ResourceEvent(when, MISSING, ""))
    for when, node, names in sorted(losses):
        for resource_events in (events[name] for name in names & events.keys()):
            if node in _running_nodes(sorted(event
                                             for event in resource_events if event.when <= when)):
                resource_events.add(ResourceEvent(when, DOWN, node))
    return {name: sorted(resource_events) for name, resource_events in events.items()}


def _stop_calls(series: Sequence[SchedulerInput]) -> dict[tuple[str, str, int], int]:
    """Return the call-id of each stop, by its resource, its node and the second of its begin."""
    stops = {}
    for pe_input in series:
        for name, node, operation in _operations(pe_input):
            if operation.get("operation") == "stop" and operation.get("op-status") != "-1":
                began = number(operation, "last-rc-change")
                stops[name, node, began] = number(operation, "call-id")
    return stops


def _before_stop(event: ResourceEvent, call: int, call_of_stop: int) -> ResourceEvent:
    """Sort a success before the stop that followed it. A stop is dated to the whole second."""
    if event.state == UP and call < call_of_stop:
        return event._replace(when=int(event.when) - 0.5)
    return event


def _restarts(series: Sequence[SchedulerInput]) -> Iterator[tuple[str, ResourceEvent]]:
    """Yield a DOWN for each resource that has started again on a node where it was running.

    The start has replaced the stop in the history. The resource was down at least during the start.
    """
    known: dict[tuple[str, str], Element] = {}
    for pe_input in series:
        if pe_input.gap or pe_input.restarted:
            known.clear()
        for name, node, operation in _starts_and_probes(pe_input):
            earlier = known.get((name, node), operation)
            known[name, node] = operation
            if _is_restart(earlier, operation):
                yield name, ResourceEvent(number(operation, "last-rc-change"), DOWN, node)


def _starts_and_probes(pe_input: SchedulerInput) -> Iterator[tuple[str, str, Element]]:
    """Yield those after which a resource ran, with the resource and the node. Skip the clones."""
    uncloned = {name for name in services(pe_input) if not pe_input.resources[name].is_cloned}
    for name, node, operation in _operations(pe_input):
        if name in uncloned and operation.get("interval") == "0":
            event = _event(operation, node, STARTED)
            if event and event.state == UP:
                yield name, node, operation


def _is_restart(earlier: Element, operation: Element) -> bool:
    """Return True if an operation is a later start.

    Pacemaker also records a reload as a start. It reloads if only such parameters have changed as
    the op-restart-digest leaves out.
    """
    is_later = number(operation, "last-rc-change") > number(earlier, "last-rc-change")
    if operation.get("operation") != "start" or not is_later:
        return False
    digest = operation.get("op-restart-digest")
    is_reloadable = digest is not None and digest == earlier.get("op-restart-digest")
    return not is_reloadable or operation.get("op-digest") == earlier.get("op-digest")


def _operations(pe_input: SchedulerInput) -> Iterator[tuple[str, str, Element]]:
    """Yield each operation in the histories of an input, with its resource and its node."""
    for node, state in pe_input.states.items():
        for name, history in _histories(state):
            for operation in history:
                yield name, node, operation


def _times_without_inputs(series: Sequence[SchedulerInput]) -> Iterator[int]:
    """Yield, for each long gap, the time from which a start may not have been the first one."""
    for before, now in zip(series, series[1:]):
        if now.gap:
            when = FIRST_START_WINDOW + (now.run_began if now.restarted else before.when)
            if when < now.when:
                yield when


def _running_nodes(events: Iterable[ResourceEvent]) -> set[str]:
    """Return the nodes on which a resource is running after the given events."""
    last = {event.node: event.state for event in events}
    return {node for node, state in last.items() if state in (UP, UNRECORDED)}


def _histories(state: Element) -> Iterator[tuple[str, Element]]:
    """Yield the histories of a node, each with the resource's name without an instance number."""
    return ((history.get("id", "").partition(":")[0], history) for history in histories(state))


def _event(operation: Element, node: str, role: str) -> ResourceEvent | None:
    """Return the state change that an operation caused or detected, or None.

    A recurring monitor is recorded only when its result changes, and once after a start. So a
    successful monitor shows that the resource was up at that time.
    """
    kind, code = operation.get("operation"), operation.get("rc-code")
    began = number(operation, "last-rc-change")
    ended = began + number(operation, "exec-time") / 1000
    if operation.get("op-status") == "-1" or not began:
        return None
    if role == PROMOTED and kind == "demote":
        return ResourceEvent(began, DEMOTED, node)
    if kind == "stop" or role == PROMOTED and kind == "start":
        return ResourceEvent(began, DOWN, node)
    if has_failed(operation):
        if operation.get("interval") != "0":
            return ResourceEvent(began, DOWN, node)
        # Subtract half a second, so that this event sorts before a stop with the same timestamp.
        return ResourceEvent(began - 0.5, REFUSED, node) if kind in ("start", "monitor") else None
    if kind == "monitor" and code == "7":
        return ResourceEvent(began, ABSENT, node)
    if role == PROMOTED:
        serves = kind == "promote" or kind == "monitor" and code in ("8", "191")
    else:
        serves = kind in ("start", "monitor") and code in ("0", "8", *DEGRADED)
    return ResourceEvent(ended, UP, node) if serves else None
