# SPDX-License-Identifier: GPL-2.0-or-later
"""Read messages back by POP3 or IMAP, as a mail client does."""

from __future__ import annotations

import imaplib
import poplib
import re
import socket
import ssl
from typing import Callable, Optional, Sequence, Set, Tuple, Union

from failover import mail
from failover.mail import complete_message_id

Connect = Callable[[float], socket.socket]
"""Called with a timeout in seconds; returns a connection to the server, or raises OSError."""

ANSWER_LIMIT = 30.0


class Refused(Exception):
    """A server refused a command. The text is its reply."""


class _Pop3(poplib.POP3):
    """poplib's POP3 client over a connection that the caller provides."""

    def __init__(self, connect: Connect) -> None:
        self._connect = connect
        super().__init__("mail.example", timeout=ANSWER_LIMIT)

    def _create_socket(self, timeout: object) -> socket.socket:
        return self._connect(ANSWER_LIMIT)


class _Imap(imaplib.IMAP4):
    """imaplib's IMAP client over a connection that the caller provides."""

    def __init__(self, connect: Connect) -> None:
        self._dial = connect        # _connect is a method of imaplib's
        super().__init__("mail.example", timeout=ANSWER_LIMIT)

    def _create_socket(self, timeout: object) -> socket.socket:
        return self._dial(ANSWER_LIMIT)


def log_in(connect: Connect, login: str, password: str, patience: float = ANSWER_LIMIT) -> _Imap:
    """Return a logged-in IMAP client. It uses STARTTLS if the server offers it.

    patience: the timeout for each reply, in seconds.
    Raises OSError and imaplib.IMAP4.error.
    """
    client = _Imap(lambda timeout: connect(patience))
    if "STARTTLS" in client.capabilities:
        # The lab's certificates are self-signed.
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
    """A failover.mail.Delivery that logs in by IMAP for each message, and stores it with APPEND."""

    def __init__(self, connect: Connect, password: str) -> None:
        """password: the password of all users."""
        self._connect = connect
        self._password = password

    def sendmail(self, from_addr: str, to_addrs: Sequence[str], msg: bytes) -> object:
        """Store a message in the inbox of a user. Raises OSError."""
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
        """Do nothing, because sendmail() logs out."""


def by_pop3(connect: Connect, users: Sequence[Tuple[str, str]]) -> Set[str]:
    """Return the Message-ID of every complete message that the users can read.

    users: login and password of each.
    Raises OSError and Refused.
    """
    message_ids: Set[Optional[str]] = set()
    try:
        for login, password in users:
            client = _Pop3(connect)
            client.user(login)
            client.pass_(password)
            for number in range(1, client.stat()[0] + 1):
                try:
                    message_ids.add(complete_message_id(client.retr(number)[1]))
                except poplib.error_proto:
                    continue        # the message is listed, but its text is lost
            client.quit()
    except poplib.error_proto as error:
        raise Refused(str(error)) from error
    return {message_id for message_id in message_ids if message_id}


def by_imap(connect: Connect, users: Sequence[Tuple[str, str]]) -> Set[str]:
    """Return the Message-ID of every complete message in the users' inboxes.

    users, errors: see by_pop3().
    """
    message_ids: Set[str] = set()
    try:
        for login, password in users:
            client = log_in(connect, login, password)
            answer, counts = client.select("INBOX", readonly=True)
            if answer != "OK":
                raise Refused(f"{login} cannot open the inbox: {counts}")
            if int(counts[0] or 0):
                message_ids |= fetch(client, "1:*")
            client.logout()
    except imaplib.IMAP4.error as error:
        raise Refused(str(error)) from error
    return message_ids


def fetch(client: imaplib.IMAP4, numbers: str) -> Set[str]:
    """Return the Message-IDs of the complete messages among `numbers` in the open mailbox."""
    return {message_id for part in client.fetch(numbers, "(RFC822)")[1]
            if (message_id := complete_message_id(_lines(part)))}


def _lines(part: Union[bytes, Tuple[bytes, bytes], None]) -> Sequence[bytes]:
    """Return the lines of the message in one part of a FETCH reply. Some parts have no message."""
    return re.split(rb"\r?\n", part[1]) if isinstance(part, tuple) else ()
