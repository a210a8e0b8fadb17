# SPDX-License-Identifier: GPL-2.0-or-later
"""The state of the whole cluster, from Pacemaker, the journals, systemd and the kernel."""

from __future__ import annotations

import html
import re
import subprocess
import time
from typing import Callable, Dict, FrozenSet, List, NamedTuple, Optional, TypeVar
from xml.etree import ElementTree

from failover import record
from failover.cluster import Cluster, State
from failover.products.kopano import KOPANO
from failover.record import Happening
from kopano.layout import SERVICES
from twonode.lab import LabError

Result = TypeVar("Result")

UNITS = tuple(f"kopano-{service}" for service in SERVICES)


SAME_FENCING = 3.0
"""Entries in two logs within this many seconds refer to the same fencing."""


class Failure(NamedTuple):
    """One failed or degraded operation, as crm_mon lists it."""

    resource: str
    task: str
    node: str
    code: int
    reason: str


class Process(NamedTuple):
    """The main process of a unit: its pid, and when systemd started it."""

    number: str
    started: str


class ClusterView:
    """Query the cluster, and wait for its states.

    nodes: the names of the nodes.
    began: logs are read from this time on, in seconds since the epoch.
    """

    def __init__(self, cluster: Cluster) -> None:
        """Observe a cluster from now on."""
        self.cluster = cluster
        self.lab = cluster.lab
        self.nodes = cluster.nodes
        self.began = time.time()

    def run(self, *argv: str, node: Optional[str] = None, timeout: float = 60.0,
            input: Optional[str] = None, check: bool = True) -> str:
        """Run a command on a node, or on the first that has power, and return what it printed."""
        place = node or self.cluster.running_nodes()[0]
        return self.lab.execute(place, list(argv), timeout=timeout, input=input,
                                check=check).stdout

    # -- state --------------------------------------------------------------------------------

    @property
    def active(self) -> str:
        """The node on which Kopano runs."""
        return self.place_of(KOPANO)

    def in_charge(self) -> str:
        """Return Pacemaker's designated controller (DC)."""
        def query() -> Optional[str]:
            match = re.search(r"is: (\S+)", self.run("crmadmin", "--dc_lookup"))
            return match.group(1) if match else None

        return self.wait_until("a DC is elected", query)

    def other(self, node: str) -> str:
        """Return the other node."""
        return next(name for name in self.nodes if name != node)

    def place_of(self, resource: str) -> str:
        """Wait until a resource runs on exactly one node, and return that node.

        On a very busy machine a monitor may have timed out, and a recovery may be in progress.
        """
        def query() -> Optional[str]:
            state = self.cluster.state()
            return state.only_place(resource) if state is not None else None

        return self.wait_until(f"{resource} runs in one place", query)

    def state(self, seen_by: Optional[str] = None) -> State:
        """Return the cluster's state, from the given node or the first that responds."""
        return self.wait_until("the cluster reports its state",
                               lambda: self.cluster.state(seen_by))

    def failures(self, seen_by: Optional[str] = None) -> List[Failure]:
        """Return the failed and degraded operations that crm_mon lists."""
        root = ElementTree.fromstring(
            self.run("crm_mon", "-1", "--output-as=xml", node=seen_by))
        failures = []
        for element in root.iterfind("failures/failure"):
            match = re.fullmatch(r"(.+)_([a-z-]+)_\d+", element.get("op_key", ""))
            assert match is not None, element.attrib
            failures.append(Failure(match.group(1), match.group(2), element.get("node", ""),
                                    int(element.get("exitcode", "-1")),
                                    # Pacemaker 2.1 escapes it twice.
                                    html.unescape(element.get("exitreason", ""))))
        return failures

    def await_failure(self, resource: str, task: str, *, node: str, code: int,
                      reason: str = "") -> Failure:
        """Wait until crm_mon lists this failure. reason: a pattern for the exit reason."""
        def query() -> Optional[Failure]:
            for failure in self.failures():
                if (failure[:4] == (resource, task, node, code)
                        and re.search(reason, failure.reason)):
                    return failure
            return None

        return self.wait_until(f"{task} of {resource} on {node} returns {code} ({reason})", query)

    def reasons(self, resource: str, task: str, node: str) -> str:
        """Return the exit reasons that crm_mon lists for an operation on a node.

        More than one monitor may have detected the failure before the recovery began.
        """
        reasons = [failure.reason
                   for failure in self.failures() if failure[:3] == (resource, task, node)]
        assert reasons, f"no failed {task} of {resource} on {node} is listed"
        return "; ".join(reasons)

    def fail_count(self, resource: str, node: str) -> int:
        """Return the fail count of a resource on a node. A failed start counts as a million."""
        output = self.run("crm_failcount", "--query", "-r", resource, "-N", node)
        match = re.search(r"value=(\d+|INFINITY)", output)
        assert match is not None, output
        return 1_000_000 if match.group(1) == "INFINITY" else int(match.group(1))

    def last_result(self, resource: str, interval: int, node: str) -> int:
        """Return the exit code of the recurring monitor with this interval, in seconds."""
        path = (f"//node_state[@uname='{node}']"
                f"//lrm_rsc_op[@id='{resource}_monitor_{interval * 1000}']")
        root = ElementTree.fromstring(self.run("cibadmin", "--query", "--xpath", path))
        return int(root.get("rc-code", "-1"))

    def happenings(self, *kinds: str, witness: Optional[str] = None) -> List[Happening]:
        """Return this test's events from the nodes' logs, optionally only of these kinds."""
        events = record.since(self.lab, self.cluster.running_nodes(), self.began,
                              witness or self.nodes[0])
        return [event for event in events if not kinds or event.kind in kinds]

    def fenced(self) -> List[str]:
        """Return the target of each fencing in this test, in order."""
        seen = sorted((event.when, event.subject) for node in self.cluster.running_nodes()
                      for event in self.happenings("fenced", witness=node))
        # Each node logs a slightly different time. No node boots and is fenced again in seconds.
        return [subject for number, (when, subject) in enumerate(seen)
                if not any(subject == other and when - earlier < SAME_FENCING
                           for earlier, other in seen[:number])]

    def fencings(self, node: str, seen_by: str) -> List[str]:
        """Return how the latest attempts to fence a node ended: "success", "failed", "pending"."""
        root = ElementTree.fromstring(
            self.run("crm_mon", "-1", "--output-as=xml", node=seen_by))
        return [event.get("status", "") for event in root.iterfind("fence_history/fence_event")
                if event.get("target") == node]

    def pids(self, node: str, program: str) -> List[str]:
        """Return the pids of all processes of a program."""
        return self.run("pidof", "-x", program, node=node, check=False).split()

    def processes(self, node: str) -> Dict[str, Process]:
        """Return the main process of each unit of Kopano that runs on a node."""
        output = self.run("systemctl", "show", "-p",
                          "Id,MainPID,ExecMainStartTimestampMonotonic", *UNITS, node=node)
        processes = {}
        for block in output.strip().split("\n\n"):
            facts = dict(line.split("=", 1) for line in block.splitlines())
            if facts["MainPID"] != "0":
                processes[facts["Id"].replace(".service", "")] = Process(
                    facts["MainPID"], facts["ExecMainStartTimestampMonotonic"])
        return processes

    def journal(self, node: str, *units: str) -> str:
        """Return a node's journal for some units since the test began, across reboots."""
        return self.run("journalctl", "--no-pager", "-o", "cat", f"--since=@{self.began:.6f}",
                        *[f"--unit={unit}" for unit in units], node=node)

    def links_down(self, node: str) -> bool:
        """Return True if a node's corosync has lost a link to the other node."""
        return "disconnected" in self.run("corosync-cfgtool", "-s", node=node)

    def mounts(self, node: str) -> List[str]:
        """Return the mount points of the shared disks on a node."""
        return re.findall(r"^/dev/san-\S+ (\S+)", self.run("cat", "/proc/mounts", node=node),
                          re.MULTILINE)

    def nodes_in_state(self, state: str) -> FrozenSet[str]:
        """Return the nodes that crm_mon shows in a state, such as "standby"."""
        root = ElementTree.fromstring(self.run("crm_mon", "-1", "--output-as=xml"))
        return frozenset(node.get("name", "") for node in root.iterfind("nodes/node")
                         if node.get(state) == "true")

    # -- waiting ------------------------------------------------------------------------------

    def wait_until(self, what: str, condition: Callable[[], Optional[Result]]) -> Result:
        """Return the result of `condition` as soon as it is true; raise NotInTime otherwise.

        If a node dies during a query, the query is repeated.
        """
        def attempt() -> Optional[Result]:
            try:
                return condition()
            except (LabError, subprocess.SubprocessError, ElementTree.ParseError):
                return None

        result = self.cluster.wait_until(what, attempt)
        assert result is not None
        return result

    def all_run(self, on: Optional[str] = None) -> None:
        """Wait until both nodes are online and everything runs, optionally on a given node."""
        self.wait_until(f"everything runs{f' on {on}' if on else ''}, with both nodes",
                        lambda: self.cluster.all_run(on))

    def kopano_runs(self, on: str) -> None:
        """Wait until everything runs, with both nodes, and assert that Kopano is on this one."""
        self.all_run()
        assert self.active == on

    def survivor_runs(self, survivor: str) -> None:
        """Wait until everything runs on one node, regardless of the other node."""
        self.wait_until(f"{survivor} runs everything",
                        lambda: self.cluster.survivor_runs(survivor))

    def wait_until_idle(self) -> None:
        """Wait until the cluster is idle."""
        # `crm_resource --wait` does the same, but takes at least two seconds.
        self.wait_until("the cluster is idle", self.idle)

    def idle(self) -> bool:
        """Return True if no action is in progress and the scheduler plans none."""
        # Skip the summary before the transition, which also lists impossible actions.
        plan = re.search(r"^Executing cluster transition:(.*)^Revised", self.run(
            "crm_simulate", "--live-check", "--simulate"), re.DOTALL | re.MULTILINE | re.IGNORECASE)
        return plan is not None and "*" not in plan.group(1)
