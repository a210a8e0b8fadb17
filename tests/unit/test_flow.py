# SPDX-License-Identifier: GPL-2.0-or-later
"""The rules of the mail probe: Postfix's dependencies, SMTP replies and stuck mail."""

from __future__ import annotations

import socket
import threading
from unittest.mock import Mock

import pytest
from fake_machine import FakeMachine

from mailha.flow import mailbox, outgoing, queue, smtp
from mailha.flow.attempts import Attempts, Pauses
from mailha.flow.clients import ImapClient
from mailha.flow.dependencies import tests as dependency_tests
from mailha.flow.result import LogSummary, Outcome, ProbeResult
from mailha.node.commands import ChildResult
from mailha.products.postfix import dependencies as postfix
from mailha.products.postfix import instances, maillog, smtpd
from mailha.products.postfix.dependencies import Dependency
from mailha.products.postfix.postqueue import QueuedMail
from mailha.products.postfix.traffic import LoggedTraffic

DEFAULTS = """\
command_directory = /usr/sbin
queue_directory = /var/spool/postfix
alias_maps = hash:/etc/aliases, nis:mail.aliases
milter_default_action = tempfail
mail_owner = root
lmtp_tcp_port = 24
smtp_tcp_port = smtp
minimal_backoff_time = 30s
queue_run_delay = 30s
mydestination = localhost
virtual_mailbox_domains = example.com
"""

MASTER = "".join(f"{name} unix - - y - - {program}\n" for name, program in (
    ("lmtp", "lmtp"), ("amavis", "smtp"), ("spamassassin", "pipe")))


def instance(main="", options=""):
    return instances.parse("/etc/postfix", f"{DEFAULTS}{main}\n", main, options, MASTER)


@pytest.mark.parametrize("main, dependencies", [
    ("smtpd_milters = inet:localhost:11332, local:opendkim/socket",
     [Dependency("filter", "localhost:11332"), Dependency("filter", "opendkim/socket")]),
    ("smtpd_milters = { inet:[::1]:8891, connect_timeout=10s, default_action=accept }",
     [Dependency("filter", "[::1]:8891", is_optional=True)]),
    ("content_filter = amavis:[127.0.0.1]:10024",
     [Dependency("filter", "[127.0.0.1]:10024", has_banner=True)]),
    ("content_filter = spamassassin", []),
    ("content_filter = amavis:filters.example.com", []),
    ("smtpd_proxy_filter = 127.0.0.1:10025", [Dependency("filter", "127.0.0.1:10025", True)]),
    ("smtpd_recipient_restrictions = permit_mynetworks check_policy_service unix:private/quota",
     [Dependency("policy", "private/quota")]),
    ("smtpd_restriction_classes = grey\ngrey = check_policy_service { inet:127.0.0.1:10023, "
     "default_action=DUNNO }", [Dependency("policy", "127.0.0.1:10023", is_optional=True)]),
    ("virtual_transport = lmtp:unix:private/dovecot-lmtp",
     [Dependency("delivery", "private/dovecot-lmtp", True)]),
    ("mailbox_transport = lmtp:inet:localhost", [Dependency("delivery", "localhost:24", True)]),
    ("virtual_mailbox_domains =\nvirtual_transport = lmtp:127.0.0.1:2003", []),
    ("sender_canonical_maps = socketmap:unix:srs:forward", [Dependency("table", "srs")])])
def test_each_service_in_main_cf_is_probed(main, dependencies):
    assert postfix.services(instance(main)) == dependencies


def test_milter_required_only_by_submission_is_not_optional():
    assert postfix.services(instance(
        "smtpd_milters = inet:a:1\nmilter_default_action = accept",
        "submission/inet/milter_default_action = tempfail")) == [Dependency("filter", "a:1")]


@pytest.mark.parametrize("main, tables", [
    ("", []),
    ("mynetworks = 127.0.0.0/8 [::1]/128 fd00::/8 !cidr:/etc/x", ["cidr:/etc/x"]),
    ("virtual_alias_maps = proxy:mysql:/etc/a.cf,static:x unionmap:{hash:/a, hash:/b}",
     ["proxy:mysql:/etc/a.cf", "unionmap:{hash:/a, hash:/b}"]),
    ("smtpd_sender_restrictions = check_sender_access pcre:/a check_policy_service unix:private/p",
     ["pcre:/a"]),
    ("smtp_tls_session_cache_database = btree:/c\naddress_verify_map = btree:/v\n"
     "proxy_read_maps = btree:/v\nproxysql = proxy:mysql:/etc/postfix/sql/", [])])
