# SPDX-License-Identifier: GPL-2.0-or-later
"""What the probe concludes from Postfix's log."""

from __future__ import annotations

import pytest
from fake_machine import FakeMachine

from mailha.flow import outgoing, real_mail, smtp
from mailha.flow.result import LogSummary, Outcome, ProbeResult
from mailha.products.postfix import instances, maillog
from mailha.products.postfix.traffic import LoggedTraffic

SITE = instances.parse(
    "/etc/postfix", "mail_owner = root\ncontent_filter = scan:[127.0.0.1]:10024", "", "", ""
)
CONTAINER = instances.PostfixContainer(("docker",), "mail", 7)
NOW = 1_000_000
RELOAD = ["master[1]: reload -- version 3.7.11, configuration /etc/postfix"]
DENIED = "554 5.7.1 Relay access denied (in reply to RCPT TO command)"


def traffic(lines):
    machine = FakeMachine()
    text = "".join(f"{NOW}.0 alice postfix/{line}\n" for line in reversed(lines))
    machine.children.answer(["journalctl"], stdout=text.encode(errors="surrogateescape"))
    return LoggedTraffic(SITE, maillog.read(machine, SITE, 0), {"127.0.0.1"})


def accepted(client="192.0.2.1", queue_id="A1", sender="carl@example.net", login=""):
    return [
        f"smtpd[2]: {queue_id}: client=unknown[{client}]{login}",
        f"cleanup[3]: {queue_id}: message-id=<1@example.net>",
        f"qmgr[4]: {queue_id}: from=<{sender}>, size=300, nrcpt=1 (queue active)",
    ]


def delivery(
    program="lmtp", to="a@example.com", relay="m[private/lmtp]", status="sent (250)", queue_id="A1"
):
    return [f"{program}[5]: {queue_id}: to=<{to}>, relay={relay}, delay=1, status={status}"]


def refused(client="192.0.2.1", to="a@example.com", code="451 4.3.0", helo="mx"):
    return [
        f"smtpd[2]: connect from unknown[{client}]",
        f"smtpd[2]: NOQUEUE: reject: RCPT from unknown[{client}]: {code} <{to}>: Temporary lookup "
        f"failure; from=<carl@example.net> to=<{to}> proto=ESMTP helo=<{helo}>",
    ]


def bounces(
    reply=DENIED,
    domains=("a.example", "b.example", "c.example"),
    sender="a@example.com",
    login=", sasl_method=PLAIN",
):
    lines = accepted(sender=sender, login=login)
    for domain in domains:
        status = f"bounced (host relay[192.0.2.9] said: {reply})"
        lines += delivery("smtp", f"x@{domain}", "relay[192.0.2.9]:25", status)
    return lines


def many(**options):
    return sum((refused(f"192.0.2.{n}", f"{n}@example.com", **options) for n in range(5)), [])


GOOD = accepted() + delivery()
SESSIONS = {
    "every second": ((GOOD + refused()) * 5, "warning"),
    "all strangers": (many(), "warning"),
    "among spam": ((GOOD + refused() + many(code="554 5.7.1")) * 5, "warning"),
    "spam": (GOOD + many(code="554 5.7.1"), "ok"),
    "greylisting": (GOOD + many(code="451 4.7.1"), "ok"),
    "forged HELO": (GOOD + many(code="554 5.7.1", helo=refused()[1]), "ok"),
    "one odd address": ((GOOD + refused(to="odd@example.com")) * 9, "ok"),
    "one restart": (GOOD + many() + GOOD, "ok"),
    "recovered": ((GOOD + refused()) * 5 + GOOD * 10, "ok"),
    "reloaded": ((GOOD + refused()) * 5 + RELOAD, "unknown"),
}


@pytest.mark.parametrize("lines, state", SESSIONS.values(), ids=SESSIONS)
def test_server_that_fails_many_sessions_is_not_green(lines, state):
    assert real_mail.test_sessions(SITE, traffic(lines), NOW).state == state


