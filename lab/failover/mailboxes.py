# SPDX-License-Identifier: GPL-2.0-or-later
"""What can be read whole at the end, as a mail client sees it by POP3 or by IMAP."""

from __future__ import annotations

import imaplib
import poplib
import re
import socket
import ssl
from typing import Callable, Optional, Sequence, Set, Tuple, Union

from failover import mail
from failover.mail import whole_letter

Connect = Callable[[float], socket.socket]
"""Called with a timeout in seconds; returns a connection to the server, or raises OSError."""

ANSWER_LIMIT = 30.0


class Refused(Exception):
    """A server does not do what a mail client asks for; the text is its answer."""


class _Pop3(poplib.POP3):
    """poplib's POP3 over a connection that somebody else makes."""

    def __init__(self, connect: Connect) -> None:
        self._connect = connect
        super().__init__("the floating address", timeout=ANSWER_LIMIT)

    def _create_socket(self, timeout: object) -> socket.socket:
        return self._connect(ANSWER_LIMIT)


class _Imap(imaplib.IMAP4):
    """imaplib's IMAP over a connection that somebody else makes."""

    def __init__(self, connect: Connect) -> None:
        self._dial = connect        # _connect is a method of imaplib's
        super().__init__("the floating address", timeout=ANSWER_LIMIT)

    def _create_socket(self, timeout: object) -> socket.socket:
        return self._dial(ANSWER_LIMIT)


def log_in(connect: Connect, login: str, password: str, patience: float = ANSWER_LIMIT) -> _Imap:
    """Return a client that has logged in, by a password that is encrypted where the server can.

    patience: seconds for each answer.
    Raises OSError and imaplib.IMAP4.error.
    """
    client = _Imap(lambda timeout: connect(patience))
    if "STARTTLS" in client.capabilities:
        # The laboratory's certificates are made by itself.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        client.starttls(context)
    if "AUTH=PLAIN" in client.capabilities:
        client.authenticate("PLAIN", lambda _: f"\0{login}\0{password}".encode())
    else:
        client.login(login, password)
    return client


class Sent:
    """Mail clients that store what their user has sent: each time after a login, by IMAP.

    It is a failover.mail.Delivery.
    """

    def __init__(self, connect: Connect, password: str) -> None:
        """Remember how to log in. password: that of every user."""
        self._connect = connect
        self._password = password

    def sendmail(self, from_addr: str, to_addrs: Sequence[str], msg: bytes) -> object:
        """Store a letter in the inbox of a user. Raises OSError."""
        try:
            client = log_in(self._connect, to_addrs[0], self._password, mail.ANSWER_LIMIT)
            answer = client.append("INBOX", "", "", msg)
            client.logout()
        except imaplib.IMAP4.error as error:
            raise OSError(str(error)) from error
        if answer[0] != "OK":
            raise OSError(str(answer[1]))
        return answer

    def close(self) -> None:
        """Do nothing: each login has ended."""


def by_pop3(connect: Connect, users: Sequence[Tuple[str, str]]) -> Set[str]:
    """Return the Message-ID of every letter whose whole text the users can read.

    users: login and password of each.
    Raises OSError and Refused.
    """
    found: Set[Optional[str]] = set()
    try:
        for login, password in users:
            client = _Pop3(connect)
            client.user(login)
            client.pass_(password)
            for number in range(1, client.stat()[0] + 1):
                try:
                    found.add(whole_letter(client.retr(number)[1]))
                except poplib.error_proto:
                    continue        # it is listed, and its text is lost
            client.quit()
    except poplib.error_proto as error:
        raise Refused(str(error)) from error
    return {message_id for message_id in found if message_id}


def by_imap(connect: Connect, users: Sequence[Tuple[str, str]]) -> Set[str]:
    """Return the Message-ID of every letter whose whole text the users can read in their INBOX.

    users, errors: as of by_pop3().
    """
    found: Set[str] = set()
    try:
        for login, password in users:
            client = log_in(connect, login, password)
            answer, counted = client.select("INBOX", readonly=True)
            if answer != "OK":
                raise Refused(f"{login} cannot open the inbox: {counted}")
            if int(counted[0] or 0):
                found |= fetch(client, "1:*")
            client.logout()
    except imaplib.IMAP4.error as error:
        raise Refused(str(error)) from error
    return found


def fetch(client: imaplib.IMAP4, numbers: str) -> Set[str]:
    """Return the Message-IDs of those messages in the open mailbox that can be read whole."""
    return {message_id for part in client.fetch(numbers, "(RFC822)")[1]
            if (message_id := whole_letter(_lines(part)))}


def _lines(part: Union[bytes, Tuple[bytes, bytes], None]) -> Sequence[bytes]:
    """Return the lines of a message in one part of imaplib's answer, of which some are none."""
    return re.split(rb"\r?\n", part[1]) if isinstance(part, tuple) else ()
