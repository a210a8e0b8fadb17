# SPDX-License-Identifier: GPL-2.0-or-later
"""Query the local Pacemaker daemons for the current state of nodes and resources.

A query takes about 10 ms (Pacemaker 2.1.5).
"""

from __future__ import annotations

import os
import re
import time
from typing import Iterator, NamedTuple, Sequence
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.common import errors
from mailha.node.commands import ChildFailed, ChildTimedOut
from mailha.node.machine import Machine

MONITOR = ("/usr/sbin/crm_mon", "-1", "--output-as=xml")
ATTRIBUTES = "/usr/sbin/attrd_updater"
OWN_NAME = ("/usr/sbin/crm_node", "--name")
NODE_STATES = ("/usr/sbin/cibadmin", "--query", "--local", "--no-children", "--xpath",
               "//node_state")

_KEPT_VARIABLES = ("PCMK_ipc_buffer", "PCMK_ipc_type")
"""The environment variables that are passed on to Pacemaker's tools."""

TASK = "mailha-task"
"""The node attribute that names the mailha command in progress, such as a switchover.

It is removed when the systemd unit that runs the command ends, or when the node leaves the cluster.
"""

FAIL_COUNT_SET = "mailha-fail-count-set"
"""The node attribute that shows that a task has set a fail count since the node joined."""

ONLINE = "online"
STOPPED = "stopped"
OFF = "off"


def run_tool(machine: Machine, command: Sequence[str], timeout: float) -> bytes:
    """Run a Pacemaker tool in a clean environment and return its output.

    If CIB_file or CIB_shadow were inherited from an administrator's shell, the tool would read a
    draft instead of the live CIB. PCMK_ipc_buffer is kept because, without it, a Pacemaker 2 client
    cannot receive a CIB larger than 128 KiB.
    """
    environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C"}
    for name in _KEPT_VARIABLES:
        if name in os.environ:
            environment[name] = os.environ[name]
    return machine.children.run(command, timeout=timeout, environment=environment).stdout


def node_states(machine: Machine, timeout: float) -> dict[str, str]:
    """Return the state of each node by lower-case name. Lost, unfenced nodes are left out.

    STOPPED: Pacemaker has shut down cleanly, and Corosync is still running.
    OFF: the node was fenced, confirmed to be off, or shut down, so its expected state is "down".

    A lost node is recognised by its expected state, which remains "member" until it is fenced. A
    node that Pacemaker has never seen is left out too, because it has no entry in the CIB.

    Raises errors.Failed.
    """
    states = {}
    for state in query_xml(machine, NODE_STATES, timeout).iter("node_state"):
        # For an absent node, in_ccm is "false". Since Pacemaker 2.1.7 it is "0" instead, because
        # the attribute now holds the time at which the node joined.
        name, has_left = state.get("uname", "").lower(), state.get("expected") == "down"
        if state.get("in_ccm", "false") not in ("false", "0"):
            states[name] = STOPPED if has_left and state.get("crmd") in ("offline", "0") else ONLINE
        elif has_left:
            states[name] = OFF
    return states


def own_name(machine: Machine, timeout: float) -> str:
    """Return the name of this node in the cluster. Raises errors.Failed."""
    return run_tool(machine, OWN_NAME, timeout).decode("utf-8", "replace").strip()


def attributes(machine: Machine, name: str, timeout: float) -> dict[str, str]:
    """Return the value of a node attribute by node; {} if Pacemaker does not answer."""
    try:
        return _query_attribute(machine, name, timeout)
    except errors.Failed:
        return {}


def running_tasks(machine: Machine, timeout: float) -> dict[str, str]:
    """Return the command in progress by node. Raises errors.Failed if that is unknown."""
    try:
        return _query_attribute(machine, TASK, timeout)
    except errors.Failed as error:
        raise errors.Failed(f"cannot determine whether a task is running: {error.reason}",
                            remedy="see 'systemctl status pacemaker', and try again") from None