def test_only_tables_that_postfix_reads_are_opened(main, tables):
    assert postfix.tables(instance(main)) == tables


@pytest.mark.parametrize("stderr, state", [
    (b"", "ok"),
    (b"postmap: warning: database /a.db is older than source file /a\n", "ok"),
    (b"postmap: fatal: open database /a.db: No such file or directory\n", "critical")])
def test_key_not_found_is_not_a_failed_lookup(stderr, state):
    machine = FakeMachine()
    machine.children.answer(["/usr/sbin/postmap"], function=lambda _: ChildResult(1, b"", stderr))
    [test] = dependency_tests(machine, instance("transport_maps = hash:/a"))
    assert test().state == state


def test_a_dead_filter_that_postfix_skips_is_a_warning(tmp_path):
    [test] = dependency_tests(FakeMachine(), instance(
        f"smtpd_milters = unix:{tmp_path}/none\nmilter_default_action = accept"))
    assert test().state == "warning" and "mail bypasses it" in test().text


@pytest.mark.parametrize("setting, state", [
    ("smtpd_milters =", "critical"), ("smtpd_data_restrictions = check_policy_service", "unknown")])
def test_hung_service_in_the_chroot_is_not_ok(tmp_path, monkeypatch, setting, state):
    monkeypatch.setattr(postfix, "TIMEOUT", 0.01)
    monkeypatch.setattr("mailha.flow.dependencies.CLOSE_TIMEOUT", 0.01)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "m"))
        listener.listen()
        [test] = dependency_tests(FakeMachine(), instance(
            f"queue_directory = {tmp_path}\n{setting} unix:/m"))
        outcome = test()
    assert outcome.state == state and outcome.text.endswith(("(timed out)", "does not react"))


def serve(monkeypatch, replies):
    """Serve one SMTP session on loopback; return the list of received commands."""
    listener, commands = socket.create_server(("127.0.0.1", 0)), []
    monkeypatch.setattr(smtp, "SMTP_PORT", listener.getsockname()[1])

    def talk():
        with listener, listener.accept()[0] as client, client.makefile("rwb", 0) as stream:
            stream.write(replies.get("", "220 mail").encode() + b"\r\n")
            for line in stream:
                commands.append(line.decode().split()[0].upper())
                stream.write(replies.get(commands[-1], "250 ok").encode() + b"\r\n")

    threading.Thread(target=talk, daemon=True).start()
    return commands


@pytest.mark.parametrize("command, reply, state", [
    ("RCPT", "250 2.1.5 Ok", "ok"),
    ("", "421 4.3.2 All server ports are busy", "critical"),
    ("MAIL", "451 4.7.1 Service unavailable - try again later", "critical"),
    ("MAIL", "452 4.3.1 Insufficient system storage", "critical"),
    ("MAIL", "452 Space shortage, please try later", "critical"),
    ("RCPT", "451 4.3.0 <a@example.com>: Temporary lookup failure", "critical"),
    ("RCPT", "450 4.2.0 <a@example.com>: Recipient address rejected: Greylisted", "unknown"),
    ("RCPT", "451 4.7.1 Greylisting in action, please come back later", "unknown"),
    ("RCPT", "451 4.7.1 Try again later", "unknown"),
    ("RCPT", "451 4.7.1 <a@example.com>: Recipient address rejected: Intentional policy rejection",
     "unknown"),
    ("RCPT", "452 4.2.2 Mailbox is full", "unknown"),
    ("RCPT", "552 5.2.2 Quota exceeded", "unknown"),
    ("RCPT", "550 5.1.1 User unknown", "unknown"),
    ("EHLO", "250-mail\r\n250 STARTTLS", "warning")])
def test_only_a_reply_that_every_sender_gets_is_an_outage(monkeypatch, command, reply, state):
    commands = serve(monkeypatch, {command: reply, "STARTTLS": "454 4.7.0 TLS not available"})
    session = smtp.SmtpSession("127.0.0.1")
    outcome = session.offer("a@example.com")
    session.close()
    assert outcome.state == state and (state != "critical" or reply in outcome.text)
    assert commands[-1] == "QUIT" and "DATA" not in commands
    assert session.is_recipient_unknown == reply.startswith("550")


