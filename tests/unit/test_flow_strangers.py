# SPDX-License-Identifier: GPL-2.0-or-later
"""No single message, sender or reply fakes an outage, hides one, or ends the probe."""

from __future__ import annotations

import io
import json
import os
from unittest.mock import Mock

import pytest
from fake_machine import FakeMachine
from hypothesis import example, given
from hypothesis import strategies as st
from test_flow import AT_RELAY, REFUSED, RELAY, instance
from test_flow_real_mail import GOOD, NOW, SITE, accepted, bounces, delivery, many, refused, traffic

from mailha.console.terminal import Terminal
from mailha.flow import mailbox, outgoing, probe, queue, real_mail
from mailha.flow.result import LogSummary, Outcome, ProbeResult
from mailha.products.postfix import postqueue
from mailha.products.postfix.postqueue import NULL_SENDER, QueuedMail
from mailha.site.records.watch_settings import WatchSettings

TEST_MAILBOX = "test@example.com"
CANNOT_SCAN = "host scan[127.0.0.1] said: 451 4.5.0 cannot unpack (in reply to end of DATA command)"

FRAGMENTS = (
    '=?utf-7?q?+2AA-?=|=?x?b?A?=|=?|?=|\x1b[2J|\x9b|\0|\r|"|\\|<|>|@| |quota|no such|'
    ", status=sent (250)|: 451 4.3.0 x;|postfix/master[1]: reload "
).split("|")
TEXTS = st.lists(st.sampled_from(FRAGMENTS) | st.binary().map(os.fsdecode)).map("".join)
LINES = TEXTS.map(lambda text: text.replace("\n", "?"))  # as Postfix logs them


def queued(identifier, sender, recipient, reason=CANNOT_SCAN):
    return QueuedMail(identifier, "deferred", 0, sender, recipient, reason)


def listing(*messages):
    """Return a machine whose postqueue prints these messages. Bytes are printed as they are."""
    lines = []
    for mail in messages:
        if isinstance(mail, bytes):
            lines.append(mail)
            continue
        fields = dict(zip(("queue_id", "queue_name", "arrival_time", "sender"), mail))
        fields["recipients"] = [{"address": mail.recipient, "delay_reason": mail.reason}]
        lines.append(os.fsencode(json.dumps(fields, ensure_ascii=False)))
    machine = FakeMachine()
    machine.children.answer(["/usr/sbin/postqueue"], stdout=b"\n".join(lines))
    return machine


# The test mailbox


def round_trip(waiting=(), subject="hello", *, is_delivered=True):
    """Return the state of the test, and whether it has sent a message."""
    headers, deleted = {1: os.fsencode(f"Subject: {subject}\r\n\r\n")}, set()

    def send(message):
        if is_delivered:
            headers[2] = message.splitlines()[2].encode()
        return "250 Ok"

    client = Mock(
        select=lambda folder, is_required: len(headers),
        subject_headers=lambda numbers: headers,
        marked_as_deleted=deleted.copy,
        mark_as_deleted=deleted.add,
        folders=list,
    )
    site, session = instance(), Mock(send=Mock(side_effect=send))
    trip = mailbox.RoundTrip(listing(*waiting), [site], client, TEST_MAILBOX)
    outcome = trip.run(session, {site.name: list(waiting)})
    assert 1 not in deleted
    return outcome.state, session.send.called


def test_bounces_to_a_namesake_do_not_pass_for_the_test_message():
    waiting = [queued(f"A{n}", NULL_SENDER, "test@dead.example", REFUSED) for n in range(20)]
    assert round_trip(waiting) == ("ok", True)


def test_deferred_bounce_to_the_test_mailbox_is_no_outage():
    assert round_trip([queued("A1", NULL_SENDER, TEST_MAILBOX)]) == ("ok", True)


@pytest.mark.parametrize("recipient", [TEST_MAILBOX, "test@localhost"])
@pytest.mark.parametrize("count, is_sent", [(1, True), (3, False)])
def test_deferred_test_messages_are_an_outage_and_do_not_pile_up(recipient, count, is_sent):
    waiting = [queued(f"A{n}", NULL_SENDER, recipient) for n in range(count)]
    assert round_trip(waiting, is_delivered=False) == ("critical", is_sent)


@given(TEXTS)
@example("=?utf-7?Q?Sale_+2D0-?= =?utf-7?Q?+3gA-?=")
@example("=?x?b?A?=")
def test_no_subject_changes_the_result(subject):
    assert round_trip(subject=subject)[0] == "ok"
    assert round_trip(subject=subject, is_delivered=False)[0] == "warning"


# The queue

OUTAGE = [queued(name, f"{name}@example.net", f"{name}@example.com", REFUSED) for name in "ab"]


def queue_state(*messages, main=""):
    machine, site = listing(*messages), instance(main)
    local, _ = queue.split(machine, site, postqueue.read(machine, site))
    return queue.evaluate(site, local, NOW).state


@given(TEXTS, st.lists(TEXTS, max_size=3), TEXTS)
@example("dora@example.net", ["anna", "bert"], CANNOT_SCAN)
def test_no_queued_message_fakes_or_hides_an_outage(sender, users, reason):
    message = [queued("C3", sender, f"{user}@example.com", reason) for user in users]
    assert queue_state(*message) == "ok"
    assert queue_state(*message, *OUTAGE) == "critical"


