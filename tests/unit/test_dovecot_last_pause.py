# SPDX-License-Identifier: GPL-2.0-or-later
"""The stop of Dovecot ends its sleeping master only when no process can write."""

from __future__ import annotations

import signal
from types import SimpleNamespace

import pytest

from mailha.products.dovecot import last_pause
from mailha.services.health import STOPPING, Health

SERVICE = SimpleNamespace(unit="dovecot.service", program="dovecot", clean_signal="SIGUSR2")


def process(name):
    return SimpleNamespace(
        pid=7, executable=f"/usr/lib/dovecot/{name}", arguments=[name], runs=name.__eq__
    )


@pytest.mark.parametrize(
    "child, wchan, guard, is_ended",
    [
        ("log", "hrtimer_nanosleep", "SuccessExitStatus=SIGUSR2", True),
        ("lmtp", "hrtimer_nanosleep", "SuccessExitStatus=SIGUSR2", False),
        ("imap", "hrtimer_nanosleep", "SuccessExitStatus=SIGUSR2", False),
        ("log", "ep_poll", "SuccessExitStatus=SIGUSR2", False),
        ("log", "hrtimer_nanosleep", "# the guard of an earlier release", False),
    ],
)
def test_master_is_ended_only_while_it_sleeps_alone(child, wchan, guard, is_ended, monkeypatch):
    sent = []
    machine = SimpleNamespace(
        files=SimpleNamespace(text=lambda path: wchan, remove=lambda path: None),
        processes=SimpleNamespace(signal=lambda target, number: sent.append(number)),
    )
    monkeypatch.setattr(last_pause.guards, "content", lambda machine, unit: guard)
    state = Health(SERVICE, STOPPING, processes=[process("dovecot"), process(child)])
    last_pause.end(machine, state, "/run/dovecot")
    assert sent == ([signal.SIGUSR2] if is_ended else [])