def _query_attribute(machine: Machine, name: str, timeout: float) -> dict[str, str]:
    """Return {} if no node has the attribute, or Pacemaker is stopped. Raises errors.Failed."""
    try:
        output = run_tool(machine, [ATTRIBUTES, "--name", name, "--query", "--all"], timeout)
    except ChildTimedOut:
        raise
    except ChildFailed as error:
        was_killed = (error.exit_code or 0) < 0
        if was_killed or error.exit_code == os.EX_USAGE:
            raise
        return {}       # each release has another exit code for an attribute that was never set
    values = re.findall(r'host="([^"]+)" value="([^"]*)"', output.decode("utf-8", "replace"))
    if output.strip() and not values:
        raise errors.Failed(f"cannot parse the output of {ATTRIBUTES}")
    return {node: value for node, value in values if value}


def set_attribute(machine: Machine, name: str, value: str, timeout: float, node: str = "") -> None:
    """Set an attribute of this node, or delete it if the value is "". Raises errors.Failed.

    All nodes can read the attribute until this node leaves the cluster. It is private: Pacemaker
    does not write it to the CIB, so it does not trigger a transition.

    node: the node that gets the attribute in place of this one.
    """
    run_tool(machine, [ATTRIBUTES, "--name", name, *(["--node", node] if node else []),
                       *(["--private", "--update", value] if value else ["--delete"])], timeout)


DEGRADED = ("190", "191")
"""The exit codes of a monitor for "running, degraded" and "promoted, degraded"."""

PARTIAL = "running without "
"""The beginning of the reason of a resource that lacks a service (mailha.services.partial)."""

HARD_EXIT_CODES = ("2", "3", "4", "5")
"""The exit codes after which Pacemaker no longer starts a resource on that node."""

_CHANGING = ("Starting", "Stopping", "Migrating", "Promoting", "Demoting")
"""The roles that crm_mon shows for a resource while an action is in progress."""


class Failure(NamedTuple):
    """A failed action that has not been cleaned up.

    code: the agent's exit code.
    since: when the failure began, as crm_mon prints it.
    is_monitored: False for a degraded state whose monitor may have been cancelled. Pacemaker 2.1.5
        cancels the monitor during maintenance, and does not restart it.
    """

    resource: str
    node: str
    action: str
    code: str
    reason: str
    since: str = ""
    is_monitored: bool = True

    @property
    def time(self) -> float:
        """When the failure began, in seconds since 1970; 0 if unknown."""
        return _parse_time(self.since)


