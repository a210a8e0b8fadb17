# SPDX-License-Identifier: GPL-2.0-or-later
"""Continuous mail delivery, with a record of the acknowledged messages.

A MailSender creates messages at a steady rate and sends them in order by LMTP or SMTP, like an MTA.
A message leaves the queue when the server replies 250 to its data. Otherwise it is sent again with
the same Message-ID, so a lost reply can cause a duplicate. An acknowledged message must never be
missing or incomplete. Its Message-ID contains the checksum of its body.
"""

from __future__ import annotations

import collections
import hashlib
import os
import smtplib
import socket
import threading
import time
from dataclasses import dataclass
from email import policy
from email.message import EmailMessage
from typing import Callable, Deque, List, NamedTuple, Optional, Protocol, Sequence

Connect = Callable[[float], socket.socket]

SENDER = "postman@example.com"

ANSWER_LIMIT = 3.0
"""Seconds to wait for a reply. A node without power never replies."""

RETRY_AFTER = 0.3

MOST_AT_ONCE = 20
"""Maximum number of messages created at once, to catch up after a slow attempt."""

ATTACHMENT = 45_000
"""Size of an attachment in bytes; 61 kB when encoded."""

ATTACHED_TO = 10
"""Every n-th message has an attachment."""


@dataclass(frozen=True)
class Message:
    """One message."""

    message_id: str
    recipient: str
    text: bytes


class Receipt(NamedTuple):
    """The acknowledgement of one message."""

    when: float         # seconds since the epoch
    message_id: str


class Smtp(smtplib.SMTP):
    """smtplib's SMTP client over a connection that the caller provides."""

    def __init__(self, connect: Connect) -> None:
        self._connect = connect
        super().__init__("the floating address", local_hostname="outside", timeout=ANSWER_LIMIT)

    def connect(self, host: str = "", port: object = 0,
                source_address: object = None) -> "tuple[int, bytes]":
        self.sock = self._connect(ANSWER_LIMIT)
        self.file = None
        code, banner = self.getreply()
        return code, banner


class Lmtp(Smtp):
    """An LMTP client, which sends LHLO instead of EHLO."""

    ehlo_msg = smtplib.LMTP.ehlo_msg


class Delivery(Protocol):
    """A connection that delivers messages, with the interface of smtplib."""

    def sendmail(self, from_addr: str, to_addrs: Sequence[str], msg: bytes) -> object:
        """Return when the message is acknowledged; raise OSError otherwise."""

    def close(self) -> None:
        """Close the connection."""


def accepts(connect: Connect, recipient: str) -> bool:
    """Return True if the server accepts a recipient. Sends no message. Raises OSError."""
    with Smtp(connect) as server:
        server.ehlo()
        server.mail(SENDER)
        return server.rcpt(recipient)[0] == 250


def create_message(number: int, recipient: str) -> Message:
    """Create a message with a unique Message-ID."""
    message = EmailMessage(policy=policy.SMTP)
    message["From"], message["To"] = SENDER, recipient
    message["Subject"] = f"Message {number}"
    message.set_content(f"This is message {number}, {os.urandom(8).hex()}.\n"
                        + "A line of some length to fill it.\n" * 20)
    if number % ATTACHED_TO == 0:
        message.add_attachment(os.urandom(ATTACHMENT), "application", "octet-stream",
                               filename="attachment")
    text = message.as_bytes()
    body = text.partition(b"\r\n\r\n")[2]
    message_id = f"<{number:05d}.{_checksum(body.splitlines())}@example.com>"
    return Message(message_id, recipient, f"Message-ID: {message_id}\r\n".encode() + text)


def complete_message_id(lines: Sequence[bytes]) -> Optional[str]:
    """Return the Message-ID of a message given as lines, or None if it is incomplete.

    Added headers and trailing empty lines are ignored.
    """
    if b"" not in lines:
        return None
    end = lines.index(b"")
    for line in lines[:end]:
        name, _, value = line.decode(errors="replace").partition(":")
        if name.lower() == "message-id" and f".{_checksum(lines[end + 1:])}@" in value:
            return value.strip()
    return None


