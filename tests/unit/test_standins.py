# SPDX-License-Identifier: GPL-2.0-or-later
"""The protocols and service lists of the stand-ins for Kopano and BlueMind.

The tests of the agents cover most of their behaviour.
"""

from __future__ import annotations

import socket
import struct
import threading

import pytest
from bluemind.releases import RELEASES
from bluemind.standin import installed, mail, talks
from kopano.standin import lmtp

from mailha.flow import mailbox
from mailha.flow.clients import ImapClient
from mailha.products.bluemind import profile


def answers(talk, *questions):
    """Return a protocol handler's reply to each request."""
    ours, theirs = socket.socketpair()
    ours.settimeout(60)
    thread = threading.Thread(target=talk, args=(theirs,), daemon=True)
    thread.start()
    with ours, theirs:
        replies = []
        for question in questions:
            ours.sendall(question)
            replies.append(ours.recv(4096))
        return replies


class Session:
    """Kopano's server, which knows test1."""

    delivered = []

    def open_store(self):
        pass

    def resolve(self, address):
        return address.partition("@")[0]

    def deliver(self, user, message):
        self.delivered.append((user, message))
        return 1

    def close(self):
        pass


def test_kopano_acknowledges_a_stored_message_by_lmtp():
    replies = answers(lambda theirs: lmtp.talk(theirs, Session, print, on_refusal=print),
                      b"", b"MAIL FROM:<>\r\n",
                      b"RCPT TO:<test1@example.com>\r\n", b"DATA\r\n", b"a\r\n..b\r\n.\r\n")
    assert replies[0] == b"220 2.1.5 LMTP server is ready\r\n"
    assert [reply[:3] for reply in replies[1:]] == [b"250", b"250", b"354", b"250"]
    assert Session.delivered == [("test1", b"a\r\n.b\r\n")]


def test_bluemind_milter_accepts_everything():
    offer = struct.pack("!IcIII", 13, b"O", 6, 0x1FF, 0x1FFFFF)
    negotiated, answer = answers(talks.milter, offer, struct.pack("!Ic", 1, b"E"))
    assert negotiated[4:5] == b"O" and len(negotiated) == 17
    assert answer == struct.pack("!Ic", 1, b"c")


def serve_once(listener, talk):
    with listener.accept()[0] as connection:
        talk(connection)


def test_bluemind_5_delivers_to_an_inbox_that_mailha_can_read(tmp_path, monkeypatch):
    monkeypatch.setattr(mail, "BODIES", str(tmp_path / "bodies"))
    monkeypatch.setattr(mail, "INBOXES", str(tmp_path / "inboxes"))
    monkeypatch.setattr(installed, "users", lambda: {"anna@example.com": "secret"})
    replies = answers(mail.lmtp, b"", b"RCPT TO:<ben@example.com>\r\n",
                      b"RCPT TO:<anna@example.com>\r\n", b"DATA\r\n",
                      b"Subject: a\r\n\r\n..b\r\n.\r\n")
    assert [reply[:3] for reply in replies] == [b"220", b"550", b"250", b"354", b"250"]
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve_once, args=(listener, mail.imap), daemon=True).start()
        client = ImapClient("127.0.0.1", listener.getsockname()[1], 60)
    client.log_in("anna@example.com", "secret")
    client.append(mailbox.test_message("anna@example.com"))
    assert mailbox.delete_test_messages(client)
    assert client.folders() == ["INBOX"] and client.select("INBOX") == 1
    assert client.subject_headers("1") == {1: b"Subject: a\r\n\r\n"}
    client.close()


@pytest.mark.parametrize("version", sorted(RELEASES))
def test_agent_knows_the_java_class_of_each_bluemind_service(version):
    """The agent's list and the stand-in's were written independently, from BlueMind's list."""
    release = RELEASES[version]
    known = {service.unit.partition(".")[0]: service for service in profile.of_release(
        (int(version[0]), int(version[2]))).services.values()}
    for service in release.services:
        if not service.oneshot:
            assert service.name in known
            assert (known[service.name].main or service.main) == service.main
