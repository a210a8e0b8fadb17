# SPDX-License-Identifier: GPL-2.0-or-later
"""Run the administrator's command that makes the provider route an address to this node.

The agent writes a request, and starts a unit. The unit runs the command until it succeeds, and
records its progress. The command's output may contain a token, so it goes only to a file that root
alone can read.
"""

from __future__ import annotations

import contextlib
import json
import signal
from typing import Callable, NamedTuple

from mailha.agent.state_file import StateFile
from mailha.cluster import pacemaker
from mailha.common import errors
from mailha.node import cgroups
from mailha.node.commands import (
    ENVIRONMENT,
    ChildFailed,
    ChildMissing,
    ChildTimedOut,
    describe_exit,
)
from mailha.node.machine import Machine

AGENT = "ocf:mailha:address-command"
DIRECTORY = "/run/mailha/address-command"

PAUSES = (5, 10, 20, 40, 60, 120, 300)
"""Seconds after each failure; the last value repeats. Providers ban clients that ask too often."""

MAX_REPEATS = 3
"""How often a successful command is repeated while the address stays unreachable."""

RETEST_INTERVAL = 86400
"""Seconds after which a successful command runs again, to find an expired token in time."""

MOVING, MOVED, FAILING = "moving", "moved", "failing"
"""FAILING: the command has moved the address, but a later run has failed."""

QUERY_TIMEOUT = 5.0


class MoveRequest(NamedTuple):
    """What the start of the resource has ordered.

    since: the time of that start, in seconds since 1970. It identifies the request.
    """

    ip: str
    command: str
    node: str
    timeout: float
    since: float


class MoveProgress(NamedTuple):
    """How far the unit is.

    problem: why the command has not succeeded, as a predicate; "" after a success.
    time: when its last run ended, on the monotonic clock.
    repeats: how often it was repeated because the address was unreachable.
    has_moved: True if a run has succeeded since the start or the last repeat.
    """

    problem: str = "has not finished"
    time: float = 0.0
    repeats: int = 0
    has_moved: bool = False

    @property
    def state(self) -> str:
        """MOVING, MOVED or FAILING."""
        if not self.problem:
            return MOVED
        return FAILING if self.has_moved else MOVING


def attribute(resource: str) -> str:
    """Return the node attribute with the value "SINCE STATE"."""
    return f"mailha-move-{resource}"


def unit(resource: str) -> str:
    """Return the unit that runs the command."""
    return f"mailha-address@{resource}.service"


def output_file(resource: str) -> str:
    """Return the file with the output of the command's last run."""
    return f"{DIRECTORY}/{resource}.output"


class AddressMove:
    """The move for one resource on this node. The methods can raise errors.Failed."""

    def __init__(self, machine: Machine, resource: str) -> None:
        self._machine = machine
        self._resource = resource
        self._state = StateFile(machine, DIRECTORY, resource)
        self._progress_file = f"{self._state.path}.progress"
        self._unit = unit(resource)

    def request(self) -> MoveRequest | None:
        """Return the request; None if the resource is stopped."""
        return MoveRequest(**json.loads(self._state.read())) if self._state.is_set() else None

    def progress(self) -> MoveProgress:
        """Return what the unit has recorded."""
        try:
            return MoveProgress(**json.loads(self._machine.files.read(self._progress_file)))
        except FileNotFoundError:
            return MoveProgress()

    def begin(self, request: MoveRequest) -> None:
        """Record a request, and start the unit."""
        self._machine.files.remove(self._progress_file)
        self._state.write(json.dumps(request._asdict()).encode())
        self.publish()
        # systemd may not have noticed yet that the last stop has killed the unit.
        self._machine.systemd.restart(self._unit)

    def resume(self) -> None:
        """Start the unit, unless it is running."""
        if not self._machine.cgroups.populated(cgroups.default_path(self._unit)):
            self._machine.systemd.start(self._unit)

    def end(self) -> str:
        """Withdraw the request, and kill the unit. Return a warning, or ""."""
        machine, warning = self._machine, self._state.clear()
        deadline = machine.clock.monotonic() + QUERY_TIMEOUT
        while pids := machine.cgroups.processes(cgroups.default_path(self._unit)):
            if machine.clock.monotonic() > deadline:
                return f"process {pids[0]} of {self._unit} has survived SIGKILL"
            for process in filter(None, map(machine.processes.read, pids)):
                machine.processes.signal(process, signal.SIGKILL)
            machine.clock.sleep(0.05)
        self.publish()
        return warning

    def publish(self) -> None:
        """Show the state to both nodes. The timer repeats this, so a failure is ignored."""
        request, value = self.request(), ""
        if request:
            value = f"{request.since} {self.progress().state}"
        with contextlib.suppress(errors.Failed):
            pacemaker.set_attribute(self._machine, attribute(self._resource), value, QUERY_TIMEOUT)

    def repeat(self) -> bool:
        """Run a successful command again, if the limits allow it. Return True if so."""
        request, progress = self.request(), self.progress()
        if request is None or progress.problem or progress.repeats >= MAX_REPEATS:
            return False
        if self._machine.clock.monotonic() - progress.time < request.timeout:
            return False
        self._record(MoveProgress(repeats=progress.repeats + 1))
        self.resume()
        return True

    def retest_if_due(self) -> None:
        """Run the command again if its last success is old. The address stays where it is."""
        progress = self.progress()
        age = self._machine.clock.monotonic() - progress.time
        if progress.state == MOVED and age > RETEST_INTERVAL:
            self.resume()

    def reset_repeats(self) -> None:
        """Allow new repeats, because the address has been reached."""
        progress = self.progress()
        if progress.repeats and not progress.problem:
            self._record(progress._replace(repeats=0))

    def run(self, log: Callable[[str], None]) -> None:
        """Run the command until it succeeds or the resource stops. This is the unit's work."""
        clock, pauses = self._machine.clock, iter(PAUSES)
        while request := self.request():
            problem = self.attempt(request)
            if not problem:
                log(f"{request.command} has moved {request.ip} to {request.node}")
                return
            pause = next(pauses, PAUSES[-1])
            log(f"{request.command} {problem}; next attempt in {pause} s")
            clock.sleep(pause)

    def attempt(self, request: MoveRequest) -> str:
        """Run the command once, and return the problem."""
        problem = ""
        try:
            result = self._machine.children.run(
                [request.command, request.ip, request.node],
                timeout=request.timeout,
                environment={**ENVIRONMENT, "HOME": "/root"},
            )
            output = result.stdout + result.stderr
        except ChildFailed as error:  # its text quotes the output, so it is not used
            output = error.stdout + error.stderr
            if isinstance(error, ChildTimedOut):
                problem = f"timed out after {request.timeout:g} s"
            elif isinstance(error, ChildMissing) or error.exit_code is None:
                problem = "is missing or cannot be executed"
            else:
                problem = describe_exit(error.exit_code)
            output += f"mailha: {request.command} {problem}\n".encode()
        self._machine.files.write_atomic(output_file(self._resource), output[-65536:], 0o600)
        before, now = self.progress(), self._machine.clock.monotonic()
        self._record(MoveProgress(problem, now, before.repeats, before.has_moved or not problem))
        return problem

    def _record(self, progress: MoveProgress) -> None:
        document = json.dumps(progress._asdict()).encode()
        self._machine.files.write_atomic(self._progress_file, document)
        self.publish()
