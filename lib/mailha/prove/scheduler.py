# SPDX-License-Identifier: GPL-2.0-or-later
"""Pacemaker's own scheduler, asked what it would do with a CIB.

Its answer is the transition graph, the one output whose form is the same from Pacemaker 2.0 to 3.0.
The scheduler is never let simulate: it believes that every fencing succeeds.
"""

from __future__ import annotations

import hashlib
import math
import os
import re
import tempfile
import threading
import time
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Iterator, Mapping, NamedTuple
from xml.etree import ElementTree

from mailha.common import errors
from mailha.node.commands import ENVIRONMENT, ChildFailed, ChildMissing, Children
from mailha.prove.reading import MEMORY, ToolsMissing

TIMEOUT = 60.0
"""Seconds for one question; the slowest that was seen took one."""

FENCING, LEAVING = "stonith", "do_shutdown"
"""The graph's operations that switch a node off, and that let it leave the cluster."""

_NOT_DIGESTED = frozenset(("id", "crm_feature_set", "op-digest", "on_node", "on_node_uuid",
                           "pcmk_external_ip"))

_ENTITIES = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;", "\t": "&#9;",
                           "\n": "&#10;", "\r": "&#13;"})
_SPECIAL = re.compile(r"[&<>\"\t\n\r]")


class SchedulerFailed(errors.Failed):
    """The scheduler gave no answer."""


class OutOfTime(Exception):
    """The time for questions is over."""


class PlannedAction(NamedTuple):
    """One action of a graph.

    resource: its id in the history, "" if it is about a node. interval: milliseconds. expected: the
    exit code that a monitor has if all is as Pacemaker believes. digest: of the parameters; without
    it in the history, Pacemaker takes the resource for changed and restarts it.
    """

    operation: str
    resource: str
    node: str
    interval: int
    expected: int
    pseudo: bool
    details: Mapping[str, str]
    digest: str


class Graph(NamedTuple):
    """Actions by their place in the graph.

    followers: for each, what waits for it. waiting: for each, for how many others it waits.
    """

    actions: list[PlannedAction]
    followers: list[list[int]]
    waiting: list[int]

    @property
    def at_rest(self) -> bool:
        """Whether there is nothing to do."""
        return all(action.pseudo for action in self.actions)


class Scheduler:
    """Asks the scheduler and remembers its answers. Threads may share it.

    deadline: on the monotonic clock, after which nothing is asked any more.
    """

    def __init__(self, children: Children) -> None:
        self.deadline = math.inf
        self._children = children
        self._known: dict[str, Future[Graph]] = {}
        self._lock = threading.Lock()

    def graph(self, cib: str) -> Graph:
        """Return what Pacemaker would do with a CIB. Raises SchedulerFailed, and OutOfTime."""
        if time.monotonic() > self.deadline:
            raise OutOfTime
        with self._lock:
            answer = self._known.get(cib)
            if answer is None:
                mine = self._known[cib] = Future()
        if answer is None:      # other threads that ask the same wait for this one
            try:
                mine.set_result(parse(self._ask(cib.encode())))
            except BaseException as error:
                mine.set_exception(error)
            answer = mine
        return answer.result()

    def ignored(self, cib: str) -> list[str]:
        """Return what Pacemaker passes over in a CIB, in its own words."""
        try:
            with _in_memory(cib.encode()) as question:
                said = self._children.run(["crm_verify", "--verbose", "--xml-file", question],
                                          timeout=TIMEOUT, accept=range(256)).stderr
        except ChildFailed:
            return []
        return re.findall(r"error:\s+Ignoring (.+)", said.decode("utf-8", "replace"))

    def _ask(self, cib: bytes) -> bytes:
        """Return the graph that crm_simulate writes. Raises SchedulerFailed."""
        # The copy that crm_simulate makes for itself would else be synced to a disk, each time.
        with _in_memory(cib) as question, \
                open(os.memfd_create("graph"), "w+b") as answer, \
                tempfile.TemporaryDirectory(dir=MEMORY, prefix="mailha-prove-") as copy:
            try:
                code = self._children.run(
                    ["crm_simulate", "--quiet", "--run", "--xml-file", question,
                     "--save-graph", _path(answer.fileno())], timeout=TIMEOUT,
                    accept=range(256),
                    environment={**ENVIRONMENT, "CIB_shadow_dir": copy}).code
            except ChildMissing as error:
                raise ToolsMissing(error) from None
            except ChildFailed as error:
                said = error.stderr.decode("utf-8", "replace").strip().splitlines()
                raise SchedulerFailed(
                    "Pacemaker's scheduler fails with this configuration: "
                    f"{said[-1] if said else error.reason}",
                    remedy="try a copy with less in it, and report it to Pacemaker") from None
            graph = answer.read()
        if not graph:
            raise SchedulerFailed(f"Pacemaker's scheduler gave no answer (code {code})",
                                  remedy="'crm_verify -V -x FILE' says what is wrong")
        return graph


@contextmanager
def _in_memory(cib: bytes) -> Iterator[str]:
    """Return the path of a file with a CIB, which may hold passwords: it ends with the process."""
    with open(os.memfd_create("cib"), "w+b") as file:
        file.write(cib)
        file.flush()
        yield _path(file.fileno())


def _path(descriptor: int) -> str:
    """Return the path under which our children can open an open file again."""
    return f"/proc/{os.getpid()}/fd/{descriptor}"


def parse(answer: bytes) -> Graph:
    """Return a transition graph."""
    actions: list[PlannedAction] = []
    places: dict[str, int] = {}
    inputs: list[list[str]] = []
    for synapse in ElementTree.fromstring(answer).iter("synapse"):
        before = [str(each.get("id")) for each in synapse.iterfind("inputs/trigger/*")]
        for event in synapse.iterfind("action_set/*"):
            attributes = event.find("attributes")
            values = {} if attributes is None else dict(attributes.attrib)
            primitive = event.find("primitive")
            resource = "" if primitive is None else str(primitive.get("id"))
            places[str(event.get("id"))] = len(actions)
            inputs.append(before)
            actions.append(PlannedAction(
                event.get("operation") or "", resource, event.get("on_node") or "",
                int(values.get("CRM_meta_interval", 0)),
                int(values.get("CRM_meta_op_target_rc", 0)), event.tag == "pseudo_event", values,
                digest(values) if resource else ""))
    followers: list[list[int]] = [[] for _ in actions]
    waiting = [0] * len(actions)
    for place, names in enumerate(inputs):
        for name in names:
            if name in places:
                followers[places[name]].append(place)
                waiting[place] += 1
    return Graph(actions, followers, waiting)


def digest(values: Mapping[str, str]) -> str:
    """Return the op-digest that Pacemaker would write into the history for these attributes."""
    kept = {name: value for name, value in values.items()
            if not name.startswith("CRM_meta_") and name not in _NOT_DIGESTED}
    if values.get("CRM_meta_interval", "0") != "0" and "CRM_meta_timeout" in values:
        kept["CRM_meta_timeout"] = values["CRM_meta_timeout"]
    if _SPECIAL.search("".join(kept.values())):
        kept = {name: value.translate(_ENTITIES) for name, value in kept.items()}
    inner = "".join(f' {name}="{value}"' for name, value in sorted(kept.items()))
    return hashlib.md5(f" <parameters{inner}/>\n".encode(), usedforsecurity=False).hexdigest()
