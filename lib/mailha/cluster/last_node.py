# SPDX-License-Identifier: GPL-2.0-or-later
"""Could another node run a resource that fails on this one? Pacemaker's scheduler answers.

It gets a copy of the live CIB in which the resource is banned from this node. So the answer covers
all that Pacemaker would consider: nodes that are offline or in standby, failed starts, constraints,
and a DRBD copy that cannot be promoted.
"""

from __future__ import annotations

import contextlib
import copy
import re
from typing import Callable, Collection, NamedTuple
from xml.etree import ElementTree
from xml.etree.ElementTree import Element, SubElement

from mailha.cluster import cib, constraints, pacemaker
from mailha.cluster.cib import Cib, Resource
from mailha.common import errors
from mailha.node.commands import ENVIRONMENT, ChildFailed, ChildMissing
from mailha.node.machine import Machine

QUERY = ("/usr/sbin/cibadmin", "--query", "--local")
SCHEDULER = ("/usr/sbin/crm_simulate", "--quiet", "--run", "--xml-pipe", "--save-graph=/dev/stdout")
CLEANUP = ("/usr/sbin/crm_resource", "--cleanup")

SHADOW_DIRECTORY = "/run/mailha/scheduler"
"""crm_simulate keeps its copy of the CIB here. A full system disk may be why a start has failed."""

NOT_CONNECTED = 102
"""The exit code of Pacemaker's tools if Pacemaker is not running."""

YES, NO, UNKNOWN = "yes", "no", "unknown"
NOT_PLACED = "not placed"
"""Pacemaker does not choose one node for the resource: it is unknown, cloned or stopped."""

POLL_INTERVAL = 10.0
TIMEOUT = 30.0

RECORDED_WITHIN = 120.0
"""Seconds after which Pacemaker shows a failed start, even on a busy node."""

_GRAPH = re.compile(rb"<transition_graph\b(?:[^>]*/>|.*</transition_graph>)", re.DOTALL)


class Answer(NamedTuple):
    """Whether another node can try: YES, NO, UNKNOWN or NOT_PLACED, and why, for the log."""

    verdict: str
    reason: str = ""


class _Plan(NamedTuple):
    """The resources that a transition starts, each with its node, and those that it stops."""

    starts: dict[str, str]
    stops: set[str]


def can_another_try(
    machine: Machine,
    resource: str,
    node: str,
    timeout: float,
    tried: Collection[str] = (),
    incomplete: Collection[str] = (),
) -> Answer:
    """Return whether Pacemaker would start a resource elsewhere if it failed on this node.

    tried: more nodes that do not count.
    incomplete: the resources that lack a service. What needs one of them fails on every node.
    """
    deadline = machine.clock.monotonic() + timeout
    try:
        live = _read(machine, timeout)
        if live is None:
            return Answer(NOT_PLACED)
        configuration = cib.parse(ElementTree.tostring(live))
        own = cib.find(configuration, resource)
        if own is None or own.is_cloned or own.is_stopped:
            return Answer(NOT_PLACED)
        if setting := _setting_against_a_move(configuration, own):
            return Answer(NO, f"Pacemaker would not move it, because of {setting}")
        if needed := sorted(constraints.needed_by(configuration, [resource]) & set(incomplete)):
            return Answer(NO, f"it needs {needed[0]}, which lacks a service")
        _keep_failures(live)
        banned = _with_bans(live, resource, {node, *tried})
        plan = _schedule(machine, banned, deadline)
        if resource not in plan.starts:
            return Answer(NO, "no other node can run it")
        target = plan.starts[resource]
        lost = _lost(configuration, _schedule(machine, live, deadline), plan)
    except errors.Failed as error:
        return Answer(UNKNOWN, f"it is unknown whether another node can run it: {error.reason}")
    if lost:
        # Otherwise two nodes with different faults would pass the site back and forth.
        return Answer(NO, f"{target} cannot run {errors.join_names(lost)}")
    return Answer(YES, f"{target} can try")


def is_last_chance(machine: Machine, resource: str, node: str, timeout: float) -> bool:
    """Return True if one more failure bars a resource here, and no other node may take it.

    Raises errors.Failed if the number of failures is unknown.
    """
    if not pacemaker.status(machine, timeout / 2).is_near_threshold(resource, node):
        return False
    return can_another_try(machine, resource, node, timeout / 2).verdict in (NO, UNKNOWN)


def _read(machine: Machine, timeout: float) -> Element | None:
    """Return the whole CIB; None if Pacemaker is not running. Raises errors.Failed."""
    try:
        return cib.document(pacemaker.run_tool(machine, QUERY, timeout))
    except ChildFailed as error:
        if isinstance(error, ChildMissing) or error.exit_code == NOT_CONNECTED:
            return None
        raise


