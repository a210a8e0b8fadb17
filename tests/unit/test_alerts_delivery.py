# SPDX-License-Identifier: GPL-2.0-or-later
"""Alerts reach real servers on loopback, and `mailha alert test` reports the result."""

from __future__ import annotations

import contextlib
import io
import json
import signal
import socket
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
from alert_servers import Relay, Trickler, Webhook, make_certificates

from mailha.alerts import delivery, selftest
from mailha.alerts.delivery import Alert
from mailha.cli.main import perform
from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node.commands import ChildFailed, ChildResult
from mailha.node.machine import Machine
from mailha.peering import peers, ssh
from mailha.site.records import watch_settings
from mailha.site.records.watch_settings import WatchSettings

ALERT = Alert("bob is off: no failover is possible", "Power bob on.\n", "warning", "alice")
LOGIN = {"alert_user": "robot@example.net", "alert_password": "s3cret-pässwörd"}


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    directory = tmp_path_factory.mktemp("ca")
    return directory, make_certificates(directory)


@pytest.fixture
def serve(authority, monkeypatch):
    """Return a function that starts a server. The system trusts the test CA."""
    monkeypatch.setenv("SSL_CERT_FILE", str(authority[0] / "ca.pem"))
    with contextlib.ExitStack() as servers:
        yield lambda kind, **options: servers.enter_context(kind(authority[1], **options))


