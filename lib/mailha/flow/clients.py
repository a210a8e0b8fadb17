# SPDX-License-Identifier: GPL-2.0-or-later
"""IMAP and SMTP client helpers, for the probe and the drill."""

from __future__ import annotations

import imaplib
import re
import smtplib
from typing import Iterator

from mailha.site.handshake import tls_context

SMTP_PORT, IMAP_PORT, IMAPS_PORT = 25, 143, 993
SUBMISSION_PORTS = (587, 465)

REFUSED = (imaplib.IMAP4.error, OSError)
"""The exceptions raised when a server is down or refuses a command. smtplib raises OSErrors."""


def connect(server: str, port: int, timeout: float) -> imaplib.IMAP4:
    """Return an IMAP connection, encrypted if the server offers it. Raises one of REFUSED."""
    if port == IMAPS_PORT:
        return imaplib.IMAP4_SSL(server, port, ssl_context=tls_context(), timeout=timeout)
    client = imaplib.IMAP4(server, port, timeout=timeout)
    if "STARTTLS" in client.capabilities:
        client.starttls(tls_context())
    return client


def log_in(client: imaplib.IMAP4, name: str, password: str) -> None:
    """Log in as mail clients do. Raises one of REFUSED."""
    if "AUTH=PLAIN" in client.capabilities:
        # LOGIN allows only ASCII.
        secret = f"\0{name}\0{password}".encode("utf-8", "surrogateescape")
        client.authenticate("PLAIN", lambda _: secret)
    elif (name + password).isascii():
        client.login(name, password)
    else:
        raise imaplib.IMAP4.error("the server does not offer AUTH=PLAIN, so the account name and "
                                  "the password must be ASCII")


def folders(client: imaplib.IMAP4) -> Iterator[bytes]:
    """Yield the names of all folders, as the server quotes them."""
    for line in client.list()[1]:
        match = re.search(rb'\) (?:"[^"]*"|NIL) (.+)$', line) if isinstance(line, bytes) else None
        if match:
            yield match[1]


def reply_of(error: Exception) -> str:
    """Return the server's reply, or the reason why there was none."""
    if isinstance(error, smtplib.SMTPRecipientsRefused):
        code, text = next(iter(error.recipients.values()))
        return f"{code} {text_of(text)}"
    if isinstance(error, smtplib.SMTPResponseException):
        return f"{error.smtp_code} {text_of(error.smtp_error)}"
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    return text_of(error.args[0] if error.args else type(error).__name__)


def text_of(reply: object) -> str:
    """Return a reply as a single-line string. imaplib and smtplib return replies as bytes."""
    text = reply.decode("utf-8", "replace") if isinstance(reply, bytes) else str(reply)
    return " ".join(text.split())
