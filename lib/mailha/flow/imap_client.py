# SPDX-License-Identifier: GPL-2.0-or-later
"""The IMAP client of the probe and the drill."""

from __future__ import annotations

import contextlib
import imaplib
import re

from mailha.flow.clients import IMAPS_PORT, REFUSED
from mailha.site.handshake import tls_context

ImapRefused = imaplib.IMAP4.error
"""The server has refused a command."""

ImapAborted = imaplib.IMAP4.abort
"""The kind of ImapRefused with which the server ends the session."""


class ImapClient:
    """One IMAP session, encrypted if the server offers it.

    timeout: for each reply, in seconds.

    The constructor connects. It raises one of REFUSED, as does each method except close().
    Messages are identified by their numbers in the selected folder.
    """

    def __init__(self, server: str, port: int, timeout: float) -> None:
        self._imap: imaplib.IMAP4
        if port == IMAPS_PORT:
            self._imap = imaplib.IMAP4_SSL(server, port, ssl_context=tls_context(), timeout=timeout)
        else:
            self._imap = imaplib.IMAP4(server, port, timeout=timeout)
            if "STARTTLS" in self._imap.capabilities:
                self._imap.starttls(tls_context())

    def log_in(self, name: str, password: str) -> None:
        """Log in as mail clients do."""
        if "AUTH=PLAIN" in self._imap.capabilities:
            # LOGIN allows only ASCII.
            secret = f"\0{name}\0{password}".encode("utf-8", "surrogateescape")
            self._imap.authenticate("PLAIN", lambda _: secret)
        elif (name + password).isascii():
            self._imap.login(name, password)
        else:
            raise ImapRefused(
                "the server does not offer AUTH=PLAIN, so the account name and "
                "the password must be ASCII"
            )

    def append(self, message: str) -> None:
        """Store a message in the inbox, and return once the server acknowledges it."""
        status, reply = self._imap.append("INBOX", "", "", message.encode())
        if status != "OK":
            raise ImapRefused(reply[-1])

    def folders(self) -> list[str]:
        """Return the names of all folders, as the server quotes them."""
        names = []
        for line in self._imap.list()[1]:
            if isinstance(line, bytes) and (match := re.search(rb'\) (?:"[^"]*"|NIL) (.+)$', line)):
                names.append(match[1].decode("ascii", "replace"))
        return names

    def select(self, folder: str, *, is_required: bool = False) -> int:
        """Open a folder, and return its number of messages.

        A folder that cannot be opened counts as empty, unless it is required.
        """
        status, reply = self._imap.select(folder)
        if status == "OK":
            return int(reply[-1] or 0)
        if is_required:
            raise ImapRefused(reply[-1])
        return 0

    def search(self, *criteria: str) -> list[int]:
        """Return the messages that SEARCH finds."""
        status, reply = self._imap.search(None, *criteria)
        if status != "OK":
            raise ImapRefused(reply[-1])
        return [int(number) for number in (reply[0] or b"").split()]

    def subject_headers(self, numbers: str) -> dict[int, bytes]:
        """Return the Subject header of each message in a set, such as "7" or "1:100"."""
        items = self._imap.fetch(numbers, "(BODY.PEEK[HEADER.FIELDS (SUBJECT)])")[1]
        return {int(item[0].split()[0]): item[1] for item in items if isinstance(item, tuple)}

    def marked_as_deleted(self) -> set[int]:
        """Return the messages that expunge() would remove, without using SEARCH."""
        numbers = set()
        for item in self._imap.fetch("1:*", "(FLAGS)")[1]:
            if isinstance(item, bytes) and b"\\deleted" in item.lower():
                numbers.add(int(item.split()[0]))
        return numbers

    def mark_as_deleted(self, number: int) -> None:
        """Mark a message for expunge()."""
        self._imap.store(str(number), "+FLAGS", "\\Deleted")

    def expunge(self) -> None:
        """Remove all marked messages, including those that a user has marked."""
        self._imap.expunge()

    def close(self) -> None:
        """Log out."""
        with contextlib.suppress(*REFUSED):
            self._imap.logout()
