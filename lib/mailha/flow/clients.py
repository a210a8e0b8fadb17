# SPDX-License-Identifier: GPL-2.0-or-later
"""The ports and the errors that the SMTP and IMAP clients share."""

from __future__ import annotations

import imaplib
import smtplib

SMTP_PORT, IMAP_PORT, IMAPS_PORT = 25, 143, 993
SUBMISSION_PORTS = (587, 465)

REFUSED = (imaplib.IMAP4.error, OSError)
"""The exceptions raised when a server is down or refuses a command. smtplib raises OSErrors."""


def reply_of(error: Exception) -> str:
    """Return the server's reply, or the reason why there was none."""
    if isinstance(error, smtplib.SMTPResponseException):
        return f"{error.smtp_code} {text_of(error.smtp_error)}"
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    return text_of(error.args[0] if error.args else type(error).__name__)


def text_of(reply: object) -> str:
    """Return a reply as a single-line string. imaplib and smtplib return replies as bytes."""
    text = reply.decode("utf-8", "replace") if isinstance(reply, bytes) else str(reply)
    return " ".join(text.split())
