# SPDX-License-Identifier: GPL-2.0-or-later
"""The mail of a running site: its users with their message counts, and a test message.

Dovecot is queried. For any other mail server, the files that look like messages are counted.
"""

from __future__ import annotations

import glob
import os
import re
import secrets
import smtplib
import time
from email.utils import formatdate
from typing import Any, Iterator, Sequence

from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.waiting import wait_until
from mailha.products.cyrus import users as cyrus
from mailha.products.dovecot import doveadm
from mailha.products.postfix import settings as postfix

SUBJECT = "mailha-rehearsal"
"""The prefix of the subject of each test message."""

COUNT_TIMEOUT = doveadm.TIMEOUT
"""Timeout for counting all messages, in seconds."""

SMTP_TIMEOUT = 90.0
ARRIVAL_TIMEOUT = 60.0
"""Seconds to wait for a message to pass the filters. Without DNS, some filters time out first."""

STORED, LEFT, QUEUED = "is stored in the mailbox", "has left the queue", "stays in the queue"

_DBOX_OR_CYRUS = re.compile(r"[um]\.\d+|\d+\.")


def walk(machine: Machine, directories: Sequence[str]) -> Iterator[tuple[str, list[str]]]:
    """Yield each directory below the given ones, with the names of its files."""
    for top in directories:
        for directory, _, names in os.walk(machine.root + top):
            yield directory[len(machine.root):], names


def message_files(directory: str, names: Sequence[str]) -> Sequence[str]:
    """Return the files in a directory that hold messages: Maildir, dbox, Cyrus and mbox."""
    if directory.endswith(("/cur", "/new")) or directory in ("/var/mail", "/var/spool/mail"):
        return names
    return [name for name in names if _DBOX_OR_CYRUS.fullmatch(name)]


@remote("messages.count")
def count(machine: Machine, server: str, directories: Sequence[str]) -> dict[str, int]:
    """Return the number of messages per user, or per folder if the users cannot be listed."""
    users = doveadm.list_users(machine) if server == "dovecot" else []
    if not users:
        return {directory: len(message_files(directory, names))
                for directory, names in walk(machine, directories)
                if message_files(directory, names)}
    return doveadm.count_messages(machine, users)


@remote("messages.count_tests")
def count_tests(machine: Machine, mailbox: str) -> int:
    """Return the number of test messages for a user or folder that count() returned."""
    return len(_headers(machine, mailbox, SUBJECT))


@remote("messages.count_queued")
def count_queued(machine: Machine, queues: Sequence[str]) -> int:
    """Return how many queued messages are not test messages."""
    files = _queue_files(machine, queues)
    # Count queue ids, not files: Exim and Courier keep one message in two files.
    tests = {queue_id(path) for path in files if _contains(path, SUBJECT)}
    return len({queue_id(path) for path in files} - tests)


@remote("messages.recipients")
def recipients(machine: Machine, server: str, address: str, directories: Sequence[str]
               ) -> list[str]:
    """Return up to three addresses of users that the running site accepts. Nothing is sent."""
    users = doveadm.list_users(machine) if server == "dovecot" else []
    if server == "cyrus":
        users = cyrus.mailbox_owners(walk(machine, directories))
    users = users or postfix.virtual_mailboxes(machine)
    home_names = machine.files.names("/home")
    # Dovecot also lists system accounts, which have no mailbox, so try those last.
    users = sorted(users or home_names, key=lambda user: "@" not in user and user not in home_names)
    candidates = [candidate for user in [*users[:10], "postmaster"]
                  for candidate in addresses(machine, user)[:3]]
    accepted: dict[str, str] = {}
    try:
        with _connect(address) as client:
            client.mail("")
            for candidate in candidates:
                if len(accepted) < 3 and client.rcpt(candidate)[0] == 250:
                    accepted.setdefault(candidate.partition("@")[0], candidate)
    except OSError:
        pass        # too many unknown recipients, or no SMTP at all
    return list(accepted.values())


def addresses(machine: Machine, account: str) -> list[str]:
    """Return the addresses that an account may have: its name in each local domain."""
    if "@" in account:
        return [account]
    return [f"{account}@{domain}" for domain in postfix.local_domains(machine)]


