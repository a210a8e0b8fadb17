# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha schedule` on the fake pair, where the timer's `mailha watch` starts the switchover."""

from __future__ import annotations

import pytest
from fake_pair import interrupted, serving_pair

from mailha.alerts import delivery
from mailha.site.records import schedule, watch_settings


@pytest.fixture(autouse=True)
def relay_accepts_alerts(monkeypatch):
    monkeypatch.setattr(delivery, "send", lambda machine, settings, alert: [])


def pair_at_the_scheduled_time():
    pair = serving_pair()
    assert "Regular switchover: daily 03:00. Next run:" in pair.run("schedule daily 03:00").out
    now = pair.clock.wall()
    pair.clock.sleep(schedule.read(pair.cluster.configuration()).next_run(now) - now + 1)
    return pair


def run_timer(pair):
    pair.run("watch", on=pair.cluster.active)


@pytest.mark.all
def test_interrupted_run_suspends_the_schedule():
    pairs = interrupted(pair_at_the_scheduled_time, "watch", again=run_timer)
    undisturbed = next(pairs)
    run_timer(undisturbed)
    assert undisturbed.cluster.active == "bob" and "RequireTestMessage" in undisturbed.applied
    assert "Next run:" in undisturbed.run("schedule").out
    for pair in pairs:
        result = pair.run("schedule")
        assert "It is suspended." in result.out and "interrupted" in result.err
        assert pair.cluster.active == ("bob" if "SwitchOverTo" in pair.applied else "alice")


@pytest.mark.all
def test_mail_returns_from_a_standby_that_refuses_it():
    pair = pair_at_the_scheduled_time()
    pair.bob.mail_fault = "451 4.7.1 Service unavailable"
    run_timer(pair)
    assert pair.cluster.active == "alice" and pair.applied.count("SwitchOverTo") == 2
    result = pair.run("schedule")
    assert "It is suspended." in result.out and "451 4.7.1" in result.err


def test_schedule_can_be_turned_off_on_the_other_node():
    pair = pair_at_the_scheduled_time()
    assert "The regular switchover is off." in pair.run("schedule off", on="bob").out
    run_timer(pair)
    assert pair.result.code == 0 and not pair.applied


def test_remedy_for_a_missing_test_mailbox_works(monkeypatch):
    monkeypatch.setattr("getpass.getpass", lambda prompt: "secret")
    pair = serving_pair(recipient="")
    for machine in (pair.alice, pair.bob):
        alerts = machine.read(watch_settings.FILE).partition("test-mailbox")[0]
        machine.write(watch_settings.FILE, alerts, watch_settings.MODE)
    remedy = pair.run("schedule daily 03:00").err.split("'")[1].removeprefix("mailha ")
    assert pair.run(remedy, stdin="yes\nprobe@example.com\n\n").code == 0, pair.result
    assert pair.run("schedule daily 03:00").code == 0
