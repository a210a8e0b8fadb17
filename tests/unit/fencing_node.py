# SPDX-License-Identifier: GPL-2.0-or-later
"""A node with a controller that can misbehave, a clock that only moves when somebody waits, and
calls of a fence agent against them.
"""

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
    """Seconds that pass only while somebody sleeps, or when a controller takes its time."""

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
    """A node and its controller.

    is_on: the power. obeys: whether an order has an effect. events: what happened, in order, with
    the time. login_failures, read_failures, order_failures: raised one after the other, None for
    "not this time". takes: seconds that each answer takes. after: called before each answer.
    """

    def __init__(self, is_on: bool = True) -> None:
        self.clock = Clock()
        self.is_on = is_on
        self.obeys = True
        self.takes = 0.01
        self.events: List[Tuple[str, float]] = []
        self.login_failures: List[Optional[FencingFailed]] = []
        self.read_failures: List[Optional[FencingFailed]] = []
        self.order_failures: List[Optional[FencingFailed]] = []
        self.readings: List[bool] = []
        self.after: Callable[[], None] = lambda: None
        self.passwords: List[str] = []
        self.open_sessions = 0

    def count(self, what: str) -> int:
        """Return how often something happened."""
        return sum(1 for event, _ in self.events if event == what)

    def times(self, what: str) -> List[float]:
        """Return when something happened, in seconds from the beginning."""
        return [when - 1000.0 for event, when in self.events if event == what]

    def names(self) -> List[str]:
        """Return what happened, in order."""
        return [event for event, _ in self.events]

    def happens(self, what: str, failures: List[Optional[FencingFailed]]) -> None:
        """Let something happen, or fail."""
        self.clock.now += self.takes
        self.after()
        failure = failures.pop(0) if failures else None
        self.events.append((what if failure is None else f"{what} failed", self.clock.now))
        if failure is not None:
            raise failure

    def connect(self, settings: Any) -> Session:
        """Log in; what a FenceAgent calls."""
        self.passwords.append(settings.secret("password"))
        self.happens("login", self.login_failures)
        self.open_sessions += 1
        return Session(self)


class Session:
    """A session with the controller."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def is_on(self) -> bool:
        self._node.happens("read", self._node.read_failures)
        return self._node.readings.pop(0) if self._node.readings else self._node.is_on

    def poll_power(self) -> Optional[bool]:
        return self._node.is_on

    def set_power(self, on: bool) -> None:
        self._node.happens("on" if on else "off", self._node.order_failures)
        if self._node.obeys:
            self._node.is_on = on

    def close(self) -> None:
        self._node.open_sessions -= 1
        self._node.events.append(("close", self._node.clock.now))


class Said:
    """What came out of a call."""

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
    """Return fence_ipmi, but for this node."""
    return FenceAgent(like.name, short=like.short, long=like.long, vendor_url=like.vendor_url,
                      options=like.options, connect=node.connect, check=like.check,
                      missing=missing)


def call(node: Node, texts: Optional[Mapping[str, str]] = None, *, stdin: Optional[bytes] = None,
         arguments: Tuple[str, ...] = (), environment: Optional[Dict[str, str]] = None,
         agent: Optional[FenceAgent] = None) -> Said:
    """Call the agent with name=value lines, or with bytes on stdin, or with arguments."""
    if stdin is None:
        stdin = "".join(f"{name}={value}\n" for name, value in (texts or {}).items()).encode()
    log = Recorded("fence_ipmi")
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
        said = []
        for file in files[1:]:
            file.seek(0)
            said.append(file.read().decode())
    return Said(code, said[0], said[1], "".join(line + "\n" for line in log._lines))


class Recorded(FenceLog):
    """A log whose lines for the system's log can be looked at."""

    def _to_syslog(self, level: str, line: str) -> None:
        self._lines.append(f"{level}: {line}")


GOOD = {"ip": "192.0.2.7", "username": "fencer", "password": "horse battery"}
"""What every definition has."""


def off(node: Node, **more: str) -> Said:
    """Switch the node off as Pacemaker does."""
    return call(node, {**GOOD, "action": "off", "nodename": "bob", "node": "bob", **more})
