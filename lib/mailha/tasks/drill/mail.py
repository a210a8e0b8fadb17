# SPDX-License-Identifier: GPL-2.0-or-later
"""The test messages of a drill. Every message that the server accepts must survive the failover.

They reach an account's mailbox by two paths. The first is IMAP, in the way that a client stores a
sent message. This needs a login, the mail server, its database and the disk, and works the same
with Cyrus, Kopano and BlueMind. The second is SMTP, in the way that other servers deliver mail.
"""

from __future__ import annotations

import contextlib
import re
import threading
import time
from email.utils import formatdate
from typing import NamedTuple

from mailha.flow import mailbox, smtp
from mailha.flow.clients import (
    IMAP_PORT,
    IMAPS_PORT,
    REFUSED,
    SMTP_PORT,
    ImapClient,
    SmtpClient,
    reply_of,
)

TIMEOUT = 5.0
"""Timeout for each reply, in seconds. A dead node never replies, but the next attempt may reach the
new active node. A living SMTP server gets as long as in the probe, for postscreen and filters.
"""

PAUSE = 0.5
"""The pause between two messages on the same path, in seconds."""


class DrillAccount(NamedTuple):
    """The account that receives the test messages.

    server, port: the IMAP server.
    letters_to: the account's email address; "" for a drill without SMTP.
    mark: a word that appears in the subject of every message of this drill.
    """

    server: str
    port: int
    name: str
    password: str
    mark: str
    letters_to: str = ""


class DeliveryPath:
    """One delivery path into the mailbox.

    name: identifies the path's messages. Each subject ends with "NAME-NUMBER", such as "imap-7".
    """

    def __init__(self, account: DrillAccount, name: str) -> None:
        self.account = account
        self.name = name

    def deliver(self, subject: str) -> None:
        """Deliver a message, and return once the server acknowledges it. Raises one of REFUSED."""
        raise NotImplementedError

    def endpoint(self) -> str:
        """Return the server and port, for messages to the administrator."""
        raise NotImplementedError


class Imap(DeliveryPath):
    """Log in as a user and store messages. The session is reused until an error occurs."""

    def __init__(self, account: DrillAccount, name: str = "imap") -> None:
        super().__init__(account, name)
        self._client: ImapClient | None = None

    def deliver(self, subject: str) -> None:
        """Store a message in the mailbox."""
        client, self._client = self._client or log_in(self.account), None
        client.append(f"Subject: {subject}\r\n\r\nA test of the failover.\r\n")
        self._client = client

    def endpoint(self) -> str:
        """Return where users log in."""
        return f"Login at {self.account.server}, port {self.account.port}"


class Smtp(DeliveryPath):
    """Send each message over a new SMTP connection."""

    def deliver(self, subject: str) -> None:
        """Send a message to the account."""
        recipient = self.account.letters_to
        message = (
            f"From: <{recipient}>\r\nTo: <{recipient}>\r\nSubject: {subject}\r\n"
            f"Date: {formatdate()}\r\n"
            f"Message-ID: <{subject.replace(' ', '.')}@drill.invalid>\r\n\r\n"
            "A test of the failover.\r\n"
        )
        with contextlib.closing(SmtpClient(None, smtp.TIMEOUT)) as client:
            client.begin(self.account.server, SMTP_PORT, dead_after=TIMEOUT)
            if client.offers_tls:
                client.start_tls()
            client.deliver(recipient, message)

    def endpoint(self) -> str:
        """Return where SMTP messages are sent."""
        return f"SMTP at {self.account.server}, port {SMTP_PORT}"


class DrillSender:
    """Delivers two messages per second on one path, until it is stopped.

    accepted: for each message that the server has acknowledged, the last word of its subject and
        the time.
    refusal: why the server is currently not accepting messages, or "".
    """

    def __init__(self, path: DeliveryPath) -> None:
        self.path = path
        self.accepted: list[tuple[str, float]] = []
        self.refusal = ""
        self._number = 0
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._send, daemon=True)

    def start(self) -> None:
        """Start delivering in a thread."""
        self._thread.start()

    def stop(self) -> None:
        """Stop delivering."""
        self._stopped.set()
        if self._thread.ident:
            self._thread.join(smtp.TIMEOUT + TIMEOUT)

    def deliver(self) -> None:
        """Deliver one message, and record the server's reply. Raises one of REFUSED."""
        word = f"{self.path.name}-{self._number}"
        self._number += 1
        try:
            self.path.deliver(f"drill {self.path.account.mark} {word}")
        except REFUSED as error:
            self.refusal = reply_of(error)
            raise
        self.accepted.append((word, time.time()))
        self.refusal = ""

    def outage(self, begin: float) -> tuple[float, float]:
        """Return the start and end of the longest gap between two accepted messages.

        Errors alone would not show the outage: a quick switchover may only delay a connection.

        begin: when the drill began. Earlier waiting for the first SMTP message does not count.
        """
        moments = [begin, *(moment for _, moment in self.accepted if moment > begin)]
        return max(zip(moments, moments[1:]), key=lambda gap: gap[1] - gap[0])

    def _send(self) -> None:
        while not self._stopped.wait(PAUSE):
            with contextlib.suppress(*REFUSED):
                self.deliver()


class DrillMailbox:
    """The test messages that have arrived.

    arrived: the last word of each subject seen.
    """

    def __init__(self, account: DrillAccount) -> None:
        self.account = account
        self.arrived: set[str] = set()

    def scan(self, *, everywhere: bool = False) -> None:
        """Record and delete this drill's messages in the mailbox.

        everywhere: search all folders, not only the inbox.
        Raises one of REFUSED.
        """
        client = log_in(self.account)
        for folder in client.folders() if everywhere else ["INBOX"]:
            if client.select(folder):
                self._record_and_delete(client)
        client.close()

    def _record_and_delete(self, client: ImapClient) -> None:
        """Record and delete the messages of this drill in the selected folder."""
        numbers = client.search("HEADER", "Subject", self.account.mark)
        # EXPUNGE would also remove messages that the user has marked as deleted and may want back,
        # so it is sent only if there are none.
        already_deleted = set(client.search("DELETED"))
        if already_deleted:  # the probe may be using this mailbox too
            already_deleted -= set(client.search("HEADER", "Subject", mailbox.SUBJECT))
        for number in numbers:
            for header in client.subject_headers(str(number)).values():
                self.arrived.add(header.split()[-1].decode("ascii", "replace"))
            client.mark_as_deleted(number)
        if numbers and not already_deleted:
            client.expunge()


def log_in(account: DrillAccount) -> ImapClient:
    """Return a logged-in connection. Raises one of REFUSED."""
    client = ImapClient(account.server, account.port, TIMEOUT)
    client.log_in(account.name, account.password)
    return client


def imap_port(server: str) -> int:
    """Return the first port with an IMAP server. Docker also accepts connections without one."""
    for port in (IMAP_PORT, IMAPS_PORT):
        with contextlib.suppress(*REFUSED):
            ImapClient(server, port, TIMEOUT).close()
            return port
    return IMAP_PORT


def has_smtp(server: str) -> bool:
    """Return True if an SMTP server sends a banner, even one that refuses the client."""
    client = SmtpClient(None, smtp.TIMEOUT)
    try:
        client.connect(server, SMTP_PORT)
    except OSError:
        return False
    client.close()
    return True


def is_deferred(refusal: str) -> bool:
    """Return True if a refusal is temporary, as with greylisting."""
    return re.match(r"4\d\d ", refusal) is not None