@remote("messages.send_test")
def send_test(machine: Machine, server: str, address: str, recipient: str,
              directories: Sequence[str], queues: Sequence[str]) -> dict[str, Any]:
    """Send a message through all filters; return the result and the names of its headers."""
    subject, since = f"{SUBJECT}-{secrets.token_hex(8)}", time.time() - 2
    try:
        with _connect(address) as client:
            # The null sender gets no vacation reply and no bounce.
            client.sendmail("", [recipient], (
                f"From: <{recipient}>\r\nTo: <{recipient}>\r\nDate: {formatdate()}\r\n"
                f"Message-ID: <{subject}@{recipient.rpartition('@')[2]}>\r\nSubject: {subject}\r\n"
                "\r\nThis message tests a copy of the site. The copy is discarded.\r\n"))
    except smtplib.SMTPRecipientsRefused as error:
        return _refused(*error.recipients[recipient])
    except smtplib.SMTPResponseException as error:
        return _refused(error.smtp_code, error.smtp_error)
    except OSError as error:
        return _refused(421, str(error))

    def is_queued() -> bool:
        time.sleep(0.3)
        return any(_contains(path, subject) for path in _queue_files(machine, queues))

    # Search twice, because one search can miss a message that moves within the queue.
    if not wait_until(ARRIVAL_TIMEOUT, lambda: not is_queued() and not is_queued()):
        return {"result": QUEUED, "code": 450, "headers": []}
    names = [recipient, recipient.partition("@")[0]] if server == "dovecot" else []
    stored = [header for name in names for header in _headers(machine, name, subject)] or [
        header for directory, files in walk(machine, directories)
        if message_files(directory, files) and os.stat(directory).st_mtime >= since
        for header in _headers(machine, directory, subject, since)]
    return {"result": STORED if stored else LEFT, "code": 250, "headers": sorted(
        set(re.findall(r"^([A-Za-z][\w-]*):", stored[0] if stored else "", re.MULTILINE)))}


def _refused(code: int, reply: bytes | str) -> dict[str, Any]:
    text = reply.decode("utf-8", "replace") if isinstance(reply, bytes) else reply
    return {"result": f"is refused: {code} {text}", "code": code, "headers": []}


def _connect(address: str) -> smtplib.SMTP:
    """Connect to this node's MTA. Try 127.0.0.1 first, because an MTA trusts that address most."""
    try:
        client = smtplib.SMTP("127.0.0.1", 25, "localhost.localdomain", SMTP_TIMEOUT)
    except ConnectionRefusedError:
        client = smtplib.SMTP(address, 25, "localhost.localdomain", SMTP_TIMEOUT)
    client.ehlo_or_helo_if_needed()
    return client


def _headers(machine: Machine, mailbox: str, subject: str, since: float = 0.0) -> list[str]:
    """Return the header of each message with the given subject, for a user or a folder."""
    if not mailbox.startswith("/"):
        return doveadm.fetch_headers(machine, mailbox, subject)
    paths = [f"{mailbox}/{name}" for name in message_files(mailbox, os.listdir(mailbox))]
    return [re.split(r"\r?\n\r?\n", _read_beginning(path))[0] for path in paths
            if os.lstat(path).st_ctime >= since and _contains(path, subject)]


def _queue_files(machine: Machine, queues: Sequence[str]) -> list[str]:
    tops = [path for pattern in queues for path in glob.glob(pattern)]
    return [f"{directory}/{name}" for directory, names in walk(machine, tops) for name in names]


def queue_id(path: str) -> str:
    """Return the id that the queue files of one message share."""
    return re.sub(r"-[HDJK]$|^[CD](?=\d)|^[qd]f", "", os.path.basename(path))


def _contains(path: str, text: str) -> bool:
    return text in _read_beginning(path)


def _read_beginning(path: str) -> str:
    try:
        with open(os.open(path, os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            return os.read(file.fileno(), 1 << 16).decode("latin-1")
    except OSError:
        return ""
