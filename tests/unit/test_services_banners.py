# SPDX-License-Identifier: GPL-2.0-or-later
"""The banner check of each protocol accepts only the reply of a working service."""

from __future__ import annotations

import pytest
from fake_machine import FakeMachine, Program, Script

from mailha.services import banners
from mailha.services.service import Listening, Service

IMAP = b"* OK [CAPABILITY IMAP4rev1 LITERAL+ AUTH=PLAIN] IMAP gateway ready\r\n"
LMTP = b"220 2.1.5 LMTP server is ready\r\n"


def machine(script: Script, host: str = "127.0.0.1", port: int = 24) -> FakeMachine:
    """Return a machine with one program that replies according to the script."""
    node = FakeMachine()
    node.processes.run(Program("/usr/sbin/x", listens={(host, port): script}))
    return node


def check(node: FakeMachine, protocol: str, host: str = "127.0.0.1", port: int = 24,
          timeout: float = 5.0) -> None:
    service = Service("it", unit="it.service", listens=[Listening(protocol, host, port)])
    node.call(banners.check, service, timeout)


@pytest.mark.parametrize("protocol, script", [
    ("lmtp", Script(banner=LMTP)),
    ("imap", Script(banner=IMAP)),
    ("pop3", Script(banner=b"+OK POP3 gateway ready\r\n")),
    ("http", Script(answers={b"HEAD / HTTP/1.1\r\n": b"HTTP/1.1 200 OK\r\nServer: gSOAP\r\n"})),
    ("http", Script(answers={b"HEAD": b"HTTP/1.1 405 Method Not Allowed\r\n"})),
    ("caldav", Script(answers={b"OPTIONS": b"HTTP/1.1 200 OK\r\n"})),
])
def test_working_service_is_recognised(protocol: str, script: Script) -> None:
    check(machine(script), protocol)


@pytest.mark.parametrize("protocol, banner", [
    ("lmtp", b"421 internal error: GetSession failed\r\n"),
    ("imap", b"* BYE too many connections\r\n"),
    ("pop3", b"-ERR not now\r\n"),
    ("imap", LMTP), ("lmtp", IMAP),
])
def test_wrong_banner_is_quoted_in_the_reason(protocol: str, banner: bytes) -> None:
    with pytest.raises(banners.BadBanner) as caught:
        check(machine(Script(banner=banner)), protocol)
    assert f"it at 127.0.0.1:24 replies '{banner.decode().strip()}'" in caught.value.reason
    assert caught.value.cause == "answer"


@pytest.mark.parametrize("mode, cause", [("unresponsive", "timeout"), ("refuses", "refused"),
                                         ("resets", "reset"), ("closes", "closed"),
                                         ("hangs", "timeout")])
def test_connection_failures_are_distinguished(mode: str, cause: str) -> None:
    node = machine(Script(mode=mode))
    begin = node.clock.monotonic()
    with pytest.raises(banners.BadBanner) as caught:
        check(node, "lmtp", timeout=3.0)
    assert caught.value.cause == cause
    assert node.clock.monotonic() - begin <= 3.5


@pytest.mark.parametrize("host, reached", [("*", "127.0.0.1"), ("0.0.0.0", "127.0.0.1"),
                                           ("::", "::1")])
def test_wildcard_is_reached_through_the_loopback(host: str, reached: str) -> None:
    node = machine(Script(banner=LMTP), host=host)
    check(node, "lmtp", host=host)
    assert node.sockets.connected == [(reached, 24)]


def test_same_port_is_probed_once() -> None:
    node = machine(Script(banner=LMTP), host="*")
    service = Service("it", unit="it.service", listens=[
        Listening("lmtp", "*", 24), Listening("lmtp", "127.0.0.1", 24)])
    node.call(banners.check, service, 5.0)
    assert node.sockets.connected == [("127.0.0.1", 24)]


@pytest.mark.parametrize("protocol", ["imaps", "pop3s", "https", "stats"])
def test_tls_ports_are_not_probed(protocol: str) -> None:
    node = machine(Script(mode="unresponsive"))
    check(node, protocol)
    assert node.sockets.connected == []


@pytest.mark.parametrize("protocol, script, farewell", [
    ("lmtp", Script(banner=LMTP), b"QUIT\r\n"),
    ("imap", Script(banner=IMAP), b"a LOGOUT\r\n")])
def test_probe_logs_out(protocol: str, script: Script, farewell: bytes) -> None:
    node = machine(script)
    check(node, protocol)
    assert node.sockets.sent == [(("127.0.0.1", 24), farewell)]


def test_garbage_is_reduced_to_one_printable_line() -> None:
    with pytest.raises(banners.BadBanner) as caught:
        check(machine(Script(banner=b"\x00\x1b[2Jocf-exit-reason:\xff" * 40 + b"\r\n")), "imap")
    assert caught.value.reason.isprintable() and len(caught.value.reason) <= 250


def test_web_server_is_not_a_milter() -> None:
    with pytest.raises(banners.BadBanner, match="not reply in the milter protocol"):
        check(machine(Script(answers={b"O": b"HTTP/1.1 400 Bad Request\r\n"})), "milter")


def test_endless_reply_is_cut_off() -> None:
    with pytest.raises(banners.BadBanner):
        check(machine(Script(banner=b"x" * 200_000, mode="closes")), "imap")
