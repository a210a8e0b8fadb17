# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:kopano may be killed at any moment, and the next action recovers.

At a timeout, Pacemaker kills the agent with SIGKILL and calls stop. These tests kill it before its
first change to the machine, before the second, and so on to the last. Between two changes the agent
only reads, so this covers every possible moment.
"""

from __future__ import annotations

import itertools
from typing import Any, Callable, Iterator, List

import pytest
from kopano_machine import ADDRESS, RESOURCE, unit
from kopano_node import DATABASE, VERSION, Node

from mailha.common import errors
from mailha.node.packages import Version
from mailha.products.kopano import agent
from mailha.services import release
from mailha.services.stop import SIGNALLED_DIRECTORY

NAMES = ("server", "gateway")
PARTS = ("clock", "files", "processes", "cgroups", "systemd", "sockets", "children")
READ_ONLY = frozenset((
    "monotonic", "wall", "exists", "modified", "names", "read", "all", "find",
    "find_each", "is_same", "age", "populated", "processes", "running", "units", "job_state",
    "state", "listeners", "unix_listeners", "owned_inodes", "local_addresses"))
"""The calls that change nothing. Every other call is a step."""


LONG = 1_000_000
"""More steps than any action needs."""


class Killed(BaseException):
    """Simulates SIGKILL. No handler may run, so it is not an Exception."""


class KillingMachine:
    """A machine that kills the agent after a number of steps. Later calls have no effect.

    watch: called before each step.
    """

    def __init__(self, machine: Any, steps: int, watch: Callable[[], None]) -> None:
        self.root = machine.root
        self.steps = steps
        self._watch = watch
        for name in PARTS:
            setattr(self, name, _Part(self, getattr(machine, name)))

    def step(self) -> None:
        """Take one step, or raise Killed. A killed process cannot clean up."""
        self._watch()
        self.steps -= 1
        if self.steps < 0:
            raise Killed


class _Part:
    """Wraps one part of the machine and counts its steps."""

    def __init__(self, owner: KillingMachine, part: Any) -> None:
        self._owner, self._part = owner, part

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._part, name)
        if not callable(value) or name in READ_ONLY and self._owner.steps > 0:
            return value

        def stepping(*arguments: Any, **named: Any) -> Any:
            self._owner.step()
            return value(*arguments, **named)
        return stepping


def act(node: Node, action: str, machine: Any = None) -> None:
    """Call the handler of an action directly, so that nothing catches Killed."""
    declared = agent.AGENT.action(action)
    assert declared is not None
    handler: Callable[..., None] = declared.handler
    handler(node.handler_call(action), machine or node.machine)


def survives(node: Node, action: str, steps: int,
             watch: Callable[[], None] = lambda: None) -> bool:
    """Call the agent and kill it after this many steps. Return True if it finished before."""
    try:
        act(node, action, KillingMachine(node.machine, steps, watch))
    except Killed:
        node.machine.files.locked.clear()       # the kernel releases a dead process's locks
        return False
    return True


def start(node: Node) -> None:
    act(node, "start")
    assert node.alive() == sorted(NAMES) and node.is_marked()


def stop(node: Node) -> None:
    """Assert that a stop succeeds and leaves nothing behind."""
    act(node, "stop")
    assert node.alive() == [] and not node.is_marked()
    assert not node.machine.files.exists(f"{SIGNALLED_DIRECTORY}/{RESOURCE}")
    assert node.machine.files.locked == set()
    with pytest.raises(errors.NotRunning):
        act(node, "monitor")


@pytest.fixture
def nodes(make_node: Callable[..., Node]) -> Callable[..., Node]:
    """Return a function that creates a node with two services that start and stop slowly."""
    def make(manager: str = "systemd") -> Node:
        node = make_node(names=NAMES)
        node.parameters["manager"] = manager
        node.in_cluster = False         # the cluster is queried before any change
        for name in NAMES:
            program = node.machine.children.programs[f"/usr/sbin/kopano-{name}"]
            program.listen_after, program.term_takes = 0.2, 0.3
        return node
    return make


def snapshot(node: Node) -> object:
    """Return the state that the next action could see: files, units, processes and listeners."""
    machine = node.machine
    units = [(service.active, service.sub, service.job)
             for service in (unit(machine, name) for name in NAMES)]
    processes = [(running.program.executable, running.state, running.terms, sorted(
        map(str, running.open))) for running in machine.processes.table.values()]
    return repr((sorted(node.state().items()), units, processes))


def killed_nodes(nodes: Callable[[], Node], before: str, action: str) -> Iterator[Node]:
    """Yield nodes on which the agent was killed, each in a different state.

    before: an action that succeeds first, "" for none. On the last node, the agent has finished.
    """
    def prepared() -> Node:
        node = nodes()
        if before:
            act(node, before)
        return node

    seen = set()
    moments: List[int] = []
    steps = itertools.count()

    def watch() -> None:
        step, state = next(steps), snapshot(first)
        if state not in seen:
            seen.add(state)
            moments.append(step)

    first = prepared()
    assert survives(first, action, LONG, watch)
    assert next(steps) > 15 and len(moments) >= 5
    for moment in moments:
        node = prepared()
        assert not survives(node, action, moment)
        yield node
    node = prepared()
    assert survives(node, action, LONG)
    yield node


def assert_probe_is_right(node: Node) -> None:
    """Assert that a probe reports "not running" if and only if no process runs."""
    try:
        act(node, "monitor")
        stopped = False
    except errors.NotRunning:
        stopped = True
    except errors.Failed:
        stopped = False
    assert stopped == (node.alive() == [])


@pytest.mark.parametrize("manager", ["systemd", "direct"])
def test_killed_start_can_be_stopped_and_repeated(nodes: Callable[..., Node], manager: str) -> None:
    for node in killed_nodes(lambda: nodes(manager), "", "start"):
        assert_probe_is_right(node)
        stop(node)
        start(node)


@pytest.mark.parametrize("manager", ["systemd", "direct"])
def test_killed_stop_succeeds_the_next_time(nodes: Callable[..., Node], manager: str) -> None:
    for node in killed_nodes(lambda: nodes(manager), "start", "stop"):
        assert_probe_is_right(node)
        processes = list(node.machine.processes.table.values())
        stop(node)
        assert all(running.terms <= 1 for running in processes), "a second one aborts an upgrade"
        start(node)


def test_killed_partial_start_leaves_running_services_alone(nodes: Callable[[], Node]) -> None:
    def half() -> Node:
        node = nodes()
        act(node, "start")
        node.machine.processes.table[node.processes("gateway")[0].pid].die()
        return node

    for node in killed_nodes(half, "", "start"):
        server = node.processes("server")[0].pid
        start(node)
        assert node.processes("server")[0].pid == server
        stop(node)


def test_approval_of_a_newer_release_survives_a_killed_start(nodes: Callable[[], Node]) -> None:
    """Either the approval still exists or the version is recorded."""
    def upgraded() -> Node:
        node = nodes()
        machine: Any = node.machine
        release.write(machine, str(node.data), release.Record(
            "kopano", Version("8.6.9.0-1"), "bob", 1_600_000_000.0), 5.0)
        release.accept(machine, RESOURCE, Version(VERSION))
        return node

    for node in killed_nodes(upgraded, "", "start"):
        stop(node)
        start(node)


def test_start_succeeds_after_power_loss_during_a_start(nodes: Callable[[], Node]) -> None:
    for node in killed_nodes(nodes, "", "start"):
        node.machine.reboot()
        node.machine.files.directories |= {"/run/kopano", "/var/run/kopano"}
        node.machine.mount(str(node.data))
        node.machine.sockets.addresses |= {ADDRESS, DATABASE[0]}
        node._add_database()
        with pytest.raises(errors.NotRunning):
            act(node, "monitor")
        start(node)