class Status:
    """The cluster status that crm_mon shows.

    nodes: all nodes of the cluster.
    online, standby: the nodes in that state.
    watched: the nodes that are not in maintenance.
    occupied: the nodes with resources. A node that is not online may still have resources.
    lost: the nodes that have left and are not fenced.
    feature_sets: Pacemaker's feature set on each node for which crm_mon knows it (since 2.1.5).
    fenced: the nodes that were fenced since Pacemaker started, and when.
    places: the nodes on which each resource is active.
    failed: the resources that are down because of a failure, with the reason, which may be empty.
    changing: the resources that are starting or stopping.
    starting: how many seconds each pending start has been running, by resource.
    started: when a resource was last started on a node, in seconds since 1970.
    stopped: (resource, node) pairs with a clean stop since the node has joined the cluster.
    unmanaged: the resources that Pacemaker does not manage.
    locks: the node for which shutdown-lock keeps a resource. An older crm_mon does not show it.
    at_threshold: (resource, node) pairs that have reached migration-threshold, so the resource will
        not start on that node.
    """

    def __init__(self, root: Element) -> None:
        self._root = root
        self.online: list[str] = []
        self.standby: list[str] = []
        self.nodes: list[str] = []
        self.watched: list[str] = []
        self.occupied: list[str] = []
        self.feature_sets: dict[str, str] = {}
        self.lost = [node.get("name", "") for node in root.findall("nodes/node")
                     if _is(node, "unclean")]
        for node in root.findall("nodes/node"):
            name = node.get("name", "")
            self.nodes.append(name)
            # crm_mon marks a node that runs Corosync but not Pacemaker as "pending", "online" and
            # "standby" at once. So a pending node counts as neither online nor in standby.
            if _is(node, "online") and not _is(node, "unclean") and not _is(node, "pending"):
                self.online.append(name)
            if _is(node, "standby") and not _is(node, "pending"):
                self.standby.append(name)
            if not _is(node, "maintenance"):
                self.watched.append(name)
            if _number(node, "resources_running"):
                self.occupied.append(name)
            # "<3.15.1" only means that the node's attribute is missing, as after a daemon's crash.
            if not node.get("feature_set", "<").startswith("<"):
                self.feature_sets[name] = node.attrib["feature_set"]
        self.failures = list(_failures(root))
        reasons = {failure.resource: failure.reason for failure in self.failures}
        self.places: dict[str, set[str]] = {}
        self.failed: dict[str, str] = {}
        self.changing: set[str] = set()
        self.unmanaged: list[str] = []
        self.locks: dict[str, str] = {}
        for resource in root.iter("resource"):
            name = resource.get("id", "").partition(":")[0]
            places = {node.get("name", "") for node in resource.iter("node")}
            self.places.setdefault(name, set()).update(places)
            # A past failure is listed until it is cleaned up, so check that the resource is down.
            if name in reasons and (_is(resource, "failed") or not places):
                self.failed[name] = reasons[name]
            # crm_mon shows a start or stop in progress in "role", and any other action in
            # "pending". Monitors and probes appear there too, but change nothing.
            if resource.get("role") in _CHANGING \
                    or resource.get("pending", "") not in ("", "Monitoring", "Probing"):
                self.changing.add(name)
            if resource.get("managed") == "false":
                self.unmanaged.append(name)
            if resource.get("locked_to"):
                self.locks[name] = resource.attrib["locked_to"]
        self.starting = _starting(root)
        self.started = {
            (resource.get("id", ""), node.get("name", "")): moment
            for node in root.findall("node_history/node")
            for resource in node.findall("resource_history")
            for start in resource.findall("operation_history[@task='start'][@rc='0']")
            for moment in [_parse_time(start.get("last-rc-change", ""))] if moment}
        self.stopped: set[tuple[str, str]] = set()
        for node in root.findall("node_history/node"):
            for resource in node.findall("*/operation_history[@task='stop'][@rc='0']/.."):
                self.stopped.add((resource.get("id", ""), node.get("name", "")))
        self.at_threshold = [
            (history.get("id", ""), node.get("name", ""))
            for node in root.findall("node_history/node")
            for history in node.findall("resource_history")
            if 0 < _number(history, "migration-threshold") <= _number(history, "fail-count")]
        quorum = root.find("summary/current_dc")
        self.quorate = quorum is None or quorum.get("with_quorum") != "false"
        self.fenced = {event.get("target", ""): event.get("completed", "")
                       for event in reversed(list(root.iter("fence_event")))
                       if event.get("status") == "success"
                       and event.get("action") in ("off", "reboot")}

    @property
    def partial(self) -> dict[str, str]:
        """The resources that Pacemaker shows as started although they lack a service, and why."""
        return {failure.resource: failure.reason for failure in self.failures
                if failure.code in DEGRADED and failure.reason.startswith(PARTIAL)}

    def duration(self, resource: str, action: str) -> float:
        """Return the seconds of the longest successful action in the history; 0 if it has none."""
        times = [0.0]
        for history in self._root.findall("node_history/node/resource_history"):
            if history.get("id") != resource:
                continue
            for operation in history:
                milliseconds = operation.get("exec-time", "").removesuffix("ms")
                if (operation.get("task"), operation.get("rc")) == (action, "0") \
                        and milliseconds.isdigit():
                    times.append(int(milliseconds) / 1000)
        return max(times)

    def is_active_on(self, resource: str, node: str) -> bool:
        """Return True if a resource is active on a node. Node names are case-insensitive."""
        return node.lower() in map(str.lower, self.places.get(resource, ()))

    def is_near_threshold(self, resource: str, node: str) -> bool:
        """Return True if one more failure bars a resource from a node."""
        for element in self._root.findall("node_history/node"):
            for history in element.findall("resource_history"):
                if (history.get("id"), element.get("name")) == (resource, node):
                    threshold = _number(history, "migration-threshold")
                    return 0 < threshold <= _number(history, "fail-count") + 1
        return False


