# SPDX-License-Identifier: GPL-2.0-or-later
"""Test a login to the test mailbox, and send it a message through all filters."""

from __future__ import annotations

import contextlib
import re
import secrets
from email.errors import HeaderParseError
from email.header import decode_header
from email.utils import formatdate
from typing import Mapping, Sequence

from mailha.common import errors
from mailha.common.times import duration
from mailha.flow import queue, smtp
from mailha.flow.clients import (
    IMAP_PORT,
    IMAPS_PORT,
    ImapAborted,
    ImapClient,
    ImapRefused,
    reply_of,
)
from mailha.flow.queue import NO_OUTAGE
from mailha.flow.result import CRITICAL, MESSAGE, OK, UNKNOWN, WARNING, Outcome
from mailha.node.machine import Machine
from mailha.products.postfix import postqueue
from mailha.products.postfix.instances import PostfixInstance
from mailha.products.postfix.postqueue import QueuedMail

SUBJECT = "mailha-probe"
"""The subject prefix of test messages. Messages without it are never deleted."""

SUBMITTED = f"{SUBJECT}-submitted"
"""The subject prefix of those that the test account sends. They prove nothing about port 25."""

NEWEST = 100
"""How many messages at the end of a folder are checked for test messages."""

MAX_HEADER = 1000
"""How many bytes of a subject are read. The time to decode it grows faster than its length."""

MAX_WAITING, MAX_WITH_HELD = 3, 10
"""No test message is sent while so many are queued, so that they do not pile up in an outage.

One is not enough: in the queue, a stranger's bounce to the test mailbox looks like a test message.
"""

TIMEOUT = 15.0
"""Timeout for each reply from the IMAP server, in seconds."""

ARRIVAL_TIMEOUT = 8.0
"""How long to wait for the message, in seconds. If it takes longer, the next probe finds it."""

SERVER_ERROR = re.compile(
    r"UNAVAILABLE|SERVERBUG|temporar|internal|generic failure|\bBAD\b", re.IGNORECASE
)
"""Matches the reply to a login that has failed because of the server."""


class PasswordRefused(errors.Failed):
    """The server has refused a login in the same way as it refuses a wrong password."""


def log_in(address: str, user: str, password: str) -> ImapClient:
    """Return a logged-in session on port 143, or on port 993 if 143 is closed.

    Raises PasswordRefused or one of REFUSED.
    """
    try:
        client = ImapClient(address, IMAP_PORT, TIMEOUT)
    except ConnectionRefusedError:
        client = ImapClient(address, IMAPS_PORT, TIMEOUT)
    try:
        client.log_in(user, password)
    except ImapRefused as error:
        client.close()
        if isinstance(error, ImapAborted) or SERVER_ERROR.search(reply_of(error)):
            raise
        raise PasswordRefused(reply_of(error)) from None
    return client


def test_message(address: str, prefix: str = SUBJECT) -> str:
    """Return a new message for the test mailbox."""
    mark = f"{prefix}-{secrets.token_hex(8)}"
    return (
        f"From: <{address}>\r\nTo: <{address}>\r\nSubject: {mark}\r\n"
        f"Date: {formatdate()}\r\nAuto-Submitted: auto-generated\r\n"
        f"Message-ID: <{mark}@{address.rpartition('@')[2]}>\r\n\r\n"
        "This message tests whether mail is delivered. It is deleted on arrival.\r\n"
    )


def delete_test_messages(client: ImapClient, folder: str = "INBOX") -> bool:
    """Delete the test messages in a folder. Return True if a new one has come through port 25.

    SEARCH is not used: Kopano logs an error for it unless kopano-search is running.
    Raises one of REFUSED.
    """
    count = client.select(folder, is_required=folder == "INBOX")
    ours = _test_subjects(client, count) if count else {}
    if not ours:
        return False
    deleted = client.marked_as_deleted()
    new = sorted(set(ours) - deleted)
    for number in new:
        client.mark_as_deleted(number)
    # EXPUNGE would also remove messages that a user has marked as deleted and may want back, so
    # send it only if there are none.
    if deleted <= set(ours):
        client.expunge()
    return any(SUBMITTED not in ours[number] for number in new)


def has_arrived(client: ImapClient, message: str) -> bool:
    """Return True if a folder has this result of test_message(). Raises one of REFUSED."""
    mark = re.findall(rf"{SUBJECT}-\w+", message)[0]
    for folder in ["INBOX", *client.folders()]:
        count = client.select(folder)
        if count and any(mark in subject for subject in _test_subjects(client, count).values()):
            return True
    return False


def _test_subjects(client: ImapClient, count: int) -> dict[int, str]:
    """Return the subjects of the test messages in the selected folder, by message number."""
    subjects = {}
    for number, header in client.subject_headers(f"{max(1, count - NEWEST + 1)}:{count}").items():
        subject = _decode(header)
        if SUBJECT in subject:
            subjects[number] = subject
    return subjects


