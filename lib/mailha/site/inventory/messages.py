# SPDX-License-Identifier: GPL-2.0-or-later
"""The mail of a running site: its users, and its stored and queued messages.

Dovecot is queried. For any other mail server, the files that look like messages are counted.
"""

from __future__ import annotations

import glob
import os
import re
from typing import Iterator, Sequence

from mailha.node.files import read_beginning
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.pair.calls import remote
from mailha.products.dovecot import doveadm
from mailha.products.postfix import settings as postfix
from mailha.site.inventory.docker_storage import container_mounts

SUBJECT = "mailha-rehearsal"
"""The prefix of the subject of each test message."""

COUNT_TIMEOUT = doveadm.TIMEOUT
"""Timeout for counting all messages, in seconds."""

_DBOX_OR_CYRUS = re.compile(r"[um]\.\d+|\d+\.")


def walk(machine: Machine, directories: Sequence[str]) -> Iterator[tuple[str, list[str]]]:
    """Yield each directory below the given ones, with the names of its files."""
    for top in directories:
        for directory, _, names in os.walk(machine.root + top):
            yield directory[len(machine.root) :], names


def message_files(directory: str, names: Sequence[str]) -> Sequence[str]:
    """Return the files in a directory that hold messages: Maildir, dbox, Cyrus and mbox."""
    if directory.endswith(("/cur", "/new")) or directory in ("/var/mail", "/var/spool/mail"):
        return names
    return [name for name in names if _DBOX_OR_CYRUS.fullmatch(name)]


@remote
def count(machine: Machine, server: str, directories: Sequence[str]) -> dict[str, int]:
    """Return the number of messages per user, or per folder if Dovecot cannot count them."""
    users = doveadm.list_users(machine) if server == "dovecot" else []
    if users and (counts := doveadm.count_messages(machine, users)):
        return counts
    second_views = [] if server else container_mounts(machine)
    return {
        directory: len(message_files(directory, names))
        for directory, names in walk(machine, directories)
        if message_files(directory, names) and not is_within(directory, second_views)
    }


@remote
def count_tests(machine: Machine, mailbox: str) -> int:
    """Return the number of test messages for a user or folder that count() returned."""
    return len(_headers(machine, mailbox, SUBJECT))


@remote
def count_queued(machine: Machine, queues: Sequence[str]) -> int:
    """Return how many queued messages are not test messages."""
    files = _queue_files(machine, queues)
    # Count queue ids, not files: Exim and Courier keep one message in two files.
    tests = {queue_id(path) for path in files if _contains(path, SUBJECT)}
    return len({queue_id(path) for path in files} - tests)


def addresses(machine: Machine, account: str) -> list[str]:
    """Return the addresses that an account may have: its name in each local domain."""
    if "@" in account:
        return [account]
    return [f"{account}@{domain}" for domain in postfix.local_domains(machine)]


def is_queued(machine: Machine, queues: Sequence[str], subject: str) -> bool:
    """Return True if a message with this subject is in a queue."""
    return any(_contains(path, subject) for path in _queue_files(machine, queues))


def find_header(
    machine: Machine, subject: str, users: Sequence[str], directories: Sequence[str], since: float
) -> str | None:
    """Return the header of a stored message, or None.

    users: the Dovecot users whose mailboxes are searched first.
    directories, since: then the files below them that have changed since that time are searched.
    """
    for user in users:
        if headers := _headers(machine, user, subject):
            return headers[0]
    for directory, names in walk(machine, directories):
        if message_files(directory, names) and os.stat(directory).st_mtime >= since:
            if headers := _headers(machine, directory, subject, since):
                return headers[0]
    return None


def _headers(machine: Machine, mailbox: str, subject: str, since: float = 0.0) -> list[str]:
    """Return the header of each message with the given subject, for a user or a folder."""
    if not mailbox.startswith("/"):
        return doveadm.fetch_headers(machine, mailbox, subject)
    paths = [f"{mailbox}/{name}" for name in message_files(mailbox, os.listdir(mailbox))]
    return [
        re.split(r"\r?\n\r?\n", read_beginning(path))[0]
        for path in paths
        if os.lstat(path).st_ctime >= since and _contains(path, subject)
    ]


def _queue_files(machine: Machine, queues: Sequence[str]) -> list[str]:
    paths = []
    for pattern in queues:
        for directory, names in walk(machine, glob.glob(pattern)):
            paths += [f"{directory}/{name}" for name in names]
    return paths


def queue_id(path: str) -> str:
    """Return the id that the queue files of one message share."""
    return re.sub(r"-[HDJK]$|^[CD](?=\d)|^[qd]f", "", os.path.basename(path))


def _contains(path: str, text: str) -> bool:
    return text in read_beginning(path)