@pytest.fixture
def distrust(serve, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", "/dev/null")


@pytest.fixture
def closed_port():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


@pytest.fixture
def machine(tmp_path):
    return make_node(tmp_path)


def make_node(root):
    (root / "etc/mailha").mkdir(parents=True)
    (root / "etc/hosts").write_text("192.0.2.1 alice.example.org alice\n")
    return Machine(str(root))


def by_email(relay, **more):
    return WatchSettings(**{"alert_to": "admin@example.com", "alert_relay": relay.address, **more})


def failure(machine, settings):
    with pytest.raises(errors.Failed) as raised:
        delivery.send(machine, settings, ALERT)
    assert "s3cret" not in str(raised.value)
    return str(raised.value)


def test_email_reaches_all_recipients_with_the_usual_headers(machine, serve):
    relay = serve(Relay, tls="")
    settings = by_email(relay, alert_to="a@example.com, b@example.com")
    assert delivery.send(machine, settings, ALERT) == []
    assert [line.lower() for line, _ in relay.commands[:4]] == [
        "ehlo alice.example.org", "mail from:<mailha@alice.example.org>",
        "rcpt to:<a@example.com>", "rcpt to:<b@example.com>"]
    [message] = relay.messages
    assert (message["Subject"], message.get_content()) == (ALERT.subject, ALERT.body)
    assert message["From"] == "mailha on alice <mailha@alice.example.org>"
    assert message["To"] == "a@example.com, b@example.com"
    assert message["Auto-Submitted"] == "auto-generated"
    assert message["Message-ID"].endswith("@alice.example.org>")
    assert abs(message["Date"].datetime.timestamp() - time.time()) < 600


@pytest.mark.parametrize("more, sender", [
    ({}, "admin@example.com"), (LOGIN, "robot@example.net"),
    ({**LOGIN, "alert_from": "ha@example.net"}, "ha@example.net")])
def test_node_without_a_domain_has_a_valid_sender(machine, serve, more, sender):
    relay = serve(Relay)
    delivery.send(machine, by_email(relay, **more), replace(ALERT, node="bob"))
    assert relay.commands[0][0] == "ehlo [127.0.0.1]"
    assert relay.messages[0]["From"].addresses[0].addr_spec == sender


def test_cluster_text_cannot_add_headers_or_end_the_message(machine, serve):
    relay = serve(Relay, tls="")
    text = "Grüße\r\nBcc: x@example.com =?utf-8?q?=0ABcc:_y@example.com?= \x1b\udcff"
    delivery.send(machine, by_email(relay), Alert(text, f"{text}\n.\nRSET\n", "ok", text))
    [message] = relay.messages
    assert "Bcc" not in message and len(message["From"].addresses) == 1
    assert message["Subject"].startswith("Grüße Bcc: x@example.com = ?utf-8")
    assert message.get_content().endswith("\\x1b\\xff\n.\nRSET\n")


@pytest.mark.parametrize("tls, auth", [("starttls", "PLAIN"), ("starttls", "LOGIN"),
                                       ("implicit", "PLAIN")])
def test_non_ascii_password_is_sent_over_tls(machine, serve, monkeypatch, tls, auth):
    relay = serve(Relay, tls=tls, auth=auth)
    if tls == "implicit":
        monkeypatch.setattr(delivery, "TLS_PORT", relay.port)
    assert delivery.send(machine, by_email(relay, **LOGIN), ALERT) == []
    assert relay.logins == [list(LOGIN.values())] and len(relay.messages) == 1
    assert {line.split()[0].upper() for line, secure in relay.commands if not secure} \
        <= {"EHLO", "STARTTLS"}


@pytest.mark.parametrize("options, words", [
    ({"tls": ""}, "does not offer STARTTLS"), ({"tls": "broken"}, "failed"),
    ({"replies": {"STARTTLS": "454 4.7.0 TLS not available"}}, "'454 4.7.0 TLS not available'"),
    ({"host": "127.0.0.2"}, "IP address mismatch"), ({"auth": "GSSAPI"}, "neither AUTH PLAIN")])
def test_password_is_not_sent_without_verified_tls(machine, serve, options, words):
    relay = serve(Relay, **options)
    assert words in failure(machine, by_email(relay, **LOGIN))
    assert not relay.logins and not relay.messages


def test_untrusted_ca_gets_no_secret_and_error_has_a_remedy(machine, serve, distrust, monkeypatch):
    starttls, implicit, hook = serve(Relay), serve(Relay, tls="implicit"), serve(Webhook)
    monkeypatch.setattr(delivery, "TLS_PORT", implicit.port)
    for settings in (by_email(starttls, **LOGIN), by_email(implicit, **LOGIN),
                     WatchSettings(alert_webhook=hook.url)):
        assert "update-ca-certificates" in failure(machine, settings)
    assert not starttls.logins and not implicit.logins and not hook.requests


@pytest.mark.parametrize("tls, encrypted", [("starttls", True), ("broken", False)])
def test_tls_is_opportunistic_without_a_login(machine, serve, distrust, tls, encrypted):
    relay = serve(Relay, tls=tls)
    assert delivery.send(machine, by_email(relay), ALERT) == []
    assert ("data", encrypted) in relay.commands


@pytest.mark.parametrize("command, reply, words", [
    ("banner", "554 5.7.1 blocked", "refused the alert: '554 5.7.1 blocked'"),
    ("banner", "* OK IMAP ready", "does not speak SMTP"),
    ("AUTH", "535 5.7.8 s3cret-pässwörd is wrong", "'535 5.7.8 *** is wrong'; check alert-user"),
    ("MAIL", "553 5.7.1 not yours", "'553 5.7.1 not yours'; set alert-from"),
    ("RCPT", "450-4.2.0 greylisted\r\n450 later", "'450 4.2.0 greylisted later'; the error is"),
    ("DATA", "554 no", "'554 no'"),
    ("end", "550 5.7.1 spam\x1b", "refused the message: '550 5.7.1 spam\\x1b'")])
def test_error_quotes_the_relay(machine, serve, command, reply, words):
    assert words in failure(machine, by_email(serve(Relay, replies={command: reply}), **LOGIN))


def test_one_refused_recipient_does_not_stop_the_others(machine, serve):
    relay = serve(Relay, replies={"RCPT TO:<gone@": "550 5.1.1 unknown"})
    [error] = delivery.send(machine, by_email(relay, alert_to="gone@example.com a@example.com"),
                            ALERT)
    assert "to gone@example.com: '550 5.1.1 unknown'" in str(error) and len(relay.messages) == 1


def test_relay_may_be_an_ipv6_address(machine, serve):
    try:
        relay = serve(Relay, host="::1")
    except OSError:
        pytest.skip("loopback has no IPv6 address")
    delivery.send(machine, by_email(relay), replace(ALERT, node="bob"))
    assert relay.commands[0][0] == "ehlo [IPv6:::1]" and len(relay.messages) == 1


def test_endless_banner_ends_at_the_deadline(machine, serve, monkeypatch):
    monkeypatch.setattr(delivery, "TIMEOUT", 0.1)
    assert "did not accept the alert within 0.1 s" in failure(machine, by_email(serve(Trickler)))


def test_hanging_dns_query_ends_at_the_deadline(machine, monkeypatch):
    monkeypatch.setattr(delivery, "TIMEOUT", 0.05)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: signal.pause())
    assert "within 0.05 s" in failure(machine, WatchSettings(alert_webhook="https://hooks.example"))