def _setting_against_a_move(configuration: Cib, resource: Resource) -> str:
    """Return the setting with which a failed start never leads to another node, or ""."""
    for operation in resource.operations():
        reaction = operation.get("on-fail")
        if operation.get("name") == "start" and reaction in ("block", "stop"):
            return f"on-fail={reaction}"
    is_fatal = cib.only_value(cib.property_values(configuration, "start-failure-is-fatal"))
    if cib.boolean(is_fatal) is False and not 0 < resource.migration_threshold < cib.INFINITY:
        return "start-failure-is-fatal=false"
    return ""


def _keep_failures(live: Element) -> None:
    """Remove failure-timeout. A start can take longer, and the nodes would take turns for ever."""
    for attributes in live.iter("meta_attributes"):
        for pair in attributes.findall("nvpair[@name='failure-timeout']"):
            pair.set("value", "0")


def _with_bans(live: Element, resource: str, nodes: Collection[str]) -> Element:
    draft = copy.deepcopy(live)
    for section in draft.iter("constraints"):
        for number, node in enumerate(sorted(nodes)):
            name = f"mailha-last-node-{number}"
            SubElement(section, "rsc_location", id=name, rsc=resource, node=node, score="-INFINITY")
    return draft


def _schedule(machine: Machine, draft: Element, deadline: float) -> _Plan:
    """Return what the scheduler would do next. Raises errors.Failed."""
    timeout = max(0.1, round(deadline - machine.clock.monotonic(), 1))
    machine.files.make_directory(SHADOW_DIRECTORY, 0o700)
    environment = {**ENVIRONMENT, "CIB_shadow_dir": SHADOW_DIRECTORY}
    output = machine.children.run(
        SCHEDULER, timeout=timeout, stdin=ElementTree.tostring(draft), environment=environment
    )
    graph = _GRAPH.search(output.stdout)
    if graph is None:
        raise errors.Failed("crm_simulate printed no transition")
    plan = _Plan({}, set())
    for action in cib.document(graph[0]).iterfind("synapse/action_set/rsc_op"):
        name = action.get("operation_key", "").rsplit("_", 2)[0]
        if action.get("operation") == "start":
            plan.starts[name] = action.get("on_node", "")
        elif action.get("operation") == "stop":
            plan.stops.add(name)
    return plan


def _lost(configuration: Cib, staying: _Plan, moving: _Plan) -> list[str]:
    """Return the resources that would run without a move, and not after it, except companions."""
    stopped = moving.stops - staying.stops
    unstarted = staying.starts.keys() - staying.stops
    lost = []
    for name in sorted((stopped | unstarted) - moving.starts.keys()):
        resource = cib.find(configuration, name)
        if resource is None or resource.is_cloned:
            continue
        if cib.boolean(cib.only_value(resource.meta("critical"))) is not False:
            lost.append(name)
    return lost


# The node whose start has failed first


def stand_by(machine: Machine, resource: str, node: str, announce: Callable[[], None]) -> None:
    """Wait while a failed start bans this node, and lift that ban if no node is left.

    The other node may refuse the data, or lose its power. Pacemaker would then wait for
    failure-timeout, or for ever. The second start here is that of the last node, so it does not
    fail for the same reason.

    announce: is called before the ban is lifted.
    """
    seen_at = machine.clock.monotonic()
    while machine.clock.monotonic() - seen_at < RECORDED_WITHIN:
        machine.clock.sleep(POLL_INTERVAL)
        with contextlib.suppress(errors.Failed):  # the next round asks again
            status = pacemaker.status(machine, TIMEOUT)
            failures = [(found.resource, found.node, found.action) for found in status.failures]
            if (resource, node, "start") not in failures:
                continue
            seen_at = machine.clock.monotonic()
            if not status.places.get(resource) and _is_needed(machine, resource, node):
                announce()
                command = [*CLEANUP, "--resource", resource, "--node", node]
                pacemaker.run_tool(machine, command, TIMEOUT)
                return


def _is_needed(machine: Machine, resource: str, node: str) -> bool:
    """Return True if only its failure here keeps a resource from running. Raises errors.Failed."""
    if pacemaker.running_tasks(machine, TIMEOUT):
        return False  # a task chooses the node for the next attempt itself
    deadline = machine.clock.monotonic() + TIMEOUT
    live = _read(machine, TIMEOUT)
    if live is None or resource in _schedule(machine, live, deadline).starts:
        return False
    for state in live.iter("node_state"):
        if state.get("uname") == node:
            _forget_failures(state, resource)
    return _schedule(machine, live, deadline).starts.get(resource) == node


def _forget_failures(state: Element, resource: str) -> None:
    """Do to the state of a node what a cleanup does."""
    for attributes in state.iter("instance_attributes"):
        for pair in list(attributes):
            if pair.get("name", "").partition("#")[0] == f"fail-count-{resource}":
                attributes.remove(pair)
    for histories in state.iter("lrm_resources"):
        for history in list(histories):
            if history.get("id") == resource:
                histories.remove(history)
