# SPDX-License-Identifier: GPL-2.0-or-later
"""The mail protocols that bm-core serves in 5.x: LMTP, and IMAP for each user's inbox.

The real one has its folders in PostgreSQL. Here an inbox is a directory with an empty file for each
message, which is synced like a transaction. The real one also drops duplicates, with a database in
/var/spool/bm-lmtpd/dedup (DuplicateDeliveryDb). That is not simulated.
"""

from __future__ import annotations

import os
import re
import socket
import time
from typing import BinaryIO

from . import installed

BODIES = "/var/spool/cyrus/data/by_hash"
INBOXES = "/var/spool/bm-docs/lab/inboxes"


def _body_path(guid: str) -> str:
    """Return the file of a message (SpoolBackingStore). The real one is compressed."""
    return f"{BODIES}/{guid[0]}/{guid[1]}/{guid}"


def _store(user: str, text: bytes) -> None:
    """Add a message to an inbox. As in SpoolBackingStore, its text is not synced."""
    guid = os.urandom(20).hex()
    os.makedirs(os.path.dirname(_body_path(guid)), exist_ok=True)
    with open(_body_path(guid), "wb") as file:
        file.write(text)
    os.makedirs(f"{INBOXES}/{user}", exist_ok=True)
    with open(f"{INBOXES}/{user}/{time.time_ns()}-{guid}", "wb") as entry:
        os.fsync(entry.fileno())


def lmtp(connection: socket.socket) -> None:
    """Receive mail, whatever the state of core is (LmtpStarter, LmtpMessageHandler)."""
    connection.sendall(b"220 localhost ESMTP bm-lmtpd (stand-in)\r\n")
    recipients: "list[str]" = []
    with connection.makefile("rb") as lines:
        for line in lines:
            verb = line[:4].upper()
            reply = b"250 ok\r\n"
            if verb == b"QUIT":
                connection.sendall(b"221 bye\r\n")
                return
            if verb in (b"MAIL", b"RSET"):
                recipients = []
            elif verb == b"RCPT":
                address = line.decode().partition("<")[2].partition(">")[0]
                if address in installed.users():
                    recipients.append(address)
                else:
                    reply = b"550 no such mailbox\r\n"
            elif verb == b"DATA":
                connection.sendall(b"354 go on\r\n")
                text = _read_message(lines)
                for recipient in recipients:
                    _store(recipient, text)
                reply = b"250 kept\r\n" * len(recipients)
            connection.sendall(reply)


def _read_message(lines: BinaryIO) -> bytes:
    """Return the text up to the line with a dot. Raises ValueError at the stream's end."""
    text: "list[bytes]" = []
    for line in lines:
        if line == b".\r\n":
            return b"".join(text)
        text.append(line[1:] if line.startswith(b".") else line)
    raise ValueError("the message ends early")


def pop3(connection: socket.socket) -> None:
    """Send the banner, whatever the state of core is (Pop3Verticle). No mail is shown."""
    connection.sendall(b"+OK POP3 (stand-in)\r\n")
    with connection.makefile("rb") as lines:
        for line in lines:
            if line.upper().startswith(b"QUIT"):
                connection.sendall(b"+OK\r\n")
                return
            connection.sendall(b"-ERR not simulated\r\n")


def imap(connection: socket.socket) -> None:
    """Serve the commands that mailha and the lab send, as RFC 3501 describes them."""
    connection.sendall(b"* OK IMAP4 (stand-in)\r\n")
    session = _Session()
    with connection.makefile("rb") as lines:
        while True:
            tag, verb, *arguments = _read_command(connection, lines)
            data, status = session.answer(verb.upper(), arguments)
            connection.sendall(data + tag + b" " + status + b" done\r\n")
            if verb.upper() == b"LOGOUT":
                return


def _read_command(connection: socket.socket, lines: BinaryIO) -> "list[bytes]":
    """Return the words, quoted strings and literals of a command; none at the stream's end."""
    words: "list[bytes]" = []
    while True:
        line = lines.readline().rstrip(b"\r\n")
        literal = re.search(rb"\{(\d+)\}$", line)
        start = line[: literal.start()] if literal else line
        words += [quoted or bare for quoted, bare in re.findall(rb'"([^"]*)"|(\S+)', start)]
        if not literal:
            return words
        connection.sendall(b"+ go on\r\n")
        words.append(lines.read(int(literal[1])))


