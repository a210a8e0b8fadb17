# SPDX-License-Identifier: GPL-2.0-or-later
"""Two clients outside the cluster, and the gaps that they see.

Each makes a new connection for each attempt, and tries again after PAUSE. So a gap is up to PAUSE
and one attempt longer than the outage.
"""

from __future__ import annotations

import collections
import contextlib
import imaplib
import itertools
import socket
import threading
import time
from typing import Callable, Iterator, NamedTuple, Sequence

from failover import mail, mailboxes
from failovertime.sites import Account
from mailserver.pairs import ADDRESS
from twonode.lab import Lab

PAUSE = 0.1

CONNECT_TIMEOUT = 0.1
"""Seconds for a connection. TCP itself would send a lost SYN again only after a second."""

SMTP, IMAP, NEW_MESSAGE = FIGURES = ("SMTP", "IMAP", "new message")


class Gap(NamedTuple):
    """The time between two successes, in seconds since the epoch."""

    begin: float
    end: float


def longest_gap(times: Sequence[float]) -> Gap:
    """Return the longest gap between two or more moments in order."""
    return max(map(Gap, times, times[1:]), key=lambda gap: gap.end - gap.begin)


class Clients:
    """An SMTP client and an IMAP client.

    accepted: Message-ID -> when the message was acknowledged. logins: when the inbox was opened.
    seen: Message-ID -> when it was first seen as the newest message in the inbox.
    refused: SMTP or IMAP -> the attempts that ended with "Connection refused".
    """

    def __init__(self, lab: Lab, account: Account, slowness: int = 1) -> None:
        self._lab = lab
        self._slowness = slowness
        self._account = account
        self._numbers = itertools.count(1)
        self.accepted: dict[str, float] = {}
        self.logins: list[float] = []
        self.seen: dict[str, float] = {}
        self.refused: collections.Counter[str] = collections.Counter()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Send and read messages while the context is open."""
        end = threading.Event()

        def repeat(protocol: str, attempt: Callable[[], None]) -> None:
            while not end.wait(PAUSE * self._slowness):
                try:
                    attempt()
                except ConnectionRefusedError:
                    self.refused[protocol] += 1
                except (OSError, imaplib.IMAP4.error):
                    continue

        threads = [threading.Thread(target=repeat, args=client, daemon=True)
                   for client in ((SMTP, self._send), (IMAP, self._read))]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            end.set()
            for thread in threads:
                thread.join()

    def has_accepted_since(self, moment: float) -> bool:
        """Return True if a message was accepted at a moment or later."""
        return any(accepted >= moment for accepted in list(self.accepted.values()))

    def delivered_since(self, moment: float) -> float | None:
        """Return when IMAP first showed a message that was accepted at a moment or later."""
        return min((seen for message, seen in list(self.seen.items())
                    if self.accepted.get(message, 0.0) >= moment), default=None)

    def smtp_gap(self) -> Gap:
        """Return the longest time in which no message was accepted."""
        return longest_gap(list(self.accepted.values()))

    def figures(self) -> dict[str, float]:
        """Return the seconds without each of FIGURES. Mail must have been delivered again."""
        smtp, imap = self.smtp_gap(), longest_gap(self.logins)
        delivered = self.delivered_since(smtp.end)
        assert delivered is not None
        return {SMTP: smtp.end - smtp.begin, IMAP: imap.end - imap.begin,
                NEW_MESSAGE: delivered - smtp.begin}

    def inbox(self) -> set[str]:
        """Return the Message-IDs of all complete messages in the inbox."""
        return mailboxes.by_imap(self._port(143), [(self._account.login, self._account.password)])

    def _port(self, number: int) -> mail.Connect:
        def connect(timeout: float) -> socket.socket:
            connection = self._lab.connect(ADDRESS, number, CONNECT_TIMEOUT * self._slowness)
            connection.settimeout(timeout)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return connection
        return connect

    def _send(self) -> None:
        with contextlib.closing(mail.Smtp(self._port(25))) as server:
            message = mail.create_message(next(self._numbers), self._account.address)
            server.sendmail(mail.SENDER, [message.recipient], message.text)
            self.accepted[message.message_id] = time.time()
            server.quit()

    def _read(self) -> None:
        client = mailboxes.log_in(self._port(143), self._account.login, self._account.password,
                                  mail.ANSWER_LIMIT)
        try:
            answer, counts = client.select("INBOX", readonly=True)
            if answer == "OK":
                self.logins.append(time.time())
                for message in mailboxes.fetch(client, str(int(counts[0] or 0))):
                    self.seen.setdefault(message, time.time())
        finally:
            client.shutdown()
