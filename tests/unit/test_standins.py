# SPDX-License-Identifier: GPL-2.0-or-later
"""The stand-ins of the laboratory: what Kopano and BlueMind say there, and their services.

Most of what they do is tested by the tests of the agents.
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
    """Return what a talk answers to each question."""
    ours, theirs = socket.socketpair()
    ours.settimeout(60)
    thread = threading.Thread(target=talk, args=(theirs,), daemon=True)
    thread.start()
    with ours, theirs:
        found = []
        for question in questions:
            ours.sendall(question)
            found.append(ours.recv(4096))
        return found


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


def test_kopano_acknowledges_a_message_by_lmtp_when_its_server_has_stored_it():
    said = answers(lambda theirs: lmtp.talk(theirs, Session, print, on_refusal=print),
                   b"", b"MAIL FROM:<>\r\n",
                   b"RCPT TO:<test1@example.com>\r\n", b"DATA\r\n", b"a\r\n..b\r\n.\r\n")
    assert said[0] == b"220 2.1.5 LMTP server is ready\r\n"
    assert [each[:3] for each in said[1:]] == [b"250", b"250", b"354", b"250"]
    assert Session.delivered == [("test1", b"a\r\n.b\r\n")]


def test_a_milter_of_bluemind_lets_everything_pass():
    offer = struct.pack("!IcIII", 13, b"O", 6, 0x1FF, 0x1FFFFF)
    negotiated, answer = answers(talks.milter, offer, struct.pack("!Ic", 1, b"E"))
    assert negotiated[4:5] == b"O" and len(negotiated) == 17
    assert answer == struct.pack("!Ic", 1, b"c")


@pytest.mark.parametrize("version", sorted(RELEASES))
def test_the_agent_knows_every_service_of_bluemind_by_the_class_that_runs_it(version):
    """Both were written from BlueMind's own list; neither from the other."""
    release = RELEASES[version]
    known = {each.unit.partition(".")[0]: each for each in profile.of_release(
        (int(version[0]), int(version[2]))).services.values()}
    for each in release.services:
        if not each.oneshot:
            assert each.name in known
            assert (known[each.name].main or each.main) == each.main
