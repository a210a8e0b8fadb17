# SPDX-License-Identifier: GPL-2.0-or-later
"""Pacemaker shows a mail server as started that runs nothing. Alerts and tasks do not."""

from __future__ import annotations

import pytest
import test_task_restore
from fake_pair import pacemaker as fake_pacemaker
from test_alerts_either_node import Timers
from test_task_setup import BOOT_TIME, KILLED, SETUP, two_machines

from mailha.services import partial
from mailha.tasks.setup import plan

CAUSE = "doveconf: Fatal: Error in /etc/dovecot/conf.d/99-typo.conf line 1"


@pytest.fixture
def lose_dovecot(monkeypatch):
    """A function that makes the mail server's monitor report that Dovecot is missing."""

    def reason(machine, resource):
        lack = partial.State({"dovecot": CAUSE}).degraded()
        return str(lack)[:128] if resource == "dovecot_imapd" else ""

    return lambda: monkeypatch.setattr(fake_pacemaker, "pause_of", reason)


def test_alert_names_the_missing_service_and_the_cause(monkeypatch, lose_dovecot):
    timers = Timers(monkeypatch)
    assert not timers.minutes(1)
    lose_dovecot()
    [(_, subject)] = timers.minutes(5)
    assert f"running without dovecot: {CAUSE}" in subject


def test_restore_does_not_succeed_without_the_mail_server(lose_dovecot):
    pair = test_task_restore.with_data()
    lose_dovecot()
    result = pair.run(test_task_restore.RESTORE)
    assert result.code == 1 and "does not start with the restored data" in result.err


@pytest.mark.all
def test_setup_does_not_succeed_without_the_mail_server(monkeypatch, lose_dovecot):
    monkeypatch.setattr(plan, "prove", lambda machine, here, site: "No fault was simulated.")
    pair = two_machines()
    lose_dovecot()
    assert pair.run(SETUP).code == KILLED
    pair.clock.sleep(BOOT_TIME)
    result = pair.run(SETUP)
    assert result.code == 1 and "is not running in the cluster" in result.err
