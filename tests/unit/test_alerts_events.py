# SPDX-License-Identifier: GPL-2.0-or-later
"""Alerts for cluster events, with the environment that Pacemaker sets."""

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
  exitreason="no user can log in: saslauthd failed to start"/></failures></pacemaker-result>"""


@pytest.fixture
def alice(monkeypatch):
    """The node on which Pacemaker reports events."""
    machine = FakeMachine()
    monkeypatch.setattr(events, "Machine", lambda: machine)
    monkeypatch.setattr(events.os, "uname", lambda: SimpleNamespace(nodename="alice.example.com"))
    serve(machine, "alice")
    return machine


def serve(machine, node, pending="Monitoring"):
    """Make crm_mon show the mail server on a node."""
    machine.children.answer(MONITOR, stdout=CRM_MON.format(node=node, pending=pending).encode())


@pytest.fixture
def report(monkeypatch, alice):
    """Return a function that reports an event as Pacemaker does, and returns the sent messages."""
    def report(event, recipient="admin@example.com", after=1.0, fails=False):
        alice.clock.sleep(after)
        alice.children.answer([events.SENDMAIL], code=75 if fails else 0)
        monkeypatch.setattr(events.os, "environ", {"service": "cyrus_imapd", **{
            f"CRM_alert_{name}": value for name, value in {
                "recipient": recipient, "version": "2.1.5", "node_sequence": "7",
                "timestamp": "2026-12-24 08:30:00.123456 +01:00", **event}.items()}})
        before = len(alice.children.ran)
        assert events.main() == int(fails)
        return [ran.stdin.decode() for ran in alice.children.ran[before:]
                if ran.argv[0] == events.SENDMAIL and not fails]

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


def test_flapping_monitor_sends_one_alert_an_hour(report):
    degraded = {**MONITORED, "rc": "190"}
    assert len(report(degraded)) == 1
    assert [report(event, after=20.0) for event in (MONITORED, degraded) * 50] == [[]] * 100
    assert len(report(degraded, recipient="other@example.com")) == 1
    assert len(report({**degraded, "rsc": "cyrus_guard"})) == 1
    assert len(report(degraded, after=events.REPEAT_INTERVAL)) == 1


def test_failed_alert_is_sent_the_next_time(report):
    assert report(FENCED, fails=True) == []
    assert len(report(FENCED)) == 1


def test_alert_is_sent_if_it_cannot_be_recorded(report, alice):
    alice.files.failing["/run"] = errno.ENOSPC
    assert len(report(FENCED)) == 1


def test_one_message_reports_a_failover(report, alice):
    """The fencing alert waits for the start of the mail server, which is a separate event."""
    started = []
    serve(alice, "alice", pending="Starting")
    alice.clock.after(6.0, lambda: (serve(alice, "alice"), started.extend(report(STARTED))))
    [message] = report(FENCED)
    assert "bob was switched off by the cluster (fencing); cyrus_imapd runs on alice" \
        in " ".join(message.split())
    assert started == []


def test_slow_failover_is_reported_before_it_ends(report, alice):
    serve(alice, "bob")
    assert "cyrus_imapd does not run yet" in " ".join(report(FENCED)[0].split())
    assert "cyrus_imapd runs on alice now" in report(STARTED)[0]


def test_alert_contains_the_exit_reason(report):
    assert "no user can log in: saslauthd failed to start" in report({**MONITORED, "rc": "190"})[0]


def test_an_encoded_word_in_an_event_adds_no_header(report):
    [message] = report({**MONITORED, "rc": "1", "desc": "=?utf-8?q?=0ABcc:_x@example.com?= \x1b"})
    headers = message.partition("\n\n")[0]
    assert "\nBcc" not in headers and "=?" not in headers and "\x1b" not in message
