# SPDX-License-Identifier: GPL-2.0-or-later
"""A simulated node with a faulty BMC and a fake clock, and helpers that call a fence agent."""

from __future__ import annotations

import contextlib
import os
import tempfile
from typing import Any, Callable, Dict, List, Mapping, Optional, Tuple

from mailha.fencing import fence_ipmi
from mailha.fencing.declaration import FenceAgent
from mailha.fencing.failures import FencingFailed
from mailha.fencing.log import FenceLog
from mailha.fencing.run import FenceCall

FENCER = {"PCMK_service": "pacemaker-fenced"}
"""The environment of an agent that Pacemaker's fencer has started."""


class Clock:
    """A clock that advances only in sleep(), or while the BMC handles a request."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.sleeps: List[float] = []

    def __call__(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        assert seconds >= 0
        self.sleeps.append(seconds)
        self.now += seconds


class Node:
    """A node and its BMC.

    is_on: the power state.
    obeys: whether a power command has an effect.
    events: the events in order, each with its time.
    login_failures, read_failures, command_failures: raised one per request; None means success.
    takes: the duration of each request in seconds.
    after: called before each reply.
    """

    def __init__(self, is_on: bool = True) -> None:
        self.clock = Clock()
        self.is_on = is_on
        self.obeys = True
        self.takes = 0.01
        self.events: List[Tuple[str, float]] = []
        self.login_failures: List[Optional[FencingFailed]] = []
        self.read_failures: List[Optional[FencingFailed]] = []
        self.command_failures: List[Optional[FencingFailed]] = []
        self.readings: List[bool] = []
        self.after: Callable[[], None] = lambda: None
        self.passwords: List[str] = []
        self.open_sessions = 0

    def count(self, name: str) -> int:
        """Return how often an event occurred."""
        return sum(1 for event, _ in self.events if event == name)

    def times(self, name: str) -> List[float]:
        """Return the times of an event, in seconds from the beginning."""
        return [when - 1000.0 for event, when in self.events if event == name]

    def names(self) -> List[str]:
        """Return the names of all events in order."""
        return [event for event, _ in self.events]

    def happens(self, name: str, failures: List[Optional[FencingFailed]]) -> None:
        """Record a request, and raise the next failure in the list if there is one."""
        self.clock.now += self.takes
        self.after()
        failure = failures.pop(0) if failures else None
        self.events.append((name if failure is None else f"{name} failed", self.clock.now))
        if failure is not None:
            raise failure

    def connect(self, settings: Any) -> Session:
        """Log in. This is the connect function of the FenceAgent."""
        self.passwords.append(settings.secret("password"))
        self.happens("login", self.login_failures)
        self.open_sessions += 1
        return Session(self)


class Session:
    """A session with the BMC."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def is_on(self) -> bool:
        self._node.happens("read", self._node.read_failures)
        return self._node.readings.pop(0) if self._node.readings else self._node.is_on

    def poll_power(self) -> Optional[bool]:
        return self._node.is_on

    def set_power(self, on: bool) -> None:
        self._node.happens("on" if on else "off", self._node.command_failures)
        if self._node.obeys:
            self._node.is_on = on

    def close(self) -> None:
        self._node.open_sessions -= 1
        self._node.events.append(("close", self._node.clock.now))


class Result:
    """The exit code and output of a call."""

    def __init__(self, code: int, stdout: str, stderr: str, logged: str) -> None:
        self.code = code
        self.stdout = stdout
        self.stderr = stderr
        self.logged = logged

    @property
    def everything(self) -> str:
        return self.stdout + self.stderr + self.logged


def agent_for(node: Node, like: FenceAgent = fence_ipmi.AGENT,
              missing: Optional[FencingFailed] = None) -> FenceAgent:
    """Return an agent like fence_ipmi that connects to the simulated node."""
    return FenceAgent(like.name, short=like.short, long=like.long, vendor_url=like.vendor_url,
                      options=like.options, connect=node.connect, check=like.check,
                      missing=missing)


def call(node: Node, texts: Optional[Mapping[str, str]] = None, *, stdin: Optional[bytes] = None,
         arguments: Tuple[str, ...] = (), environment: Optional[Dict[str, str]] = None,
         agent: Optional[FenceAgent] = None) -> Result:
    """Call the agent with name=value lines, or with bytes on stdin, or with arguments."""
    if stdin is None:
        stdin = "".join(f"{name}={value}\n" for name, value in (texts or {}).items()).encode()
    log = RecordingLog("fence_ipmi")
    with contextlib.ExitStack() as stack:
        files = [stack.enter_context(tempfile.TemporaryFile()) for _ in range(3)]
        files[0].write(stdin)
        files[0].seek(0)
        for number, file in enumerate(files):       # in place of stdin, stdout and stderr
            before = os.dup(number)
            stack.callback(os.close, before)
            stack.callback(os.dup2, before, number)
            os.dup2(file.fileno(), number)
        code = FenceCall(agent or agent_for(node), arguments,
                         FENCER if environment is None else environment, log,
                         clock=node.clock, sleep=node.clock.sleep).perform()
        outputs = []
        for file in files[1:]:
            file.seek(0)
            outputs.append(file.read().decode())
    return Result(code, outputs[0], outputs[1], "".join(line + "\n" for line in log._lines))


class RecordingLog(FenceLog):
    """A log that keeps its syslog lines for the test."""

    def _to_syslog(self, level: str, line: str) -> None:
        self._lines.append(f"{level}: {line}")


GOOD = {"ip": "192.0.2.7", "username": "fencer", "password": "horse battery"}
"""The options that every device definition has."""


def off(node: Node, **more: str) -> Result:
    """Power the node off as Pacemaker does."""
    return call(node, {**GOOD, "action": "off", "nodename": "bob", "node": "bob", **more})
