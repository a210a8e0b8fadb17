# SPDX-License-Identifier: GPL-2.0-or-later
"""The time that an action has.

At the timeout Pacemaker kills the agent's whole process group with SIGKILL. No handler runs then,
and a reason that was already written is lost: the administrator reads "did not complete within
60s" and nothing about what it waited for. So an agent has to answer before.

The timeout is divided: the action may use the budget, and a reserve is kept for the answer. The
watchdog's alarm comes in the middle of the reserve. It ends code that waits without looking at the
budget.
"""

from __future__ import annotations

import signal
from types import FrameType
from typing import Callable

from mailha.agent import defect
from mailha.common import errors

SMALLEST_RESERVE = 2.0
"""Promise: an action ends these seconds before its timeout, or a tenth of it if that is more."""

_ALARM_INTERVAL = 0.2
"""Seconds between two alarms."""


def remaining(seconds: float, begun: str, now: float) -> float:
    """Return what is left of a timeout, at least one second of it.

    begun: when it began, as text; anything but a time before now counts as now. now: in seconds of
    the same monotonic clock.
    """
    try:
        spent = now - float(begun)
    except ValueError:
        return seconds
    return max(1.0, seconds - spent) if spent > 0 else seconds


def reserve(seconds: float) -> float:
    """Return the part of a timeout that is kept for the answer; never more than half of it."""
    return min(max(SMALLEST_RESERVE, seconds / 10), seconds / 2)


class Watchdog:
    """An alarm that ends an action which has used up its time.

    It raises a failure in the code that is being executed. It repeats that until it is disarmed,
    because code that retries may treat the first one as an ordinary failure.

    failure: what it has raised, None if it has not gone off.
    """

    def __init__(self, time_up: Callable[[str], errors.MailhaError]) -> None:
        """time_up: makes the failure; gets the file and line that are being executed."""
        self.failure: errors.MailhaError | None = None
        self._time_up = time_up
        self._is_armed = False
        signal.signal(signal.SIGALRM, self._alarm)

    def end_in(self, seconds: float) -> None:
        """Set the alarm, in seconds from now. It replaces the one before."""
        self._is_armed = True
        signal.setitimer(signal.ITIMER_REAL, max(0.001, seconds), _ALARM_INTERVAL)

    def disarm(self) -> None:
        """Stop the alarm. One that comes at this very moment only leaves its failure."""
        while True:
            try:
                self._is_armed = False
                signal.setitimer(signal.ITIMER_REAL, 0)
                return
            except errors.MailhaError:
                continue

    def _alarm(self, number: int, frame: FrameType | None) -> None:
        """Handle the signal."""
        if self._is_armed:
            self.failure = self.failure or self._time_up(defect.place_of_frame(frame))
            raise self.failure