def _starting(root: Element) -> dict[str, float]:
    """Return how many seconds each pending start has been running, by resource."""
    update = root.find("summary/last_update")
    now = 0.0 if update is None else _parse_time(update.get("time", ""))
    return {resource.get("id", ""): now - began
            for resource in root.findall("node_history/node/resource_history")
            for start in resource.findall("operation_history[@task='start'][@call='-1']")
            for began in [_parse_time(start.get("last-rc-change", ""))] if now and began}


def _failures(root: Element) -> Iterator[Failure]:
    """Yield the failures that crm_mon shows, except degraded states that have ended.

    Pacemaker shows a degraded state until it is cleaned up. The state has ended if the same monitor
    has succeeded since, or if the resource was stopped or started.
    """
    for element in root.iter("failure"):
        failure = _failure(element)
        if failure.code not in DEGRADED:
            yield failure
            continue
        history = [
            operation for node in root.findall("node_history/node")
            if node.get("name") == failure.node for resource in node.findall("resource_history")
            if resource.get("id") == failure.resource for operation in resource]
        call = _number(element, "call")
        interval = element.get("op_key", "").rpartition("_")[2] + "ms"
        monitors = [operation for operation in history if operation.get("interval") == interval]
        latest = max(monitors, default=None, key=lambda operation: (
            _number(operation, "call"), _parse_time(operation.get("last-rc-change", "")),
            operation.get("rc") != "0"))
        if latest is not None and latest.get("rc") == "0" and _number(latest, "call") >= call:
            continue
        if not any(operation.get("task") in ("start", "stop") and _number(operation, "call") > call
                   for operation in history):
            # An active monitor has a second history entry besides the failure entry. So a single
            # entry means that the monitor may have been cancelled.
            yield failure._replace(is_monitored=len(monitors) != 1)


def _parse_time(text: str) -> float:
    """Parse a crm_mon timestamp; 0 if invalid. Compare it only with times from the same output."""
    for form in ("%a %b %d %H:%M:%S %Y", "%Y-%m-%d %H:%M:%S"):
        try:
            return time.mktime(time.strptime(text[:19] if form[1] == "Y" else text, form))
        except ValueError:
            pass
    return 0.0


def _failure(element: Element) -> Failure:
    """Parse a <failure> element from crm_mon."""
    key, reason = element.get("op_key", "").rsplit("_", 2), element.get("exitreason", "")
    # Pacemaker 2.1.5 escapes the quotes in a reason twice.
    for escaped, character in ("&quot;", '"'), ("&apos;", "'"), ("&lt;", "<"), ("&gt;", ">"), \
            ("&amp;", "&"):
        reason = reason.replace(escaped, character)
    return Failure(key[0], element.get("node", ""), (key[1:2] or [""])[0],
                   element.get("exitcode", ""), reason, element.get("last-rc-change", ""))


def _number(element: Element, name: str) -> float:
    """Return a numeric attribute, which may be INFINITY; 0 if it is missing."""
    return float(element.get(name, "0"))


def _is(element: Element, name: str) -> bool:
    return element.get(name) == "true"


def status(machine: Machine, timeout: float) -> Status:
    """Return what crm_mon shows. Raises errors.Failed."""
    root = query_xml(machine, MONITOR, timeout)
    result = Status(root)
    if root.find(f"node_attributes/node/attribute[@name='{FAIL_COUNT_SET}']") is not None:
        # The list of operations omits a resource that was only probed, and so its fail count.
        counts = query_xml(machine, (*MONITOR, "--exclude=operations"), timeout)
        result.at_threshold = Status(counts).at_threshold
    return result


def query_xml(machine: Machine, command: tuple[str, ...], timeout: float) -> Element:
    """Run a Pacemaker tool and parse its XML output. Raises errors.Failed."""
    try:
        return ElementTree.fromstring(run_tool(machine, command, timeout))
    except ElementTree.ParseError as error:
        raise errors.Failed(f"'{' '.join(command)}' did not print valid XML: {error}") from None
