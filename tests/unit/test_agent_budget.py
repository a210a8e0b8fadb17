# SPDX-License-Identifier: GPL-2.0-or-later
"""The watchdog: code that forgets the time is ended, and nothing else is disturbed."""

from __future__ import annotations

import os
import signal
import time

import pytest

from mailha.agent import budget
from mailha.agent.budget import ActionAlarm
from mailha.common import errors

LONG = 30.0
"""Seconds after which a test has failed; none waits for them if all is well."""


def test_who_takes_the_alarm_for_an_ordinary_failure_gets_another_one(monkeypatch):
    monkeypatch.setattr(budget, "_ALARM_INTERVAL", 0.01)
    deadline = time.monotonic() + LONG
    swallowed = 0
    watchdog = ActionAlarm(errors.ActionTimedOut)
    try:
        watchdog.arm(0.02)
        while swallowed < 3 and time.monotonic() < deadline:
            try:
                time.sleep(LONG)
            except errors.MailhaError:
                swallowed += 1
    finally:
        watchdog.disarm()
    assert swallowed == 3 and watchdog.failure is not None


def test_the_place_is_the_code_of_the_library_that_was_waiting():
    from mailha.node.machine import Clock
    watchdog = ActionAlarm(errors.ActionTimedOut)
    try:
        with pytest.raises(errors.ActionTimedOut, match="^mailha/node/machine.py:"):
            watchdog.arm(0.05)
            Clock().sleep(LONG)
    finally:
        watchdog.disarm()


def test_a_watchdog_that_is_disarmed_stays_silent():
    watchdog = ActionAlarm(errors.ActionTimedOut)
    watchdog.arm(LONG)
    watchdog.disarm()
    assert signal.getitimer(signal.ITIMER_REAL) == (0.0, 0.0)
    os.kill(os.getpid(), signal.SIGALRM)        # one that was on its way
    assert watchdog.failure is None
