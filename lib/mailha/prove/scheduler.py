# SPDX-License-Identifier: GPL-2.0-or-later
"""Run Pacemaker's scheduler on a CIB, and return the actions that it plans.

The result is the transition graph, the only output whose format is the same from Pacemaker 2.0 to
3.0. crm_simulate's own simulation is not used, because it assumes that fencing always succeeds.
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
from mailha.node.libc import memory_file
from mailha.prove.reading import MEMORY_DIRECTORY, ToolsMissing

TIMEOUT = 60.0
"""The timeout in seconds for one scheduler run. The slowest observed run took 1 s."""

FENCE_OPERATION = "stonith"
"""The operation in a graph that fences a node."""

SHUTDOWN_OPERATION = "do_shutdown"
"""The operation in a graph that shuts down the cluster services of a node."""

_EXCLUDED_FROM_DIGEST = frozenset(("id", "crm_feature_set", "op-digest", "on_node", "on_node_uuid",
                                   "pcmk_external_ip"))

_XML_ESCAPES = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;", "\t": "&#9;",
                              "\n": "&#10;", "\r": "&#13;"})
_NEEDS_ESCAPING = re.compile(r"[&<>\"\t\n\r]")


class SchedulerFailed(errors.Failed):
    """The scheduler returned no result."""


class OutOfTime(Exception):
    """The deadline for scheduler runs has passed."""


class PlannedAction(NamedTuple):
    """One action of a graph.

    resource: the resource's id in the history, or "" for an action on a node.
    interval: the operation's interval in milliseconds.
    expected: the exit code that Pacemaker expects from a monitor.
    pseudo: True if the action only orders other actions and executes nothing.
    details: the action's attributes in the graph.
    digest: the digest of the parameters. It must go into the history; otherwise Pacemaker treats
        the resource as changed and restarts it.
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
    """A transition graph. Actions are identified by their index.

    followers: for each action, the actions that wait for it.
    waiting: for each action, the number of actions that it waits for.
    """

    actions: list[PlannedAction]
    followers: list[list[int]]
    waiting: list[int]

    @property
    def is_idle(self) -> bool:
        """True if there is nothing to do."""
        return all(action.pseudo for action in self.actions)


class Scheduler:
    """Runs the scheduler and caches the results. Threads may share it.

    deadline: the time on the monotonic clock after which no run starts.
    """

    def __init__(self, children: Children) -> None:
        self.deadline = math.inf
        self._children = children
        self._cache: dict[str, Future[Graph]] = {}
        self._lock = threading.Lock()

    def graph(self, cib: str) -> Graph:
        """Return what Pacemaker would do with a CIB. Raises SchedulerFailed or OutOfTime."""
        if time.monotonic() > self.deadline:
            raise OutOfTime
        with self._lock:
            cached = self._cache.get(cib)
            if cached is None:
                future = self._cache[cib] = Future()
        if cached is None:      # other threads with the same CIB wait for this result
            try:
                future.set_result(parse(self._run_crm_simulate(cib.encode())))
            except BaseException as error:
                future.set_exception(error)
            cached = future
        return cached.result()

    def ignored(self, cib: str) -> list[str]:
        """Return Pacemaker's messages about the parts of a CIB that it ignores."""
        try:
            with _in_memory(cib.encode()) as path:
                output = self._children.run(["crm_verify", "--verbose", "--xml-file", path],
                                            timeout=TIMEOUT, accept=range(256)).stderr
        except ChildFailed:
            return []
        return re.findall(r"error:\s+Ignoring (.+)", output.decode("utf-8", "replace"))

    def _run_crm_simulate(self, cib: bytes) -> bytes:
        """Return the graph that crm_simulate writes. Raises SchedulerFailed."""
        # Keep crm_simulate's shadow CIB in memory; otherwise each run would sync it to disk.
        with _in_memory(cib) as path, \
                memory_file("graph") as graph_file, \
                tempfile.TemporaryDirectory(dir=MEMORY_DIRECTORY, prefix="mailha-prove-") as copy:
            try:
                code = self._children.run(
                    ["crm_simulate", "--quiet", "--run", "--xml-file", path,
                     "--save-graph", _path(graph_file.fileno())], timeout=TIMEOUT,
                    accept=range(256),
                    environment={**ENVIRONMENT, "CIB_shadow_dir": copy}).code
            except ChildMissing as error:
                raise ToolsMissing(error) from None
            except ChildFailed as error:
                lines = error.stderr.decode("utf-8", "replace").strip().splitlines()
                raise SchedulerFailed(
                    "Pacemaker's scheduler fails with this configuration: "
                    f"{lines[-1] if lines else error.reason}",
                    remedy="try a smaller configuration, and report the bug to Pacemaker") from None
            graph = graph_file.read()
        if not graph:
            raise SchedulerFailed(f"Pacemaker's scheduler returned no result (exit code {code})",
                                  remedy="'crm_verify -V -x FILE' shows the errors")
        return graph


@contextmanager
def _in_memory(cib: bytes) -> Iterator[str]:
    """Yield the path of an in-memory file with the CIB, so that no password reaches the disk."""
    with memory_file("cib") as file:
        file.write(cib)
        file.flush()
        yield _path(file.fileno())


def _path(descriptor: int) -> str:
    """Return the path that a child process can use to open one of our open files."""
    return f"/proc/{os.getpid()}/fd/{descriptor}"


def parse(xml: bytes) -> Graph:
    """Parse the XML of a transition graph."""
    actions: list[PlannedAction] = []
    indexes: dict[str, int] = {}
    inputs: list[list[str]] = []
    for synapse in ElementTree.fromstring(xml).iter("synapse"):
        triggers = [str(trigger.get("id")) for trigger in synapse.iterfind("inputs/trigger/*")]
        for event in synapse.iterfind("action_set/*"):
            attributes = event.find("attributes")
            values = {} if attributes is None else dict(attributes.attrib)
            primitive = event.find("primitive")
            resource = "" if primitive is None else str(primitive.get("id"))
            indexes[str(event.get("id"))] = len(actions)
            inputs.append(triggers)
            actions.append(PlannedAction(
                event.get("operation") or "", resource, event.get("on_node") or "",
                int(values.get("CRM_meta_interval", 0)),
                int(values.get("CRM_meta_op_target_rc", 0)), event.tag == "pseudo_event", values,
                digest(values) if resource else ""))
    followers: list[list[int]] = [[] for _ in actions]
    waiting = [0] * len(actions)
    for index, names in enumerate(inputs):
        for name in names:
            if name in indexes:
                followers[indexes[name]].append(index)
                waiting[index] += 1
    return Graph(actions, followers, waiting)


def digest(values: Mapping[str, str]) -> str:
    """Return the op-digest that Pacemaker would write into the history for these attributes."""
    kept = {name: value for name, value in values.items()
            if not name.startswith("CRM_meta_") and name not in _EXCLUDED_FROM_DIGEST}
    if values.get("CRM_meta_interval", "0") != "0" and "CRM_meta_timeout" in values:
        kept["CRM_meta_timeout"] = values["CRM_meta_timeout"]
    if _NEEDS_ESCAPING.search("".join(kept.values())):
        kept = {name: value.translate(_XML_ESCAPES) for name, value in kept.items()}
    inner = "".join(f' {name}="{value}"' for name, value in sorted(kept.items()))
    return hashlib.md5(f" <parameters{inner}/>\n".encode(), usedforsecurity=False).hexdigest()
