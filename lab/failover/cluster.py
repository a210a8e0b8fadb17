# SPDX-License-Identifier: GPL-2.0-or-later
"""A lab that runs the cluster of an example, and the state of that cluster."""

from __future__ import annotations

import contextlib
import socket
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Callable, Dict, FrozenSet, List, Optional, Set, Type, TypeVar
from xml.etree import ElementTree

from failover import configuration
from failover.product import Product
from failover.replication import Pairing
from twonode.lab import Lab, LabError

Result = TypeVar("Result")
Say = Callable[[str], None]

PATIENCE = 240.0
"""Default timeout in seconds for an expected event. A busy machine may take long."""

CONFIGURATION = "/root/cluster.crm"
"""Path of the configuration on the node that loads it."""


class NotInTime(Exception):
    """An expected event did not happen in time."""


def wait_for(what: str, condition: Callable[[], Result], timeout: float = PATIENCE) -> Result:
    """Return the first true result of a function. Raises NotInTime.

    what: the expected state, as in "timed out after 120 s waiting until WHAT".
    """
    begin = time.monotonic()
    while not (result := condition()):
        waited = time.monotonic() - begin
        if waited > timeout:
            raise NotInTime(f"timed out after {timeout:.0f} s waiting until {what}")
        # Each query of the cluster costs 0.1 s of CPU.
        time.sleep(min(1.0, 0.3 + waited / 10))
    return result


@dataclass(frozen=True)
class State:
    """How one node sees the cluster."""

    online: FrozenSet[str]              # full members, without nodes that are still joining
    active: Dict[str, FrozenSet[str]]   # resource -> the nodes on which it runs without failure
    failures: int                       # operations that failed and were not cleaned up
    idle: bool = True                   # no operation is pending

    def only_place(self, resource: str) -> Optional[str]:
        """Return the node on which the resource runs; None if on none or on several."""
        nodes = self.active.get(resource, frozenset())
        return next(iter(nodes)) if len(nodes) == 1 else None


def parse(crm_mon: str) -> Optional[State]:
    """Parse the XML of crm_mon. Return None if the text is not XML."""
    try:
        root = ElementTree.fromstring(crm_mon)
    except ElementTree.ParseError:
        return None
    online = {node.get("name", "") for node in root.iterfind("nodes/node")
              if node.get("online") == "true" and node.get("pending") == "false"}
    active: Dict[str, Set[str]] = {}
    for resource in root.iterfind(".//resource"):
        places = active.setdefault(resource.get("id", ""), set())
        if (resource.get("role") == "Started" and resource.get("active") == "true"
                and resource.get("failed") == "false" and _is_stable(resource)):
            places.update(node.get("name", "") for node in resource.iterfind("node"))
    return State(frozenset(online), {name: frozenset(nodes) for name, nodes in active.items()},
                 len(root.findall("failures/failure")),
                 root.find(".//resource[@pending]") is None)


def _is_stable(resource: ElementTree.Element) -> bool:
    """Return True if no operation other than a monitor is pending for a resource."""
    return resource.get("pending", "Monitoring") == "Monitoring"