REFUSED = "connect to localhost[127.0.0.1]:2003: Connection refused"


def waiting(recipient, age=100, reason=REFUSED, place="deferred"):
    return QueuedMail(f"id-{recipient}", place, 1000 - age, f"to-{recipient}", recipient, reason)


@pytest.mark.parametrize("other, state", [
    (waiting("b@example.com"), "critical"),
    (waiting("b@localhost", 1000, "", "active"), "critical"),
    (waiting("b@in-a-table.example"), "critical"),
    (waiting("a+list@example.com"), "ok"),
    (waiting("b@example.com", 40), "ok"),
    (waiting("b@example.com", 600, "", "active"), "ok"),
    (waiting("b@example.com", place="hold"), "ok"),
    (waiting("b@example.com", reason="452 4.2.2 Quota exceeded (mailbox for user is full)"), "ok"),
    (waiting("b@elsewhere.example"), "ok")])
def test_mail_is_stuck_if_two_mailboxes_missed_their_retry(other, state):
    machine, site = FakeMachine(), instance("virtual_mailbox_domains = example.com hash:/domains")
    machine.children.answer(["/usr/sbin/postmap"], stdout=b"in-a-table.example\tx\n")
    local, _ = queue.split(machine, site, [waiting("a@example.com"), other])
    outcome = queue.evaluate(site, local, 1000)
    assert outcome.state == state and (state == "ok" or REFUSED in outcome.text)


def unreachable(domain, server, age=2000, **changes):
    return QueuedMail("A1", "deferred", 10000 - age, "a@example.com", f"x@{domain}",
                      f"connect to {server}: Connection timed out")._replace(**changes)


def sent(time, relay="mx.d.example[192.0.2.4]:25", domain="d.example", program="smtp"):
    return f"{time}.5 alice postfix/{program}[7]: 4F1: to=<x@{domain}>, relay={relay}, delay=1, " \
        "delays=0/0/0/1, dsn=2.0.0, status=sent (250 ok)"


TWO = [unreachable("a.example", "mx[192.0.2.1]:25"), unreachable("b.example", "mx[192.0.2.2]:25")]
THIRD = unreachable("c.example", "mx[192.0.2.3]:25")
RELAY, AT_RELAY = "relayhost = [relay.example]:587", "relay.example[192.0.2.9]:587"
DEFERRALS = "9000.5 alice postfix/smtp[7]: 4F1: to=<x@a.example>, relay=none, status=deferred"


@pytest.mark.parametrize("main, mail, log, state", [
    ("", [*TWO, THIRD], DEFERRALS, "warning"),
    ("", [*TWO, THIRD], sent(7000), "warning"),
    ("", [*TWO, THIRD], sent(9000, "127.0.0.1[127.0.0.1]:10024"), "warning"),
    ("", [*TWO, THIRD], sent(9000, domain="example.com"), "warning"),
    ("", [*TWO, THIRD], sent(9000, program="lmtp"), "warning"),
    ("", [*TWO, THIRD], sent(8100), "ok"),
    ("", [*TWO, THIRD], "", "unknown"),
    ("", [*TWO, THIRD._replace(sender="MAILER-DAEMON")], DEFERRALS, "ok"),
    ("", [*TWO, THIRD._replace(recipient="x@lists.a.example")], DEFERRALS, "ok"),
    ("", [*TWO, THIRD._replace(reason=TWO[0].reason)], DEFERRALS, "ok"),
    ("", [*TWO, THIRD._replace(reason="host mx[192.0.2.3] said: 450 busy")], DEFERRALS, "ok"),
    ("", [*TWO, THIRD._replace(arrived=9000)], DEFERRALS, "ok"),
    pytest.param("", [*TWO, THIRD._replace(arrived=10)], DEFERRALS, "ok", id="before a failover"),
    (RELAY, [unreachable("a.example", AT_RELAY)], "", "warning"),
    (RELAY, [THIRD._replace(reason="SASL authentication failed; server relay.example[192.0.2.9] "
                            "said: 535 5.7.8 no")], DEFERRALS, "warning"),
    (RELAY, [unreachable("a.example", AT_RELAY)], sent(9000, AT_RELAY), "ok"),
    (RELAY, [unreachable("a.example", AT_RELAY, age=600)], DEFERRALS, "ok"),
    (RELAY, TWO, DEFERRALS, "ok"),
    ("relayhost = [127.0.0.1]:10026", [unreachable("a.example", "127.0.0.1[127.0.0.1]:9")],
     DEFERRALS, "ok")])
