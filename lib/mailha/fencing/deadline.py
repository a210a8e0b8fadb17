# SPDX-License-Identifier: GPL-2.0-or-later
"""The time limit of an action, and the duration of its phases.

Pacemaker does not pass its timeout to a fence agent. (Under Pacemaker, fence_ipmilan therefore
waits forever.) These agents set their own deadline instead. Pacemaker retries a failed action only
if less than 70 % of its timeout has elapsed, so the deadline is short enough to allow a second
attempt within the default timeout of 60 s.
"""

from __future__ import annotations

import time
from contextlib import contextmanager
from typing import Callable, Iterator

from mailha.fencing.failures import FenceTimedOut

ACTION_TIMEOUT = 25.0
"""Time limit of a power action in seconds, from the end of its delay until the process exits."""

READ_TIMEOUT = 15.0
"""Time limit of a read-only action in seconds. Pacemaker's default monitor timeout is 20 s."""

RESERVED_TIME = 1.0
"""Seconds at the end of either limit that are reserved for the logout and for the result."""

CONTACT_TIMEOUT = 8.0
"""Seconds to wait for the BMC's first response. A BMC that stays silent for this long is dead or is
booting. Waiting longer would only delay the next level of a fencing topology. A monitor that fails
this way has used less than half of its 20 s, which leaves time for Pacemaker's second attempt."""

DEFAULT_POWER_TIMEOUT = 20.0
"""The default of the power_timeout option. With this value, the time limit is ACTION_TIMEOUT."""


def time_limit(action: str, largest_timeout: float) -> float:
    """Return the time limit of an action in seconds, from its start until the process exits.

    largest_timeout: the largest value among the timeout options. Each second above
        DEFAULT_POWER_TIMEOUT extends the limit of a power action by one second. A smaller value has
        no effect, not even 0, which means "forever" in other fence agents.
    """
    if action not in ("on", "off", "reboot"):
        return READ_TIMEOUT
    return ACTION_TIMEOUT + max(0.0, largest_timeout - DEFAULT_POWER_TIMEOUT)


class Deadline:
    """The time by which an action must be done.

    seconds: the total time limit.
    end: the deadline, as a value of the clock.
    subject: the start of the error message, "SUBJECT timed out".
    remedy: how to allow more time, for the error message.
    clock, sleep: the time functions, which tests replace.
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
        """Return the remaining time in seconds. Raises FenceTimedOut if no time is left."""
        remaining = self.end - self.clock()
        if remaining <= 0:
            raise FenceTimedOut(f"{self.subject} timed out after {self.seconds:.0f} s",
                                remedy=self.remedy)
        return remaining

    def contact_time_left(self) -> float:
        """Return how many more seconds to wait for the BMC's first response; 0 if none are left."""
        now = self.clock()
        return max(0.0, min(self._start + CONTACT_TIMEOUT, self.end) - now)

    def restart(self, seconds: float) -> None:
        """Restart the deadline with a new time limit."""
        self.seconds = seconds
        self._start = self.clock()
        self.end = self._start + seconds

    def pause(self, seconds: float) -> None:
        """Sleep, but not past the deadline. Raises FenceTimedOut if the deadline has passed."""
        self._sleep(max(0.0, min(seconds, self.time_left())))
        self.time_left()


class Phases:
    """Records how long each phase of an action takes, and counts events, for the log.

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
        outer_nested, self._nested = self._nested, 0.0
        try:
            yield
        finally:
            elapsed = self._clock() - start
            self._seconds[name] = self._seconds.get(name, 0.0) + elapsed - self._nested
            self._nested = outer_nested + elapsed

    def count(self, name: str) -> None:
        """Increment a counter."""
        self._counts[name] = self._counts.get(name, 0) + 1

    def note(self, name: str, value: str) -> None:
        """Add a name=value field to the log line."""
        self._notes[name] = value

    def fields(self) -> list[str]:
        """Return the log fields: the duration of each phase, the total, counters and notes."""
        return [*(f"{name}={seconds:.3f}" for name, seconds in self._seconds.items()),
                f"total={self._clock() - self._start:.3f}",
                *(f"{name}={number}" for name, number in self._counts.items()),
                *(f"{name}={value}" for name, value in self._notes.items())]
