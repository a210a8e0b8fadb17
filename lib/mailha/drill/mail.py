# SPDX-License-Identifier: GPL-2.0-or-later
"""Messages before, during and after: each that the server has taken must be there in the end.

They reach the mailbox of an account in two ways. By IMAP, as users store a sent message: that needs
a login, the mail server, its database and the disk, and works alike with Cyrus, Kopano and
BlueMind. And as letters by SMTP, as other mail servers send them.
"""

from __future__ import annotations

import contextlib
import imaplib
import re
import smtplib
import threading
import time
from email.utils import formatdate
from typing import NamedTuple

from mailha.flow import clients
from mailha.flow.clients import REFUSED, SMTP_PORT, reply_of

TIMEOUT = 5.0
"""Seconds for each answer. A dead node gives none, and the next try is for the new one."""

PAUSE = 0.5


class DrillAccount(NamedTuple):
    """The account that gets the messages.

    server, port: where it logs in by IMAP. letters_to: its address for letters, "" for none. mark:
    what the subject of each message of this drill has.
    """

    server: str
    port: int
    name: str
    password: str
    mark: str
    letters_to: str = ""


class Way:
    """One way into the mailbox. name: the last word of each subject begins with it."""

    def __init__(self, account: DrillAccount, name: str) -> None:
        self.account = account
        self.name = name

    def deliver(self, subject: str) -> None:
        """Return when the server has acknowledged a message. Raises one of REFUSED."""
        raise NotImplementedError

    def place(self) -> str:
        """Return where the server is, for people."""
        raise NotImplementedError


class Imap(Way):
    """Log in as a user, and store a message. The login lasts until something fails."""

    def __init__(self, account: DrillAccount, name: str = "imap") -> None:
        super().__init__(account, name)
        self._client: imaplib.IMAP4 | None = None

    def deliver(self, subject: str) -> None:
        """Store a message in the mailbox."""
        client, self._client = self._client or log_in(self.account), None
        text = f"Subject: {subject}\r\n\r\nA test of the failover.\r\n"
        answer = client.append("INBOX", "", "", text.encode())
        if answer[0] != "OK":
            raise imaplib.IMAP4.error(answer[1][-1])
        self._client = client

    def place(self) -> str:
        """Return where users log in."""
        return f"Login at {self.account.server}, port {self.account.port}"


class Smtp(Way):
    """Send a letter, over a connection of its own."""

    def deliver(self, subject: str) -> None:
        """Send a letter to the account.

        It has no sender, as a bounce: no server refuses that, and nobody answers it.
        """
        to = self.account.letters_to
        letter = (f"From: <{to}>\r\nTo: <{to}>\r\nSubject: {subject}\r\nDate: {formatdate()}\r\n"
                  f"Message-ID: <{subject.replace(' ', '.')}@drill.invalid>\r\n\r\n"
                  "A test of the failover.\r\n")
        with smtplib.SMTP(self.account.server, SMTP_PORT, timeout=TIMEOUT) as server:
            server.ehlo()
            if server.has_extn("starttls"):
                server.starttls(context=clients.encryption())
            server.sendmail("", [to], letter.encode())

    def place(self) -> str:
        """Return where letters come in."""
        return f"Letters to {self.account.server}, port {SMTP_PORT}"


class DrillSender:
    """Delivers a message twice a second one way, until it is stopped.

    taken: the last word of the subject and the moment of each message that the server has
    acknowledged. refusal: why it takes none now, "" while it does.
    """

    def __init__(self, way: Way) -> None:
        self.way = way
        self.taken: list[tuple[str, float]] = []
        self.refusal = ""
        self._number = 0
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._send, daemon=True)

    def start(self) -> None:
        """Go on delivering."""
        self._thread.start()

    def stop(self) -> None:
        """Deliver no more."""
        self._over.set()
        if self._thread.ident:
            self._thread.join(TIMEOUT * 3)

    def deliver(self) -> None:
        """Deliver one message, and note what the server says. Raises one of REFUSED."""
        word = f"{self.way.name}-{self._number}"
        self._number += 1
        try:
            self.way.deliver(f"drill {self.way.account.mark} {word}")
        except REFUSED as error:
            self.refusal = reply_of(error)
            raise
        self.taken.append((word, time.time()))
        self.refusal = ""

    def outage(self, begin: float) -> tuple[float, float]:
        """Return the moments between which the server has taken nothing for longest.

        begin: when the drill began. It may have waited long for its first letter before.
        A quick changeover breaks no connection that is just being made: it only takes longer.
        """
        moments = [begin, *(moment for _, moment in self.taken if moment > begin)]
        return max(zip(moments, moments[1:]), key=lambda gap: gap[1] - gap[0])

    def _send(self) -> None:
        while not self._over.wait(PAUSE):
            with contextlib.suppress(*REFUSED):
                self.deliver()


class DrillMailbox:
    """What has arrived. found: the last words of the subjects, also of what was removed."""

    def __init__(self, account: DrillAccount) -> None:
        self.account = account
        self.found: set[str] = set()

    def look(self, *, everywhere: bool = False) -> None:
        """Note the messages of this drill in the mailbox, and remove them. Raises one of REFUSED.

        everywhere: in all folders, not only in the inbox.
        """
        client = log_in(self.account)
        for folder in clients.folders(client) if everywhere else [b"INBOX"]:
            if client.select(folder.decode("ascii", "replace"))[0] == "OK":
                self._collect(client)
        client.logout()

    def _collect(self, client: imaplib.IMAP4) -> None:
        """Note and remove what is in the open folder."""
        numbers = client.search(None, "HEADER", "Subject", self.account.mark)[1][0].split()
        # What the user has marked, and may want back, would be removed as well.
        marked = client.search(None, "DELETED")[1][0]
        for number in numbers:
            _, parts = client.fetch(number.decode(), "(BODY.PEEK[HEADER.FIELDS (SUBJECT)])")
            if isinstance(parts[0], tuple):
                self.found.add(parts[0][1].split()[-1].decode("ascii", "replace"))
            client.store(number.decode(), "+FLAGS", "\\Deleted")
        if numbers and not marked:
            client.expunge()


def log_in(account: DrillAccount) -> imaplib.IMAP4:
    """Return a connection that has logged in. Raises one of REFUSED."""
    client = clients.connect(account.server, account.port, TIMEOUT)
    clients.log_in(client, account.name, account.password)
    return client


def takes_letters(server: str) -> bool:
    """Tell whether a server of SMTP greets there, with whatever words."""
    try:
        smtplib.SMTP(server, SMTP_PORT, timeout=TIMEOUT).close()
    except smtplib.SMTPConnectError:
        return True
    except OSError:
        return False
    return True


def is_put_off(refusal: str) -> bool:
    """Tell whether a server only wants a letter later, as greylisting does."""
    return re.match(r"4\d\d ", refusal) is not None
