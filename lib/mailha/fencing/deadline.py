# SPDX-License-Identifier: GPL-2.0-or-later
"""The time limit of an action, and the duration of its phases.

Pacemaker does not pass its timeout to a fence agent, and fence_ipmilan waits forever under
Pacemaker. So these agents set a deadline themselves. It is short enough for Pacemaker's second
attempt to fit into the default timeout of 60 s: Pacemaker retries only while less than 70 % of the
timeout is used.
"""

from __future__ import annotations

import time
from contextlib import contextmanager
from typing import Callable, Iterator

from mailha.fencing.failures import FenceTimedOut

ACTION_TIMEOUT = 25.0
"""Seconds from the start of a power action (after its delay) until the process exits."""

READ_TIMEOUT = 15.0
"""The same limit for a read-only action. Pacemaker's default timeout for a monitor is 20 s."""

RESERVE = 1.0
"""The part of these limits that is reserved for the logout and for reporting the result."""

CONTACT_TIMEOUT = 8.0
"""Seconds to wait for the BMC's first response. A BMC that does not respond for so long is dead or
is booting, and the next level of a fencing topology may be waiting. A monitor that fails this way
has used less than half of its 20 s, which leaves enough time for Pacemaker's second attempt."""

DEFAULT_POWER_TIMEOUT = 20.0
"""The default power_timeout of all fence agents. It corresponds to ACTION_TIMEOUT."""


def time_limit(action: str, largest_timeout: float) -> float:
    """Return the time limit of an action in seconds, from its start until the process exits.

    largest_timeout: the largest configured timeout. A value above the default indicates a slow
    device and extends the limit. A smaller value, or 0 for "forever", has no effect.
    """
    if action not in ("on", "off", "reboot"):
        return READ_TIMEOUT
    return ACTION_TIMEOUT + max(0.0, largest_timeout - DEFAULT_POWER_TIMEOUT)


class Deadline:
    """The time by which an action must be done.

    seconds: the total time limit.
    end: the deadline, as a value of the clock.
    subject, remedy: for the error message: what timed out, and how to give it more time.
    clock, sleep: replaced in tests.
    """

    subject, remedy = "the action", ""

    def __init__(self, seconds: float, clock: Callable[[], float] = time.monotonic,
                 sleep: Callable[[float], None] = time.sleep) -> None:
        """Start the deadline now."""
        self.seconds = seconds
        self.clock = clock
        self._sleep = sleep
        self._start = clock()
        self.end = self._start + seconds

    def time_left(self) -> float:
        """Return the remaining seconds, always more than 0. Raises FenceTimedOut otherwise."""
        remaining = self.end - self.clock()
        if remaining <= 0:
            raise FenceTimedOut(f"{self.subject} timed out after {self.seconds:.0f} s",
                                remedy=self.remedy)
        return remaining

    def contact_time_left(self) -> float:
        """Return the remaining seconds for the BMC's first response, or 0."""
        now = self.clock()
        return max(0.0, min(self._start + CONTACT_TIMEOUT, self.end) - now)

    def restart(self, seconds: float) -> None:
        """Restart the deadline with a new time limit."""
        self.seconds = seconds
        self._start = self.clock()
        self.end = self._start + seconds

    def pause(self, seconds: float) -> None:
        """Sleep, at most until the deadline. Raises FenceTimedOut if the deadline has passed."""
        self._sleep(max(0.0, min(seconds, self.time_left())))
        self.time_left()


class Phases:
    """The duration of each phase of an action, and counters, for the log.

        with phases("login"):
            ...
        phases.count("reads")

    The time of a nested phase is not added to the enclosing phase.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        """Start measuring the total time."""
        self._clock = clock
        self._start = clock()
        self._seconds: dict[str, float] = {}
        self._nested = 0.0      # seconds spent in phases nested in the current one
        self._counts: dict[str, int] = {}
        self._notes: dict[str, str] = {}

    @contextmanager
    def __call__(self, name: str) -> Iterator[None]:
        """Add the time spent in the with block to a phase."""
        start = self._clock()
        outer, self._nested = self._nested, 0.0
        try:
            yield
        finally:
            elapsed = self._clock() - start
            self._seconds[name] = self._seconds.get(name, 0.0) + elapsed - self._nested
            self._nested = outer + elapsed

    def count(self, name: str) -> None:
        """Increment a counter."""
        self._counts[name] = self._counts.get(name, 0) + 1

    def note(self, name: str, value: str) -> None:
        """Add a name=value field to the log line."""
        self._notes[name] = value

    def fields(self) -> list[str]:
        """Return the log fields: the duration of each phase, the total, counters and notes."""
        return [*(f"{name}={spent:.3f}" for name, spent in self._seconds.items()),
                f"total={self._clock() - self._start:.3f}",
                *(f"{name}={number}" for name, number in self._counts.items()),
                *(f"{name}={value}" for name, value in self._notes.items())]
