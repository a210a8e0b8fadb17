# SPDX-License-Identifier: GPL-2.0-or-later
"""The action alarm interrupts code that exceeds the timeout, and has no other effect."""

from __future__ import annotations

import os
import signal
import time

import pytest

from mailha.agent import budget
from mailha.agent.budget import ActionAlarm
from mailha.common import errors

LONG = 30.0
"""Seconds after which a test fails. A passing test does not wait that long."""


def test_alarm_repeats_if_it_is_caught(monkeypatch):
    monkeypatch.setattr(budget, "_ALARM_INTERVAL", 0.01)
    deadline = time.monotonic() + LONG
    swallowed = 0
    alarm = ActionAlarm(errors.ActionTimedOut)
    try:
        alarm.arm(0.02)
        while swallowed < 3 and time.monotonic() < deadline:
            try:
                time.sleep(LONG)
            except errors.MailhaError:
                swallowed += 1
    finally:
        alarm.disarm()
    assert swallowed == 3 and alarm.failure is not None


def test_timeout_names_the_waiting_library_code():
    from mailha.node.machine import Clock
    alarm = ActionAlarm(errors.ActionTimedOut)
    try:
        with pytest.raises(errors.ActionTimedOut, match="^mailha/node/machine.py:"):
            alarm.arm(0.05)
            Clock().sleep(LONG)
    finally:
        alarm.disarm()


def test_disarmed_alarm_does_not_fire():
    alarm = ActionAlarm(errors.ActionTimedOut)
    alarm.arm(LONG)
    alarm.disarm()
    assert signal.getitimer(signal.ITIMER_REAL) == (0.0, 0.0)
    os.kill(os.getpid(), signal.SIGALRM)        # a signal that was already pending
    assert alarm.failure is None