class _Session:
    """One IMAP client: its user, the messages as of its last SELECT, and its marks for EXPUNGE."""

    def __init__(self) -> None:
        self._user = ""
        self._entries: "list[str]" = []
        self._deleted: "set[str]" = set()

    def answer(self, verb: bytes, arguments: "list[bytes]") -> "tuple[bytes, bytes]":
        """Return the untagged lines and the status."""
        if verb == b"LOGIN":
            user, password = (argument.decode() for argument in arguments)
            self._user = user if installed.users().get(user) == password else ""
            return b"", b"OK" if self._user else b"NO"
        if verb == b"CAPABILITY":
            return b"* CAPABILITY IMAP4rev1\r\n", b"OK"
        if verb == b"LOGOUT":
            return b"* BYE\r\n", b"OK"
        if verb == b"NOOP":
            return b"", b"OK"
        commands = {
            b"LIST": lambda arguments: b'* LIST () "/" INBOX\r\n',
            b"SELECT": self._select,
            b"EXAMINE": self._select,
            b"FETCH": self._fetch,
            b"SEARCH": self._search,
            b"APPEND": self._append,
            b"STORE": self._mark_as_deleted,
            b"EXPUNGE": self._expunge,
        }
        if not self._user or verb not in commands:
            return b"", b"BAD"
        return commands[verb](arguments), b"OK"

    def _select(self, arguments: "list[bytes]") -> bytes:
        os.makedirs(f"{INBOXES}/{self._user}", exist_ok=True)
        self._entries = sorted(os.listdir(f"{INBOXES}/{self._user}"))
        return b"* %d EXISTS\r\n" % len(self._entries)

    def _fetch(self, arguments: "list[bytes]") -> bytes:
        data = b""
        for number in self._numbers(arguments[0]):
            if arguments[1] == b"(FLAGS)":
                flags = b"\\Deleted" if self._entries[number - 1] in self._deleted else b""
                data += b"* %d FETCH (FLAGS (%s))\r\n" % (number, flags)
                continue
            name, text = b"RFC822", self._text(number)
            if b"(SUBJECT)])" in arguments:
                name, text = b"BODY[HEADER.FIELDS (SUBJECT)]", self._subject(number) + b"\r\n"
            data += b"* %d FETCH (%s {%d}\r\n%s)\r\n" % (number, name, len(text), text)
        return data

    def _search(self, arguments: "list[bytes]") -> bytes:
        """Answer SEARCH SUBJECT TEXT."""
        found = [n for n in self._numbers(b"1:*") if arguments[-1] in self._subject(n)]
        return b"* SEARCH%s\r\n" % b"".join(b" %d" % number for number in found)

    def _append(self, arguments: "list[bytes]") -> bytes:
        _store(self._user, arguments[-1])
        return b""

    def _mark_as_deleted(self, arguments: "list[bytes]") -> bytes:
        if b"\\Deleted" in arguments[-1]:
            self._deleted.update(self._entries[n - 1] for n in self._numbers(arguments[0]))
        return b""

    def _expunge(self, arguments: "list[bytes]") -> bytes:
        for entry in self._deleted & set(os.listdir(f"{INBOXES}/{self._user}")):
            os.unlink(f"{INBOXES}/{self._user}/{entry}")
        self._entries = [entry for entry in self._entries if entry not in self._deleted]
        return b""

    def _numbers(self, text: bytes) -> range:
        """Return the existing messages in a set such as "7" or "1:*"."""
        first, _, last = text.replace(b"*", b"%d" % len(self._entries)).partition(b":")
        return range(max(int(first), 1), min(int(last or first), len(self._entries)) + 1)

    def _text(self, number: int) -> bytes:
        try:
            with open(_body_path(self._entries[number - 1].partition("-")[2]), "rb") as file:
                return file.read()
        except FileNotFoundError:  # a power cut has lost it
            return b""

    def _subject(self, number: int) -> bytes:
        header = re.search(rb"(?im)^subject:.*\n(?:[ \t].*\n)*", self._text(number))
        return header[0] if header else b""
