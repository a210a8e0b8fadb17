# SPDX-License-Identifier: GPL-2.0-or-later
"""The messages about events of the cluster, with environments as Pacemaker sets them."""

from __future__ import annotations

import errno
from types import SimpleNamespace

import pytest
from fake_machine import FakeMachine

from mailha.alerts import events
from mailha.cluster.pacemaker import MONITOR

FENCED = {"kind": "fencing", "node": "bob", "rc": "0", "task": "reboot", "desc":
          "Operation reboot of bob by alice for pacemaker-controld.812@alice: OK (ref=0a1b)"}
FAILED_FENCING = {**FENCED, "rc": "-62", "desc": FENCED["desc"].replace("OK", "Timer expired")}
STARTED = {"kind": "resource", "node": "alice", "rsc": "cyrus_imapd", "task": "start",
           "interval": "0", "target_rc": "0", "status": "0", "rc": "0", "desc": "ok"}
MONITORED = {**STARTED, "task": "monitor", "interval": "30000"}


CRM_MON = """<pacemaker-result><resources>
<resource id="cyrus_imapd" role="Started" pending="{pending}"><node name="{node}"/></resource>
<resource id="cyrus_config" role="Stopped"/></resources>
<failures><failure op_key="cyrus_imapd_monitor_30000" node="alice" exitcode="190"
  exitreason="nobody can log in: saslauthd does not start"/></failures></pacemaker-result>"""


@pytest.fixture
def alice(monkeypatch):
    """The node on which Pacemaker reports events."""
    machine = FakeMachine()
    monkeypatch.setattr(events, "Machine", lambda: machine)
    monkeypatch.setattr(events.os, "uname", lambda: SimpleNamespace(nodename="alice.example.com"))
    serve(machine, "alice")
    return machine


def serve(machine, node, pending="Monitoring"):
    """Let the mail server run on a node."""
    machine.children.answer(MONITOR, stdout=CRM_MON.format(node=node, pending=pending).encode())


@pytest.fixture
def report(monkeypatch, alice):
    """Return a function that lets Pacemaker report an event; it returns the messages."""
    def report(event, recipient="admin@example.com", after=1.0, fails=False):
        alice.clock.sleep(after)
        alice.children.answer([events.SENDMAIL], code=75 if fails else 0)
        monkeypatch.setattr(events.os, "environ", {"service": "cyrus_imapd", **{
            f"CRM_alert_{name}": value for name, value in {
                "recipient": recipient, "version": "2.1.5", "node_sequence": "7",
                "timestamp": "2026-12-24 08:30:00.123456 +01:00", **event}.items()}})
        before = len(alice.children.ran)
        assert events.main() == int(fails)
        return [each.stdin.decode() for each in alice.children.ran[before:]
                if each.argv[0] == events.SENDMAIL and not fails]

    return report


@pytest.mark.parametrize("event, subject", [
    (FENCED, "bob was switched off by the cluster (fencing); cyrus_imapd runs on alice"),
    (FAILED_FENCING, "bob cannot be switched off, so what ran there starts nowhere else: Timer"),
    (STARTED, "cyrus_imapd runs on alice now"),
    ({**MONITORED, "rc": "190", "desc": "degraded"}, "cyrus_imapd on alice is degraded"),
    ({**MONITORED, "rc": "1", "desc": "error"}, "cyrus_imapd has failed on alice (monitor: error)"),
    ({**MONITORED, "rsc": "fence_bob", "rc": "1", "status": "2", "desc": "Timed Out"},
     "fence_bob has failed on alice (monitor: Timed Out)"),
    ({"kind": "test"}, "test: alerts about this cluster arrive here")])
def test_event_is_reported(report, event, subject):
    [message] = report(event)
    head, _, body = message.partition("\n\n")
    assert "To: admin@example.com\n" in head
    assert f"Subject: mail cluster: {subject}" in head.replace("\n ", " ")
    assert all(f"mailha {command}" in body for command in ("status", "why", "check"))


@pytest.mark.parametrize("event", [
    {**FENCED, "node": "alice"},                                # the other node reports it
    {**FENCED, "desc": FENCED["desc"].replace("reboot", "on")},
    {**STARTED, "rsc": "cyrus_ip"},
    {**STARTED, "task": "stop"},
    MONITORED,
    {**MONITORED, "interval": "0", "target_rc": "7"},           # found running after a clean-up
    {**MONITORED, "status": "1", "rc": "1", "desc": "Cancelled"},
    {"kind": "node", "node": "bob", "desc": "lost"},
    {"kind": "attribute", "node": "bob", "attribute_name": "pingd", "attribute_value": "0"}])
def test_ordinary_events_send_nothing(report, event):
    assert report(event) == []


def test_a_monitor_that_flaps_sends_one_message_an_hour(report):
    degraded = {**MONITORED, "rc": "190"}
    assert len(report(degraded)) == 1
    assert [report(each, after=20.0) for each in (MONITORED, degraded) * 50] == [[]] * 100
    assert len(report(degraded, recipient="other@example.com")) == 1
    assert len(report({**degraded, "rsc": "cyrus_guard"})) == 1
    assert len(report(degraded, after=events.QUIET)) == 1


def test_a_message_that_could_not_be_sent_is_sent_the_next_time(report):
    assert report(FENCED, fails=True) == []
    assert len(report(FENCED)) == 1


def test_a_node_that_cannot_remember_messages_sends_them(report, alice):
    alice.files.failing["/run"] = errno.ENOSPC
    assert len(report(FENCED)) == 1


def test_one_message_reports_a_failover(report, alice):
    """It waits for the mail server, whose start is an event of its own."""
    started = []
    serve(alice, "alice", pending="Starting")
    alice.clock.after(6.0, lambda: (serve(alice, "alice"), started.extend(report(STARTED))))
    [message] = report(FENCED)
    assert "bob was switched off by the cluster (fencing); cyrus_imapd runs on alice" \
        in " ".join(message.split())
    assert started == []


def test_a_failover_that_takes_long_is_reported_before_it_is_over(report, alice):
    serve(alice, "bob")
    assert "cyrus_imapd does not run yet" in " ".join(report(FENCED)[0].split())
    assert "cyrus_imapd runs on alice now" in report(STARTED)[0]


def test_the_message_has_the_reason(report):
    assert "nobody can log in: saslauthd does not start" in report({**MONITORED, "rc": "190"})[0]


def test_an_encoded_word_in_an_event_adds_no_header(report):
    [message] = report({**MONITORED, "rc": "1", "desc": "=?utf-8?q?=0ABcc:_x@example.com?= \x1b"})
    headers = message.partition("\n\n")[0]
    assert "\nBcc" not in headers and "=?" not in headers and "\x1b" not in message
