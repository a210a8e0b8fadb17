# SPDX-License-Identifier: GPL-2.0-or-later
"""The demo's sender: which messages count as acknowledged, and which are sent again."""

from __future__ import annotations

import re
import socket
import threading
from typing import Callable, Iterator, List, Sequence

import pytest
from failover import mail
from failover.mail import MailSender

LIMIT = 20.0

BANNER = "220 2.1.5 LMTP server is ready"


class Server:
    """An LMTP server that follows one script for each client, in turn.

    A script has the banner and the replies to LHLO, MAIL, RCPT, DATA and the text. The connection
    closes where the script ends. All further clients get the last script.
    """

    def __init__(self, *scripts: Sequence[str]) -> None:
        self._scripts = list(scripts)
        self.texts: List[str] = []
        self.clients = 0

    def connect(self, timeout: float) -> socket.socket:
        """Return a client's end of a connection."""
        script = self._scripts[min(self.clients, len(self._scripts) - 1)]
        self.clients += 1
        if not script:
            raise ConnectionRefusedError("Connection refused")
        ours, theirs = socket.socketpair()
        theirs.settimeout(timeout)
        threading.Thread(target=self._talk, args=(ours, script), daemon=True).start()
        return theirs

    def _talk(self, connection: socket.socket, script: Sequence[str]) -> None:
        with connection, connection.makefile("rb") as lines:
            try:
                for number, answer in enumerate(script):
                    if number == 5:
                        self._read_text(lines)
                    elif number:
                        lines.readline()
                    connection.sendall(answer.encode() + b"\r\n")
                while script[-1].startswith("250") and len(script) == 6:
                    for answer in script[2:5]:
                        if not lines.readline():
                            return
                        connection.sendall(answer.encode() + b"\r\n")
                    self._read_text(lines)
                    connection.sendall(script[5].encode() + b"\r\n")
            except OSError:
                return

    def _read_text(self, lines: "Iterator[bytes]") -> None:
        text = b""
        for line in lines:
            if line == b".\r\n":
                break
            text += line
        self.texts.append(text.decode())


GOOD = (BANNER, "250 SERVER ready", "250 2.1.0 Ok", "250 2.1.5 Ok", "354 go on",
        "250 2.1.5 Ok")


@pytest.fixture(autouse=True)
def fast_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mail, "RETRY_AFTER", 0.01)
    # The servers here always reply, but a busy machine may be slow.
    monkeypatch.setattr(mail, "ANSWER_LIMIT", LIMIT)


def deliver(server: Server, count: int) -> MailSender:
    """Send at least `count` messages, and stop the sender."""
    sender = MailSender(server.connect, ["test1@example.com", "test2@example.com"], 200.0)
    enough = wait_for(lambda: len(sender.receipts) >= count)
    sender.start()
    enough()
    assert sender.finish(LIMIT) == 0
    return sender


def wait_for(condition: Callable[[], bool]) -> Callable[[], None]:
    def wait() -> None:
        pause, left = threading.Event(), LIMIT
        while not condition():
            assert left > 0
            pause.wait(0.005)
            left -= 0.005
    return wait


def message_ids(server: Server) -> List[str]:
    return [re.findall(r"(?m)^Message-ID: (\S+)", text)[0] for text in server.texts]


def test_messages_are_sent_in_order_with_unique_ids() -> None:
    server = Server(GOOD)
    sender = deliver(server, 10)
    sent = message_ids(server)
    assert [receipt.message_id for receipt in sender.receipts] == sent
    assert len(set(sent)) == len(sent) >= 10
    assert server.clients == 1
    assert sender.refusals == []


@pytest.mark.parametrize("bad, answer", [
    ((), "Connection refused"),
    (("421 internal error: GetSession failed",), "421"),
    ((*GOOD[:3], "503 5.1.1 Connection error: 0x80040115"), "503"),
    ((*GOOD[:5], "450 4.2.0 test1@example.com Mailbox temporarily unavailable"), "450"),
    # The error depends on what comes first: the client's next command, or the disconnect.
    (GOOD[:2], "closed|not connected"),
])
def test_unacknowledged_message_is_retried_with_the_same_id(
        bad: Sequence[str], answer: str) -> None:
    server = Server(bad, bad, GOOD)
    sender = deliver(server, 3)
    accepted = [receipt.message_id for receipt in sender.receipts]
    assert len(sender.refusals) == 2
    assert re.search(answer, sender.refusals[0][1])
    assert len(set(accepted)) == len(accepted)
    assert [name for name in dict.fromkeys(message_ids(server))] == accepted


def test_lost_reply_causes_a_duplicate_that_counts_once() -> None:
    server = Server(GOOD[:5] + ("",), GOOD)     # reads the text, then sends an empty reply
    sender = deliver(server, 2)
    accepted = [receipt.message_id for receipt in sender.receipts]
    assert message_ids(server)[0] == message_ids(server)[1] == accepted[0]
    assert accepted.count(accepted[0]) == 1


def test_queue_stays_bounded_on_a_slow_machine() -> None:
    """Otherwise the sender hangs under load, because it creates ever more messages."""
    sender = MailSender(Server(GOOD).connect, ["test1@example.com"], 1e9)
    enough = wait_for(lambda: len(sender.receipts) >= 3)
    sender.start()
    enough()
    assert sender.waiting <= mail.MOST_AT_ONCE
    assert sender.finish(LIMIT) == 0 and not sender.is_alive()


def read(text: bytes) -> List[bytes]:
    """Return the lines of a message as a mail client gets them, with an added header."""
    return [b"Return-Path: <postman@example.com>", *text.splitlines(), b""]


@pytest.mark.parametrize("number", [1, mail.ATTACHED_TO], ids=["plain", "with an attachment"])
def test_only_a_complete_message_counts(number: int) -> None:
    """After a power loss, messages were listed with sender, subject and size, but had no text."""
    message = mail.create_message(number, "test1@example.com")
    assert (len(message.text) > 60_000) == (number == mail.ATTACHED_TO)
    lines = read(message.text)
    assert mail.complete_message_id(lines) == message.message_id
    end = lines.index(b"")
    for damaged in (lines[:end], lines[:end + 1], lines[:-2], lines[:-3] + lines[-2:],
                    [*lines[:end + 1], b"\0" * 1000], [*lines[:-2], b"\0" * len(lines[-2])], []):
        assert mail.complete_message_id(damaged) is None


def test_refused_messages_stay_queued() -> None:
    server = Server(())
    sender = MailSender(server.connect, ["test1@example.com"], 100.0)
    sender.start()
    wait_for(lambda: bool(sender.refusals))()
    assert sender.finish(0.2) == sender.waiting > 0
    assert sender.receipts == []
    assert not sender.is_alive()
