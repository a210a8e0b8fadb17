# SPDX-License-Identifier: GPL-2.0-or-later
"""The time budget of an action.

When the timeout expires, Pacemaker kills the agent's process group with SIGKILL. No signal handler
runs, and any exit reason that was already written is lost. The administrator only sees "did not
complete within 60s", not what the agent was waiting for. So the agent must exit before the timeout.

The timeout has two parts: the budget, which the action may use, and a reserve for reporting the
result. An alarm fires in the middle of the reserve and interrupts code that ignores the budget.
"""

from __future__ import annotations

import signal
from types import FrameType
from typing import Callable

from mailha.agent import internal_error
from mailha.common import errors

MIN_RESERVE = 2.0
"""Guarantee: an action ends this many seconds (or 10 %, if that is more) before its timeout."""

_ALARM_INTERVAL = 0.2
"""Seconds between two alarms."""


def remaining(seconds: float, spent: float) -> float:
    """Return what is left of a timeout. The time that was spent never takes its last second."""
    return max(min(1.0, seconds), seconds - spent)


def reserve(seconds: float) -> float:
    """Return the seconds reserved for reporting the result, at most half of the timeout."""
    return min(max(MIN_RESERVE, seconds / 10), seconds / 2)


class ActionAlarm:
    """An alarm that interrupts an action when its time is up.

    It raises an error in the running code. It fires repeatedly until it is disarmed, because a
    retry loop may treat the first error as an ordinary failure.

    failure: the error that it raised, or None if it has not fired.
    """

    def __init__(self, make_error: Callable[[str], errors.MailhaError]) -> None:
        """Install the signal handler.

        make_error: creates the error, given the file and line that are being executed.
        """
        self.failure: errors.MailhaError | None = None
        self._make_error = make_error
        self._is_armed = False
        signal.signal(signal.SIGALRM, self._alarm)

    def limit(self, step: Callable[[], None], seconds: float) -> None:
        """Run a step, and raise the alarm's error if it does not end within this many seconds."""
        try:
            self.arm(seconds)
            step()
        finally:
            self.disarm()
            if self.failure is not None:
                # Override the step's result, because the alarm may have interrupted the check that
                # the result depends on.
                raise self.failure

    def arm(self, seconds: float) -> None:
        """Set the alarm to fire in this many seconds, replacing any earlier alarm."""
        self._is_armed = True
        signal.setitimer(signal.ITIMER_REAL, max(0.001, seconds), _ALARM_INTERVAL)

    def disarm(self) -> None:
        """Stop the alarm. If it fires during this call, the error is recorded but not raised."""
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
            self.failure = self.failure or self._make_error(internal_error.location_of_frame(frame))
            raise self.failure
