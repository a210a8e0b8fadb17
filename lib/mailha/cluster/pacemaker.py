# SPDX-License-Identifier: GPL-2.0-or-later
"""What Pacemaker says of its nodes and resources at this moment, asked of this node's own daemons.

An answer takes about 10 ms (Pacemaker 2.1.5).
"""

from __future__ import annotations

import os
import re
import time
from typing import Iterator, NamedTuple, Sequence
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.common import errors
from mailha.node.machine import Machine

MONITOR = ("/usr/sbin/crm_mon", "-1", "--output-as=xml")
ATTRIBUTES = "/usr/sbin/attrd_updater"
OWN_NAME = ("/usr/sbin/crm_node", "--name")
NODE_STATES = ("/usr/sbin/cibadmin", "--query", "--local", "--no-children", "--xpath",
               "//node_state")

_KEPT_VARIABLES = ("PCMK_ipc_buffer", "PCMK_ipc_type")
"""Variables of our environment that tools of Pacemaker are given."""

TASK = "mailha-task"
"""The node attribute with the command that is under way. It ends with its unit, or the node."""

ONLINE = "online"
STOPPED = "stopped"
OFF = "off"


def ask(machine: Machine, command: Sequence[str], timeout: float) -> bytes:
    """Return what a tool of Pacemaker prints, run in an environment of our own.

    CIB_file or CIB_shadow in an administrator's shell would make it answer from a draft, and
    without PCMK_ipc_buffer a client of Pacemaker 2 cannot receive a CIB larger than 128 KiB.
    """
    environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C"}
    for name in _KEPT_VARIABLES:
        if name in os.environ:
            environment[name] = os.environ[name]
    return machine.children.run(command, timeout=timeout, environment=environment).stdout


def node_states(machine: Machine, timeout: float) -> dict[str, str]:
    """Return the state of each node, by its name in lower case, but for lost and unfenced ones.

    STOPPED means that Pacemaker has left in order, and Corosync still runs.
    OFF means fenced, confirmed to be off, or shut down: Pacemaker then expects it to be down. Of a
    lost node it expects "member" until it has been fenced, and of one that it has never seen it has
    no record. Raises errors.Failed.
    """
    found = {}
    for state in ask_xml(machine, NODE_STATES, timeout).iter("node_state"):
        # "false", or since Pacemaker 2.1.7 the time of joining, which is then 0.
        name, has_left = state.get("uname", "").lower(), state.get("expected") == "down"
        if state.get("in_ccm", "false") not in ("false", "0"):
            found[name] = STOPPED if has_left and state.get("crmd") in ("offline", "0") else ONLINE
        elif has_left:
            found[name] = OFF
    return found


def own_name(machine: Machine, timeout: float) -> str:
    """Return the name of this node in the cluster. Raises errors.Failed."""
    return ask(machine, OWN_NAME, timeout).decode("utf-8", "replace").strip()


def attributes(machine: Machine, name: str, timeout: float) -> dict[str, str]:
    """Return the value of a node attribute by node; none while Pacemaker does not answer."""
    try:
        said = ask(machine, [ATTRIBUTES, "--name", name, "--query", "--all"], timeout)
    except errors.Failed:
        return {}
    return dict(re.findall(r'host="([^"]+)" value="([^"]+)"', said.decode("utf-8", "replace")))


def set_attribute(machine: Machine, name: str, value: str, timeout: float) -> None:
    """Set an attribute of this node, or delete it with "". Raises errors.Failed.

    All nodes can read it until this node leaves the cluster. It is private: Pacemaker does not
    write it to the CIB, so it starts no transition.
    """
    ask(machine, [ATTRIBUTES, "--name", name,
                  *(["--private", "--update", value] if value else ["--delete"])], timeout)


DEGRADED = ("190", "191")
"""What a monitor says of a resource that runs, or is promoted, but not as it should."""

_CHANGING = ("Starting", "Stopping", "Migrating", "Promoting", "Demoting")
"""The roles of a resource while that action is under way."""


