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
from bluemind.standin import talks
from kopano.standin import lmtp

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