def _decode(header: bytes) -> str:
    """Return the text of a header, which a spam filter may have tagged and encoded.

    Only ASCII matters here, so the character set that the sender names is not used.
    """
    try:
        parts = decode_header(header[:MAX_HEADER].decode("latin-1"))
    except HeaderParseError:
        return ""
    return "".join(part if isinstance(part, str) else part.decode("latin-1") for part, _ in parts)


class RoundTrip:
    """Sends one message to the test mailbox and waits for it to arrive.

    instances: the running Postfix instances; empty with a different MTA.
    is_overdue: True after run() if the message of an earlier probe is still in the queue.
    """

    def __init__(
        self,
        machine: Machine,
        instances: Sequence[PostfixInstance],
        client: ImapClient,
        recipient: str,
    ) -> None:
        self._machine = machine
        self._instances = instances
        self._client = client
        self._recipient = recipient
        self.is_overdue = False

    def run(self, session: smtp.SmtpSession, queues: Mapping[str, list[QueuedMail]]) -> Outcome:
        """Send a message after the session's RCPT, and wait for it. Raises one of REFUSED.

        queues: the queued mail at the start of the probe, by the name of the instance.
        """
        has_late_message = delete_test_messages(self._client)
        earlier = self._queued_messages(queues)
        if not self._retry_queued_messages(earlier):
            try:
                reply = session.send(test_message(self._recipient))
            except OSError as error:
                return self._outcome(CRITICAL, f"gets no reply ({reply_of(error)})")
            if smtp.is_outage(reply):
                return self._outcome(CRITICAL, f"gets '{reply}'")
            if not reply.startswith("2"):
                state = UNKNOWN if reply.startswith("4") else WARNING
                return self._outcome(state, f"gets '{reply}'")
        if self._wait_for_arrival() or has_late_message or self._delete_in_all_folders():
            return self._outcome(OK, "arrives")
        self.is_overdue = bool(earlier)
        return self._explain_missing_message()

    def _wait_for_arrival(self) -> bool:
        clock = self._machine.clock
        deadline, pause = clock.monotonic() + ARRIVAL_TIMEOUT, 0.25
        while not delete_test_messages(self._client):
            if clock.monotonic() >= deadline:
                return False
            clock.sleep(pause)
            pause = min(2 * pause, 2.0)
        return True

    def _delete_in_all_folders(self) -> bool:
        """Return True if a filter has sorted a new test message into another folder."""
        has_new = [delete_test_messages(self._client, name) for name in self._client.folders()]
        return any(has_new)

    def _queued_messages(
        self, queues: Mapping[str, list[QueuedMail]]
    ) -> list[tuple[PostfixInstance, QueuedMail]]:
        """Return the queued test messages, newest first.

        An alias may have changed their domain to another local one.
        """
        address = self._recipient.lower()
        user = address.partition("@")[0]
        waiting = []
        for instance in self._instances:
            namesakes = []
            for mail in queues.get(instance.name, ()):
                if mail.sender != postqueue.NULL_SENDER:
                    continue
                if mail.recipient == address:
                    waiting.append((instance, mail))
                elif mail.recipient.partition("@")[0] == user:
                    namesakes.append(mail)
            for mail in postqueue.local(self._machine, instance, namesakes):
                waiting.append((instance, mail))
        return sorted(waiting, key=lambda entry: -entry[1].arrived)

    def _retry_queued_messages(self, waiting: Sequence[tuple[PostfixInstance, QueuedMail]]) -> bool:
        """Retry the earlier test messages. Return True if no new message should be sent."""
        for instance, mail in waiting[:MAX_WAITING]:
            if mail.queue == "deferred":
                with contextlib.suppress(errors.Failed):
                    postqueue.retry(self._machine, instance, mail)
        not_held = [mail for _, mail in waiting if mail.queue != "hold"]
        return len(not_held) >= MAX_WAITING or len(waiting) >= MAX_WITH_HELD

    def _explain_missing_message(self) -> Outcome:
        """Return why no test message has arrived."""
        queues = {}
        unreadable: list[str] = []
        for instance in self._instances:
            with errors.recorded_in(unreadable):
                queues[instance.name] = postqueue.read(self._machine, instance)
        mail = next((mail for _, mail in self._queued_messages(queues)), None)
        if mail is None and unreadable:
            return self._outcome(
                UNKNOWN, f"has not arrived, and the queue cannot be read ({unreadable[0]})"
            )
        if mail is None:
            return self._outcome(WARNING, "is accepted but does not arrive")
        if mail.queue == "hold":
            return self._outcome(UNKNOWN, "is on hold")
        if mail.reason:
            return self._outcome(
                UNKNOWN if NO_OUTAGE.search(mail.reason) else CRITICAL,
                f"is deferred ({mail.reason})",
            )
        age = self._machine.clock.wall() - mail.arrived
        return self._outcome(
            CRITICAL if age > queue.FIRST_ATTEMPT_LIMIT else UNKNOWN,
            f"has been waiting in the queue for {duration(age)}",
        )

    def _outcome(self, state: str, text: str) -> Outcome:
        return Outcome(
            MESSAGE,
            self._recipient,
            state,
            f"a test message {text}",
            smtp.SEE_LOG_REMEDY if state in (CRITICAL, WARNING) else "",
        )