class Failure(NamedTuple):
    """A failed action that nobody has cleaned up.

    code: the agent's exit code. since: when it began, as crm_mon prints it. is_monitored: False
    for a degraded state whose monitor may have been cancelled. Pacemaker 2.1.5 cancels it for
    maintenance, and does not start it again.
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
        """When it began, in seconds since 1970; 0 if that is unknown."""
        return _moment(self.since)


class Status:
    """What crm_mon shows.

    nodes: all that the cluster knows. online, standby: the nodes that are. watched: those that are
    not in maintenance. occupied: those with resources; one that is not online has kept them.
    places: the nodes on which each resource is active. failed: the resources that do not run
    because of a failure, with its reason, which may be empty. changing: resources that start or
    stop at this moment. starting: for how many seconds a start has been under way, by resource.
    unmanaged: resources that Pacemaker leaves alone. worn_out: resources that have failed on a node
    as often as they may, and are not started there. fenced: the nodes that were switched off since
    Pacemaker started, and when. lost: the nodes that are away and have not been fenced. started:
    when a resource was last started on a node, in seconds since 1970.
    """

    def __init__(self, answer: Element) -> None:
        self.online: list[str] = []
        self.standby: list[str] = []
        self.nodes: list[str] = []
        self.watched: list[str] = []
        self.occupied: list[str] = []
        self.lost = [node.get("name", "") for node in answer.findall("nodes/node")
                     if _is(node, "unclean")]
        for node in answer.findall("nodes/node"):
            name = node.get("name", "")
            self.nodes.append(name)
            # A node with Corosync and without Pacemaker is "pending", "online" and in "standby".
            if _is(node, "online") and not _is(node, "unclean") and not _is(node, "pending"):
                self.online.append(name)
            if _is(node, "standby") and not _is(node, "pending"):
                self.standby.append(name)
            if not _is(node, "maintenance"):
                self.watched.append(name)
            if _number(node, "resources_running"):
                self.occupied.append(name)
        self.failures = list(_failures(answer))
        reasons = {each.resource: each.reason for each in self.failures}
        self.places: dict[str, set[str]] = {}
        self.failed: dict[str, str] = {}
        self.changing: set[str] = set()
        self.unmanaged: list[str] = []
        for resource in answer.iter("resource"):
            name = resource.get("id", "").partition(":")[0]
            places = {node.get("name", "") for node in resource.iter("node")}
            self.places.setdefault(name, set()).update(places)
            # A failure that is over stays in the list until somebody cleans up.
            if name in reasons and (_is(resource, "failed") or not places):
                self.failed[name] = reasons[name]
            # A start or a stop is shown as a role. "pending" has the rest, an ordinary monitor too.
            if resource.get("role") in _CHANGING \
                    or resource.get("pending", "") not in ("", "Monitoring", "Probing"):
                self.changing.add(name)
            if resource.get("managed") == "false":
                self.unmanaged.append(name)
        self.starting = _starting(answer)
        self.started = {
            (resource.get("id", ""), node.get("name", "")): moment
            for node in answer.findall("node_history/node")
            for resource in node.findall("resource_history")
            for start in resource.findall("operation_history[@task='start'][@rc='0']")
            for moment in [_moment(start.get("last-rc-change", ""))] if moment}
        self.worn_out = [
            (each.get("id", ""), node.get("name", ""))
            for node in answer.findall("node_history/node")
            for each in node.findall("resource_history")
            if 0 < _number(each, "migration-threshold") <= _number(each, "fail-count")]
        quorum = answer.find("summary/current_dc")
        self.quorate = quorum is None or quorum.get("with_quorum") != "false"
        self.fenced = {each.get("target", ""): each.get("completed", "")
                       for each in reversed(list(answer.iter("fence_event")))
                       if each.get("status") == "success"
                       and each.get("action") in ("off", "reboot")}


def _starting(answer: Element) -> dict[str, float]:
    """Return the seconds since each start began that has no result yet, by resource."""
    update = answer.find("summary/last_update")
    now = 0.0 if update is None else _moment(update.get("time", ""))
    return {resource.get("id", ""): now - began
            for resource in answer.findall("node_history/node/resource_history")
            for each in resource.findall("operation_history[@task='start'][@call='-1']")
            for began in [_moment(each.get("last-rc-change", ""))] if now and began}


def _failures(answer: Element) -> Iterator[Failure]:
    """Yield the failures that crm_mon shows, without the degraded states that have ended.

    Pacemaker shows those until they are cleaned up. One has ended when the same monitor has
    succeeded since, or the resource has been stopped or started.
    """
    for element in answer.iter("failure"):
        failure = _failure(element)
        if failure.code not in DEGRADED:
            yield failure
            continue
        history = [
            operation for node in answer.findall("node_history/node")
            if node.get("name") == failure.node for resource in node.findall("resource_history")
            if resource.get("id") == failure.resource for operation in resource]
        call = _number(element, "call")
        interval = element.get("op_key", "").rpartition("_")[2] + "ms"
        monitors = [operation for operation in history if operation.get("interval") == interval]
        latest = max(monitors, default=None, key=lambda operation: (
            _number(operation, "call"), _moment(operation.get("last-rc-change", "")),
            operation.get("rc") != "0"))
        if latest is not None and latest.get("rc") == "0" and _number(latest, "call") >= call:
            continue
        if not any(operation.get("task") in ("start", "stop") and _number(operation, "call") > call
                   for operation in history):
            # A monitor that runs has an entry of its own next to that of the failure.
            yield failure._replace(is_monitored=len(monitors) != 1)


def _moment(text: str) -> float:
    """Return a time of crm_mon, to be compared with others of the same answer; 0 if unknown."""
    for form in ("%a %b %d %H:%M:%S %Y", "%Y-%m-%d %H:%M:%S"):
        try:
            return time.mktime(time.strptime(text[:19] if form[1] == "Y" else text, form))
        except ValueError:
            pass
    return 0.0


def _failure(element: Element) -> Failure:
    """Return a failure that crm_mon shows."""
    key, reason = element.get("op_key", "").rsplit("_", 2), element.get("exitreason", "")
    # Pacemaker 2.1.5 escapes the quotes of a reason twice.
    for escaped, character in ("&quot;", '"'), ("&apos;", "'"), ("&lt;", "<"), ("&gt;", ">"), \
            ("&amp;", "&"):
        reason = reason.replace(escaped, character)
    return Failure(key[0], element.get("node", ""), (key[1:2] or [""])[0],
                   element.get("exitcode", ""), reason, element.get("last-rc-change", ""))


def _number(element: Element, name: str) -> float:
    """Return a number of crm_mon, which may be INFINITY; 0 if there is none."""
    return float(element.get(name, "0"))


def _is(element: Element, name: str) -> bool:
    return element.get(name) == "true"


def status(machine: Machine, timeout: float) -> Status:
    """Return what crm_mon shows. Raises errors.Failed."""
    return Status(ask_xml(machine, MONITOR, timeout))


def ask_xml(machine: Machine, command: tuple[str, ...], timeout: float) -> Element:
    """Return what a tool of Pacemaker prints. Raises errors.Failed."""
    try:
        return ElementTree.fromstring(ask(machine, command, timeout))
    except ElementTree.ParseError as error:
        raise errors.Failed(f"'{' '.join(command)}' printed no XML: {error}") from None