def _checksum(lines: Sequence[bytes]) -> str:
    return hashlib.sha256(b"\n".join(lines).rstrip()).hexdigest()[:32]


class MailSender(threading.Thread):
    """A thread that sends messages until finish() is called.

    per_second: messages created per second; may be set before the start.
    receipts: the acknowledged messages, in order; append-only.
    refusals: time and reason of each failed delivery, in order; append-only.
    """

    def __init__(self, connect: Connect, recipients: Sequence[str], per_second: float, *,
                 protocol: Callable[[Connect], Delivery] = Lmtp,
                 label: str = "messages accepted") -> None:
        """Prepare the thread; `start` runs it.

        connect: called with a timeout in seconds; returns a connection, or raises OSError.
        recipients: used in turn.
        protocol: opens a session with `connect`, or raises OSError.
        label: the name of this sender's row in the drawing of a failover.
        """
        super().__init__(name="sender", daemon=True)
        self.label = label
        self.receipts: List[Receipt] = []
        self.refusals: List["tuple[float, str]"] = []
        self._connect = connect
        self._recipients = list(recipients)
        self.per_second = per_second
        self._queue: Deque[Message] = collections.deque()
        self._written = 0
        self._finish_by: Optional[float] = None
        self._woken = threading.Event()
        self._protocol = protocol
        self._delivery: Optional[Delivery] = None

    @property
    def waiting(self) -> int:
        """The number of messages that are not acknowledged yet."""
        return self._written - len(self.receipts)

    def acknowledged_since(self, when: float) -> List[Receipt]:
        """Return the receipts from a moment on, in order."""
        return [receipt for receipt in list(self.receipts) if receipt.when >= when]

    def finish(self, within: float) -> int:
        """Stop creating messages, and send the queued ones for at most `within` seconds.

        Returns the number of messages that are still queued.
        """
        self._finish_by = time.monotonic() + within
        self._woken.set()
        self.join(within + 3 * ANSWER_LIMIT)
        return self.waiting

    def run(self) -> None:
        """Write and deliver; the body of the thread."""
        started = time.monotonic()
        refused = False
        while self._finish_by is None or (self._queue and time.monotonic() < self._finish_by):
            # Empty the queue first while the server accepts mail. Otherwise a slow machine would
            # create more messages in each round, and never deliver them.
            if self._finish_by is None and (refused or not self._queue):
                self._write(int((time.monotonic() - started) * self.per_second) + 1)
            if not self._queue:
                self._woken.wait(started + self._written / self.per_second - time.monotonic())
                continue
            refused = True
            try:
                self._deliver(self._queue[0])
            except OSError as error:        # smtplib.SMTPException is one
                self.refusals.append((time.time(), str(error) or type(error).__name__))
                self._hang_up()
                time.sleep(RETRY_AFTER)
            else:
                refused = False
                self.receipts.append(Receipt(time.time(), self._queue.popleft().message_id))
        self._hang_up()

    def _write(self, due: int) -> None:
        """Create messages until `due` exist, but at most MOST_AT_ONCE."""
        for _ in range(min(due - self._written, MOST_AT_ONCE)):
            recipient = self._recipients[self._written % len(self._recipients)]
            self._queue.append(create_message(self._written, recipient))
            self._written += 1

    def _deliver(self, message: Message) -> None:
        """Return when the message is acknowledged; raise OSError otherwise."""
        if self._delivery is None:
            self._delivery = self._protocol(self._connect)
        self._delivery.sendmail(SENDER, [message.recipient], message.text)

    def _hang_up(self) -> None:
        if self._delivery is not None:
            self._delivery.close()
            self._delivery = None