def test_outgoing_mail_that_stops_leaving_is_a_warning(main, mail, log, state):
    machine = FakeMachine()
    machine.clock.wall = lambda: 10000
    machine.children.answer(["journalctl"], stdout=log.encode())
    site, summary = instance(main), LogSummary(100, 10000) if log else LogSummary()
    outgoing.record(site, LoggedTraffic(site, maillog.read(machine, site, 0), set()), summary, "")
    assert outgoing.test(site, mail, summary, 100, 10000).state == state


@pytest.mark.parametrize("main, restriction", [
    ("smtpd_client_restrictions = permit_mynetworks reject_unknown_reverse_client_hostname",
     "reject_unknown_reverse_client_hostname"),
    ("smtpd_restriction_classes = strict\nstrict = strict reject_unknown_hostname\n"
     "smtpd_helo_restrictions = strict", "reject_unknown_hostname"),
    ("smtpd_sender_restrictions = warn_if_reject reject_unknown_sender_domain", ""),
    ("smtpd_sender_restrictions = permit reject_unknown_sender_domain", ""),
    ("smtpd_client_restrictions = permit_mynetworks reject\n"
     "smtpd_sender_restrictions = reject_unknown_sender_domain", ""),
    ("smtpd_client_restrictions = reject_rbl_client list.example", "")])
def test_dns_is_probed_only_if_its_failure_defers_all_mail(main, restriction):
    assert smtpd.SmtpdService(instance(main), "smtp/inet", False).dns_restriction() == restriction


@pytest.mark.parametrize("flags, is_expunged", [(b"", True), (b"\\Deleted", False)])
def test_test_messages_are_found_without_the_search_that_kopano_logs(
        monkeypatch, flags, is_expunged):
    client = Mock(spec=["select", "fetch", "store", "expunge"])
    client.select.return_value = "OK", [b"2"]
    client.fetch.side_effect = [
        ("OK", [(b"1 (BODY[] {9}", b"Subject: m\xe4ine\r\n\r\n"), b")",
                (b"2 (BODY[] {9}", b"Subject: =?UTF-8?Q?SPAM_mailha=2Dprobe-1?=\r\n\r\n"), b")"]),
        ("OK", [b"1 (FLAGS (%s))" % flags, b"2 (FLAGS ())"])]
    client.capabilities = ()
    monkeypatch.setattr("imaplib.IMAP4", Mock(return_value=client))
    assert mailbox.delete_test_messages(ImapClient("127.0.0.1", 143, 1))
    client.store.assert_called_once_with("2", "+FLAGS", "\\Deleted")
    assert client.expunge.called == is_expunged


@pytest.mark.parametrize("first, later, minutes, reported", [
    ("ok", "ok", [0, 60], "ok"),
    ("ok", "warning", [0, 60, 61, 76], "warning"),
    ("warning", "warning", [0], "unknown")])
def test_refusal_is_repeated_rarely_and_reported_only_if_new(first, later, minutes, reported):
    result, tried = ProbeResult(0), []

    def attempt():
        tried.append(minute)
        return Outcome("sending", "", later if minute else first, "")

    for minute in range(80):
        result = result.successor(1000 + 60 * minute)
        outcome = Attempts(result, False).run("a", attempt,
                                              Pauses(ok=3600, warning=900, unknown=86400))
    assert (tried, outcome.state) == (minutes, reported)


@pytest.mark.parametrize("length, is_shown", [(2000, False), (50_000, True)])
def test_long_queue_is_shown_and_is_no_fault(length, is_shown):
    accepted = Outcome("smtp", "", "ok", "")
    state, text = ProbeResult(0, [accepted], queue_length=length).verdict()
    assert state == "ok" and (f"at least {length} messages" in text) == is_shown
