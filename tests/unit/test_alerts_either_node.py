# SPDX-License-Identifier: GPL-2.0-or-later
"""An alert is sent while either node can send one, and it is sent once."""

from __future__ import annotations

import errno
import json
import os
from dataclasses import replace

import pytest
from fake_pair import serving_pair

from mailha.alerts import delivery, notices
from mailha.common import errors
from mailha.node import files, space
from mailha.site.records import watch_settings
from mailha.status import remote

DISK = "/var/lib/mailha-disk"
SILENT = "the timer on alice sends no alerts"
STOPPED = "the timer on alice has stopped checking mail flow"


class Timers:
    """The timers of a healthy pair, whose active node is alice.

    running: the nodes whose timer runs. cut_off: those that cannot reach the relay.
    """

    def __init__(self, monkeypatch):
        self.pair = serving_pair()
        self.running, self.cut_off, self.sent = ["alice", "bob"], [], []
        self._monkeypatch = monkeypatch
        monkeypatch.setattr(delivery, "send", self._send)

    def _send(self, machine, settings, alert):
        if machine.name in self.cut_off:
            raise errors.Failed("the relay does not answer")
        self.sent.append(alert)
        return []

    def minutes(self, count):
        """Run the timers; return the sender and the subject of each new alert."""
        before = len(self.sent)
        for _ in range(count):
            self.pair.clock.sleep(60)
            for node in self.running:
                assert self.pair.run("watch", on=node).code == 0
        return [(alert.node, alert.subject) for alert in self.sent[before:]]

    def alerts_line(self):
        return json.loads(self.pair.run("status --json", on="bob").out)["alerts"]

    def fill_run(self):
        """Leave no space in /run on alice. Return a function that frees it."""
        own = self.pair.alice.files

        def write(path, *arguments):
            if path.startswith("/run/"):
                raise files.failure("write", path, OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)))
            type(own).write_atomic(own, path, *arguments)

        own.write_atomic = write
        return lambda: delattr(own, "write_atomic")

    def fill_mail_disk(self):
        def measure(*arguments):
            found = real(*arguments)
            return [replace(one, free=0, percent=100) if one.path == DISK else one for one in found]

        real = space.measure
        self._monkeypatch.setattr(space, "measure", measure)


@pytest.fixture
def timers(monkeypatch):
    created = Timers(monkeypatch)
    assert not created.minutes(1) and created.alerts_line()["state"] == "ok"
    return created


def test_healthy_standby_does_not_ask_the_active_node(timers, monkeypatch):
    monkeypatch.setattr(remote, "query_node", None)
    assert not timers.minutes(5)


def test_timer_that_cannot_save_sends_each_alert_once(timers):
    free = timers.fill_run()
    timers.fill_mail_disk()
    first, second = timers.minutes(8)
    assert first[0] == "alice" and "100 % full" in first[1]
    assert "cannot save its results" in second[1] and "No space left" in second[1]
    assert timers.alerts_line()["state"] == "warning"
    free()
    [(_, subject)] = timers.minutes(4)
    assert subject.startswith("resolved: the timer on alice")


def test_timer_that_can_remember_nothing_sends_once_an_hour(timers):
    timers.running = ["alice"]
    timers.fill_run()
    update = ["/usr/sbin/attrd_updater", "--name", notices.ATTRIBUTE_NAME, "--private"]
    timers.pair.alice.children.answer(update, code=102)
    timers.pair.clock.sleep(3600 - timers.pair.clock.wall() % 3600 - 150)
    [(_, subject)] = timers.minutes(6)
    assert "cannot save its results" in subject


def test_standby_sends_while_the_timer_of_the_active_node_has_stopped(timers):
    timers.running = ["bob"]
    assert timers.minutes(6) == [("bob", STOPPED)]
    assert timers.alerts_line()["state"] == "warning"
    timers.fill_mail_disk()
    [(sender, subject)] = timers.minutes(4)
    assert sender == "bob" and "100 % full" in subject and "Sent by bob" in timers.sent[-1].body
    timers.running = ["alice", "bob"]
    [(sender, subject)] = timers.minutes(4)
    assert sender == "alice" and subject.startswith(f"resolved: {STOPPED}")


def test_standby_sends_if_the_silent_node_does_not_answer_either(timers, monkeypatch):
    monkeypatch.setattr(remote, "query_node", lambda *_, **__: None)
    timers.running = ["bob"]
    assert timers.minutes(10) == [("bob", SILENT)]


def test_standby_sends_if_only_it_has_a_path_for_alerts(timers):
    timers.pair.alice.write(watch_settings.FILE, "", watch_settings.MODE)
    assert ("bob", SILENT) in timers.minutes(6)


@pytest.mark.parametrize("answers", [True, False])
def test_standby_leaves_the_alerts_to_a_node_of_release_1_5(monkeypatch, answers):
    """That release publishes no notice."""
    timers = Timers(monkeypatch)
    timers.pair.alice.children.answer(
        ["/usr/sbin/attrd_updater", "--name", notices.ATTRIBUTE_NAME, "--private"]
    )
    if not answers:
        monkeypatch.setattr(remote, "query_node", lambda *_, **__: None)
    timers.fill_mail_disk()
    assert [sender for sender, _ in timers.minutes(9)] == ["alice"]


def test_stopped_timer_of_the_standby_is_reported(timers):
    timers.running = ["alice"]
    assert timers.minutes(11) == [("alice", "the timer on bob sends no alerts")]
    assert timers.alerts_line()["state"] == "warning"
    timers.running = ["alice", "bob"]
    [(_, subject)] = timers.minutes(5)
    assert subject.startswith("all clear")


def test_alerts_line_is_not_ok_because_a_probe_by_hand_is_recent(timers):
    timers.pair.clock.sleep(600)
    result = timers.pair.run("status --probe")
    assert "?    Alerts        the timer on alice has not run for 10 min" in result.out


def test_standby_delivers_the_alert_that_the_active_node_cannot(timers):
    timers.cut_off = ["alice"]
    timers.pair.alice.mail_fault = "451 4.7.1"
    assert timers.minutes(5) == [("bob", "mail is refused: 451 4.7.1")]
    assert "because alice could not: the relay does not answer" in timers.sent[0].body
    timers.cut_off = []
    assert not timers.minutes(2)