BOUNCES = {
    "relay": (bounces(), "warning"),
    "forged reply": (bounces("554 x, status=sent (250 ok)"), "warning"),
    "filter": (bounces() + delivery("smtp", "x@d.example", "scan[192.0.2.5]:10024"), "warning"),
    "sent since": (bounces() + delivery("smtp", "x@d.example", "relay[192.0.2.9]:25"), "ok"),
    "reloaded": (bounces() + RELOAD, "ok"),
    "null sender": (bounces(sender=""), "ok"),
    "related": (bounces(domains=["a.example", "lists.a.example", "b.example"]), "ok"),
    "misspelt": (bounces("550 5.1.1 <x>: gone (in reply to RCPT TO command)"), "ok"),
    "spam": (bounces("554 5.7.1 Spam rejected (in reply to end of DATA command)"), "ok"),
}


@pytest.mark.parametrize("lines, state", BOUNCES.values(), ids=BOUNCES)
def test_relay_that_bounces_everything_is_not_green(lines, state):
    log = LogSummary()
    for part in lines, lines, []:
        outgoing.record(SITE, traffic(part), log, "")
        assert outgoing.test(SITE, [], log, 0, NOW).state == state


HANDOVER = accepted() + delivery(relay="127.0.0.1[127.0.0.1]:10024")
DELIVERIES = {
    "direct": (GOOD, 0, "ok"),
    "filtered": (HANDOVER + accepted("127.0.0.1", "B2") + delivery(queue_id="B2"), 0, "ok"),
    "only handed over": (HANDOVER, 0, "warning"),
    "cron": (accepted()[1:] + delivery(), 0, "warning"),
    "own": (accepted("127.0.0.1") + delivery(), 0, "warning"),
    "user": (accepted(login=", sasl_method=PLAIN") + delivery(), 0, "warning"),
    "before the change": (GOOD, NOW + 5, "warning"),
    "perhaps before the change": (GOOD, NOW - 5, "warning"),
}


@pytest.mark.parametrize("lines, last_admitted, state", DELIVERIES.values(), ids=DELIVERIES)
def test_only_mail_from_outside_excuses_the_rejected_probe(lines, last_admitted, state):
    log, reply = LogSummary(), "554 5.7.1 Spam message rejected"
    real_mail.record(traffic(lines), log)
    tests = [Outcome("message", "", "warning", f"a test message gets '{reply}'", failures=1)]
    result = ProbeResult(
        NOW + 3600, tests, logs={"": log}, policy_reply=reply, last_admitted=last_admitted
    )
    real_mail.excuse_refusal(result)
    result.count_failures(result)
    assert result.verdict()[0] == state


@pytest.mark.parametrize(
    "reply",
    [
        "451 4.7.1 Service unavailable - try again later",
        "451 4.3.5 <a@example.com>: Recipient address rejected: Server configuration problem",
        "454 4.7.1 <a@example.com>: Relay access denied",
        "550 5.1.1 <a@example.com>: Recipient address rejected: User unknown",
    ],
)
def test_fault_is_not_excused_as_a_policy(reply):
    assert not smtp.is_policy(reply)


def test_line_that_another_program_quotes_is_ignored():
    machine, start = FakeMachine(), "1970-01-01T00:00:09.000000000Z Jan  1 01:00:09 mail"
    text = f"{start} postfix/smtp[5]: real\n{start} dovecot: user postfix/smtp[5]: forged\n"
    machine.children.answer(["docker", "logs"], stdout=text.encode())
    assert maillog.read(machine, SITE._replace(container=CONTAINER), 0) == [
        (9, "smtp", "5", "real")
    ]


def test_file_in_a_container_has_its_own_time_zone():
    machine = FakeMachine()
    machine.clock.wall = lambda: 365 * 86400
    machine.children.answer([*CONTAINER.prefix, "date"], stdout=b"-0100\n")
    text = b"1 22:00:00 mail postfix/smtp[5]: cut\nDec 31 22:59:00 mail postfix/smtp[5]: whole\n"
    machine.children.answer([*CONTAINER.prefix, "tail"], stdout=text)
    site = SITE._replace(container=CONTAINER, settings={"maillog_file": "/var/log/mail.log"})
    assert [line.time for line in maillog.read(machine, site, 0)] == [365 * 86400 - 60]


def test_container_log_is_read_behind_the_damage_of_a_power_cut():
    machine, command = FakeMachine(), ["docker", "logs", "--timestamps", "--since=0"]
    machine.children.answer(command, code=1, stderr=b"Error grabbing logs: invalid character")
    line = b"1970-01-01T00:00:09.000000000Z mail postfix/smtp[5]: x"
    machine.children.answer([*command, "--tail=50"], stdout=line)
    assert maillog.read(machine, SITE._replace(container=CONTAINER), 0)