def test_wrong_addresses_are_no_outage_if_only_kopano_knows_the_users():
    reason = "host kopano said: 450 4.1.1 User does not exist (in reply to RCPT TO command)"
    unknown = [mail._replace(reason=reason) for mail in OUTAGE]
    assert queue_state(*unknown) == "ok"
    assert queue_state(*unknown, main="virtual_mailbox_maps = hash:/etc/users") == "critical"


def test_stuck_mail_of_one_sender_is_only_a_warning():
    assert queue_state(*(mail._replace(sender="dora@example.net") for mail in OUTAGE)) == "warning"


def test_unreadable_entry_does_not_hide_the_queue():
    assert queue_state(b'{"queue_id": "', *OUTAGE) == "critical"


@pytest.mark.parametrize("senders, state", [("a", "ok"), ("ab", "warning")])
def test_relay_that_defers_one_unknown_sender_does_not_fail(senders, state):
    reason = f"host {AT_RELAY} said: 450 4.1.8 Domain not found (in reply to MAIL FROM command)"
    waiting = [queued(name, f"{name}@gone.example", "m@a.example", reason) for name in senders]
    assert outgoing.test(instance(RELAY), waiting, LogSummary(), 0, NOW).state == state


# The log


def outgoing_state(lines):
    log = LogSummary()
    outgoing.record(SITE, traffic(lines), log, TEST_MAILBOX)
    return outgoing.test(SITE, [], log, 0, NOW).state


@pytest.mark.parametrize(
    "reply, command, state",
    [
        ("550-Requested action not taken: mailbox unavailable 550 No.", "MAIL FROM", "warning"),
        ("550 5.1.0 <a@example.com>: Sender address rejected: User unknown", "RCPT TO", "warning"),
        ("554 5.7.1 <x@unroutable.example>: Relay access denied", "RCPT TO", "warning"),
        ("554 5.7.1 Account closed, see https://antispam.example/", "end of DATA", "warning"),
        ("550 Requested action not taken: mailbox unavailable", "RCPT TO", "ok"),
        ("552 Message size exceeds the limit", "MAIL FROM", "ok"),
    ],
)
def test_stray_word_does_not_hide_that_all_mail_bounces(reply, command, state):
    lines = bounces(f"{reply} (in reply to {command} command)")
    assert outgoing_state([line.replace("relay[", "antivirus[") for line in lines]) == state


def test_bounces_of_forwarded_mail_are_no_warning():
    assert outgoing_state(bounces(sender="alert@bank.example", login="")) == "ok"
    alias = ", orig_to=<board@example.com>, relay="
    assert outgoing_state([line.replace(", relay=", alias) for line in bounces(login="")]) == "ok"


def test_bounces_of_a_client_without_login_count():
    assert outgoing_state(bounces(login="")) == "warning"


@given(LINES, LINES, LINES)
def test_no_logged_message_fakes_or_hides_a_fault(name, helo, reply):
    lines = refused("192.0.2.66", f'"{name}"@example.com', "554 5.7.1", helo)
    lines += accepted("192.0.2.66", "C3", f"{name}@example.net")
    for domain in "def":
        status = f"bounced (host mx[192.0.2.7] said: 550 {reply})"
        lines += delivery("smtp", f"m@{domain}.example", "mx[192.0.2.7]:25", status, "C3")
    assert outgoing_state(lines) == "ok"
    assert outgoing_state(bounces() + lines) == "warning"
    assert real_mail.test_sessions(SITE, traffic(GOOD + lines), NOW).state == "ok"
    assert real_mail.test_sessions(SITE, traffic(lines + many()), NOW).state == "warning"


# The whole probe, and its output


@pytest.mark.parametrize(
    "reader",
    [
        "mailbox.log_in",
        "mailbox.delete_test_messages",
        "postqueue.sample",
        "maillog.read",
        "certificates.read",
        "dependencies.look_up",
    ],
)
def test_exception_in_one_test_does_not_hide_an_outage(monkeypatch, reader):
    session = Mock(takes_message=False, policy_reply="")
    session.offer.return_value = Outcome("smtp", "", "critical", "answers '451 4.3.5'")
    for name, value in {
        "postfix.running": [instance("transport_maps = hash:/a")],
        "ports.find": [],
        "smtp.SmtpSession": session,
        "mailbox.log_in": Mock(),
        "mailbox.delete_test_messages": False,
        "postqueue.sample": ([], 0),
        "maillog.read": [],
        "certificates.read": [],
        "dependencies.look_up": "",
    }.items():
        error = ValueError("the-password") if name == reader else None
        stand_in = Mock(return_value=value, side_effect=error)
        monkeypatch.setattr(f"mailha.flow.probe.{name}", stand_in)
    service = Mock(address="192.0.2.100", addresses=["192.0.2.100"])
    settings = WatchSettings(test_mailbox=TEST_MAILBOX, test_password="the-password")
    document = probe._Probe(FakeMachine(), service, settings, ProbeResult(NOW), True).run()
    tests = json.loads(document)["tests"]
    assert [test["kind"] for test in tests if test["state"] == "critical"] == ["smtp"]
    assert [test["state"] for test in tests if "ValueError" in test["text"]] == ["warning"]
    assert b"the-password" not in document


@given(TEXTS)
@example("/home.before-mailha/anna/\x1b[2J\x1b[8mnotes")
def test_no_control_character_is_printed(text):
    output = io.StringIO()
    terminal = Terminal(output, output)
    for name in ("say", "line", "relay", "warn", "error", "debug"):
        getattr(terminal, name)(text)
    terminal.items([(text, text)])
    terminal.table([[text]], [text])
    assert output.getvalue().replace("\n", "").replace("\t", "").isprintable()