def test_unresponsive_relay_is_reported(machine, monkeypatch):
    monkeypatch.setattr(delivery, "REPLY_TIMEOUT", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as unresponsive:
        relay = SimpleNamespace(address=f"127.0.0.1:{unresponsive.getsockname()[1]}")
        assert "did not respond within 0.05 s" in failure(machine, by_email(relay))


def test_webhook_gets_text_for_a_chat_and_stable_keys(machine, serve):
    hook = serve(Webhook)
    settings = WatchSettings(alert_webhook=hook.url.replace("//", "//me:p%40ss@"))
    assert delivery.send(machine, settings, replace(ALERT, body="<!channel> & more")) == []
    [(line, headers, document)] = hook.requests
    assert line == "POST /hooks/s3cret-path?key=s3cret-key HTTP/1.1"
    assert headers["Content-Type"] == "application/json"
    assert headers["Authorization"] == "Basic bWU6cEBzcw=="
    assert abs(document.pop("time") - time.time()) < 600
    assert document == {"format": 1, "text": f"{ALERT.subject}\n\n&lt;!channel&gt; &amp; more",
                        "subject": ALERT.subject, "body": "<!channel> & more",
                        "state": "warning", "node": "alice"}


def test_redirect_is_not_followed(machine, serve):
    target = serve(Webhook)
    hook = serve(Webhook, head=f"307 Moved\r\nLocation: {target.url}")
    assert "redirect (307)" in failure(machine, WatchSettings(alert_webhook=hook.url))
    assert not target.requests


def test_error_page_is_quoted_without_the_url(machine, serve):
    hook = serve(Webhook, head="404 Not Found", body="no /hooks/s3cret-path, bad key s3cret-key")
    assert "'404 Not Found no /***, bad key ***'" \
        in failure(machine, WatchSettings(alert_webhook=hook.url))


def test_one_working_path_is_enough(machine, serve, closed_port):
    hook = serve(Webhook)
    settings = by_email(SimpleNamespace(address=closed_port), alert_webhook=hook.url)
    [error] = delivery.send(machine, settings, ALERT)
    assert f"the relay {closed_port} failed: Connection refused" in str(error)
    [error] = delivery.send(machine, replace(settings, alert_relay=""), ALERT)
    assert "alert-relay is not" in str(error) and len(hook.requests) == 2
    both = failure(machine, replace(settings, alert_webhook=f"https://{closed_port}/s3cret"))
    assert "the relay" in both and "the webhook" in both


GOOD = WatchSettings(alert_to="a@example.com", alert_relay="relay.example")


@pytest.mark.parametrize("name, value", [
    ("alert_to", ""), ("alert_to", "root"), ("alert_from", "a@example.com>\r\nRSET"),
    ("alert_user", "robot"), ("alert_password", "s3cret"),
    *(("alert_relay", value) for value in ("", "relay:0", "relay:65536", "relay:smtp", "a..b",
                                           "smtp://me:s3cret@relay", "two relays")),
    *(("alert_webhook", value) for value in ("http://hooks.example/s3cret", "s3cret", "https:///x",
                                             "https://hooks.example:s3cret/", "https://[s3cret/",
                                             "https://hooks.example/s3cret x"))])
def test_invalid_setting_is_reported(name, value):
    [problem] = delivery.problems(replace(GOOD, **{name: value}))
    assert name.replace("_", "-") in problem.reason and "s3cret" not in str(problem)


@pytest.mark.parametrize("relay", ["relay.example.:587", "[relay.example]:465", "192.0.2.1",
                                   "2001:db8::25", "[2001:db8::25]", "[IPv6:2001:db8::25]:25"])
def test_description_has_no_secret(relay):
    settings = replace(GOOD, alert_relay=relay, alert_webhook="https://s3cret@hooks.example/s3cret",
                       **LOGIN)
    assert delivery.problems(settings) == []
    assert delivery.describe(settings) == \
        f"by email to a@example.com through {relay}, and by webhook to hooks.example"


# The command.


def mailha(machine, *words):
    output = io.StringIO()
    return perform(["alert", "test", *words], machine, Terminal(output, output)), output.getvalue()


def configure(machine, settings):
    machine.files.write_atomic(watch_settings.FILE, settings.to_text().encode())


@pytest.fixture
def pair(tmp_path, serve, monkeypatch, as_root):
    """Return two nodes without Pacemaker. ssh on alice runs the command on bob."""
    relay, hook, names = serve(Relay), serve(Webhook), ["alice"]
    pair = SimpleNamespace(alice=make_node(tmp_path / "a"), bob=make_node(tmp_path / "b"),
                           relay=relay, hook=hook, answers=[],
                           settings=by_email(relay, alert_webhook=hook.url, **LOGIN))
    for node in "ab":
        link = tmp_path / node / watch_settings.LINK[1:]
        link.parent.mkdir(parents=True)
        link.symlink_to(watch_settings.TIMER)
    configure(pair.alice, pair.settings)
    configure(pair.bob, pair.settings)
    peers.write(pair.alice, peers.Peer("bob", "192.0.2.2"))

    def run(argv, stdin, **_):
        assert argv[-1] in ssh.ALLOWED_COMMANDS
        monkeypatch.setattr("sys.stdin", io.StringIO(stdin.decode()))
        names.append("bob")
        pair.answers.append(mailha(pair.bob, *argv[-1].split()[3:])[1])
        names.pop()
        return ChildResult(0, pair.answers[-1].encode())

    monkeypatch.setattr(selftest, "own_name", lambda: names[-1])
    pair.alice.children.run = run
    return pair


def test_command_prints_a_line_for_each_node_and_path(pair):
    assert mailha(pair.alice) == (0, "".join(
        f"{node}: sent by email to admin@example.com through {pair.relay.address}\n"
        f"{node}: sent by webhook to 127.0.0.1\n" for node in ("alice", "bob")))
    assert [message["Subject"] for message in pair.relay.messages] == [
        "test alert from alice", "test alert from bob"]
    assert [document["node"] for *_, document in pair.hook.requests] == ["alice", "bob"]


def test_here_fails_if_one_path_fails_and_skips_the_peer(pair, closed_port):
    configure(pair.alice, replace(pair.settings, alert_relay=closed_port))
    code, output = mailha(pair.alice, "--here")
    assert code == 1 and not pair.answers
    assert output.startswith("alice: sent by webhook to 127.0.0.1\nalice: FAILED: the connection")


def test_different_settings_are_reported_without_values(pair):
    configure(pair.bob, replace(pair.settings, alert_password="s3cret-too"))
    code, output = mailha(pair.alice)
    assert code == 1 and "bob: DIFFERENT from alice: alert-password; copy" in output
    assert json.loads(pair.answers[0]) == {
        "sent": delivery.describe(pair.settings).split(", and "), "failures": [], "warnings": [],
        "has_timer": True, "different": ["alert-password"]}


def test_node_without_settings_reports_the_remedy(pair):
    pair.bob.files.write_atomic(watch_settings.FILE, b"alert-too: a@example.com\n")
    code, output = mailha(pair.alice)
    assert code == 1 and "bob: FAILED: no path for alerts is configured; run 'mailha" in output
    assert "bob: warning: /etc/mailha/watch.conf contains the unknown setting 'alert-too'" in output


def test_disabled_timer_is_a_warning(pair):
    pair.bob.files.remove(watch_settings.LINK)
    code, output = mailha(pair.alice)
    assert code == 0 and output.endswith("'systemctl enable --now mailha-watch.timer' on bob\n")


@pytest.mark.parametrize("paired, reason", [(True, "bob: ssh: No route;"), (False, "not paired")])
def test_unreachable_node_is_reported_as_not_tested(pair, paired, reason):
    def run(argv, **_):
        raise ChildFailed("`ssh -F none` failed", command=argv, stderr=b"ssh: No route\r\n")

    pair.alice.children.run = run
    if not paired:
        pair.alice.files.remove(f"{peers.PEERS}/bob")
        pair.alice.files.make_directory("/etc/corosync")
        pair.alice.files.write_atomic(selftest.COROSYNC, b"nodelist {\n node {\n name: alice\n }\n"
                                      b" node {\n name: bob\n }\n}\n")
    code, output = mailha(pair.alice)
    [line] = output.splitlines()[2:]
    assert code == 1 and line.startswith("bob: NOT TESTED: ") and reason in line
    assert line.endswith("run 'mailha alert test --here' on bob")