class Cluster:
    """The cluster of a product's example in a lab."""

    def __init__(self, product: Product, name: str, suite: str = "", *, as_shipped: bool = False,
                 kind: Type[Lab] = Lab, **options: Any) -> None:
        """Describe the cluster; `up` creates it.

        name, suite, options: see Lab. kind: the class of the lab.
        as_shipped: use the Corosync timeouts and monitor intervals of the examples.
        """
        self.product = product
        self._as_shipped = as_shipped
        self.lab = kind(name, suite=suite or product.suite, disks=product.disks,
                        layers=product.layers, provision=[self._provision], **options)
        self.nodes = self.lab.plan.nodes
        self.text = configuration.cluster(product, self.lab.plan, as_shipped=as_shipped)
        self.resources = configuration.resources(self.text)
        self._pairing: Optional[Pairing] = None

    def up(self, say: Say = lambda line: None) -> None:
        """Boot the nodes, fill the disks, load the configuration, and wait until all resources run.

        Raises the errors of Lab.up, twonode.enter.CommandFailed, and NotInTime.
        """
        self.lab.up(wait=False, progress=say)
        say("waiting for both nodes to join the cluster")
        self.lab.wait_online()
        # Wait for the boot first: systemd empties /tmp, where a new database has temporary tables.
        self.product.prepare_shared(self.lab, say)
        say(f"loading examples/{self.product.example}/cluster.crm with the lab's addresses"
            + ("" if self._as_shipped else ", and monitors up to five times as often"))
        self.load(self.nodes[0])
        self.wait_until("all resources run", self.all_run)

    def guard(self) -> None:
        """Guard the mail server's units on the standby, as the README describes."""
        state = self.state()
        active = state.active if state is not None else {}
        for resource in self.product.guarded:
            for node in frozenset(self.nodes) - active.get(resource, frozenset(self.nodes)):
                self.lab.execute(node, ["mailha", "guards", "on", resource], timeout=120)

    def load(self, node: str) -> None:
        """Load the configuration on a node, as the example's README describes."""
        self.lab.copy_in(node, CONFIGURATION, self.text.encode())
        self.lab.execute(node, ["crm", "configure", "load", "update", CONFIGURATION], timeout=120)

    def state(self, seen_by: Optional[str] = None) -> Optional[State]:
        """Return the state as one node sees it, by default the first that responds; else None."""
        for node in [seen_by] if seen_by else self.running_nodes():
            try:
                result = self.lab.execute(node, ["crm_mon", "-1", "--output-as=xml"], timeout=20,
                                          check=False)
            except (LabError, subprocess.TimeoutExpired):
                continue
            state = parse(result.stdout)
            if state is not None:
                return state
        return None

    def running_nodes(self) -> List[str]:
        """Return the nodes that have power and have been booted."""
        return [node for node, facts in self.lab.status()["nodes"].items()
                if facts["power"] == "on"]

    def all_run(self, on: Optional[str] = None, *, of: str = "") -> Optional[State]:
        """Return the state if every resource runs where it should, else None.

        on: the node on which the groups must run; None for any one node.
        of: apply `on` only to this resource.
        """
        state = self.state(on)
        if state is None or state.online != frozenset(self.nodes):
            return None
        if of and state.only_place(of) != on:
            return None
        return state if self._runs(state, frozenset(self.nodes), None if of else on) else None

    def survivor_runs(self, survivor: str) -> Optional[State]:
        """Return the state if every resource runs on the survivor, whatever the other node does."""
        state = self.state(survivor)
        if state is None or not self._runs(state, frozenset([survivor]), survivor):
            return None
        return state

    def _runs(self, state: State, clones: FrozenSet[str], on: Optional[str]) -> bool:
        """Return True if the clones run on `clones`, and all else on exactly one node."""
        for resource in self.resources:
            places = state.active.get(resource, frozenset())
            if resource in self.product.everywhere:
                if not places >= clones:
                    return False
            elif len(places) != 1 or (on is not None and places != {on}):
                return False
        return True

    def connect(self, address: str, port: int, timeout: float) -> socket.socket:
        """Connect from outside to a floating address. Raises OSError for every failure."""
        try:
            return self.lab.connect(address, port, timeout)
        except LabError as error:
            raise OSError(str(error)) from error

    def clean_up(self) -> None:
        """Clean up all failures, as an administrator does after a repair."""
        # A cleanup during a resource's first monitor removes it from the executor. The transition
        # then waits two minutes for the result. But a first monitor that has failed stays pending
        # until the cleanup, so a timeout here is not an error.
        with contextlib.suppress(NotInTime):
            self.wait_until("no operation is pending", self.is_idle, timeout=PATIENCE / 3)
        node = self.running_nodes()[0]
        self.lab.execute(node, ["crm_resource", "--wait", "--timeout", "60s"], timeout=90,
                         check=False)
        self.lab.execute(node, ["crm_resource", "--cleanup"], timeout=60)
        self.wait_until("the failures are cleaned up", self._has_no_failures)

    def is_idle(self) -> bool:
        """Return True if no operation is pending in the cluster."""
        state = self.state()
        return state is not None and state.idle

    def _has_no_failures(self) -> bool:
        state = self.all_run()
        return state is not None and state.failures == 0

    def wait_until(self, what: str, condition: Callable[[], Result], *,
                   timeout: float = PATIENCE) -> Result:
        """Call wait_for(), and add the state of the cluster to a NotInTime."""
        try:
            return wait_for(what, condition, timeout)
        except NotInTime as error:
            raise NotInTime(f"{error}; cluster state: {self.summary()}") from None

    def summary(self) -> str:
        """Return the state of the cluster in one line."""
        state = self.state()
        if state is None:
            return "no node responds"
        stopped = [name for name in self.resources if not state.active.get(name)]
        return (f"online: {', '.join(sorted(state.online)) or 'none'}; "
                f"not running: {', '.join(stopped) or 'none'}; {state.failures} failures")

    def _provision(self, node: str, disk: Path) -> None:
        self.product.provision(node, disk, self.lab.plan)
        if self.product.over:
            if self._pairing is None:
                with tempfile.TemporaryDirectory() as place:
                    self._pairing = Pairing(Path(place), {
                        name: self.lab.plan.address(name) for name in self.nodes})
            self._pairing.provision(node, disk)
        configuration.install(disk, [configuration.SECRET, *self.product.node_files])
        if self._as_shipped:
            path = disk / "etc/corosync/corosync.conf"
            path.write_text(configuration.with_shipped_timeouts(path.read_text()))
