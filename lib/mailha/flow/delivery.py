# SPDX-License-Identifier: GPL-2.0-or-later
"""The test message of setup's rehearsal. It needs no password: it is looked up on the disk."""

from __future__ import annotations

import contextlib
import logging
import re
import secrets
import time
from email.utils import formatdate
from typing import Any, Iterator, Sequence

from mailha.flow.clients import SMTP_PORT, SmtpClient, SmtpRefused
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.waiting import wait_until
from mailha.products.cyrus import users as cyrus
from mailha.products.dovecot import doveadm
from mailha.products.postfix import settings as postfix
from mailha.site.docker import flush
from mailha.site.inventory import messages

LOG = logging.getLogger(__name__)

SMTP_TIMEOUT = 90.0
ARRIVAL_TIMEOUT = 60.0
"""Seconds to wait for a message to pass the filters. Without DNS, some filters time out first."""

STORED, LEFT, QUEUED = "is stored in the mailbox", "has left the queue", "stays in the queue"


@remote
def recipients(
    machine: Machine, server: str, address: str, directories: Sequence[str]
) -> list[str]:
    """Return up to three addresses of users that the running site accepts. Nothing is sent."""
    users = doveadm.list_users(machine) if server == "dovecot" else []
    if server == "cyrus":
        users = cyrus.mailbox_owners(messages.walk(machine, directories))
    users = users or postfix.virtual_mailboxes(machine)
    home_names = machine.files.names("/home")
    # Dovecot also lists system accounts, which have no mailbox, so try those last.
    users = sorted(users or home_names, key=lambda user: "@" not in user and user not in home_names)
    candidates = []
    for user in [*users[:10], "postmaster"]:
        candidates += messages.addresses(machine, user)[:3]
    accepted: dict[str, str] = {}
    try:
        with connect(address) as client:
            client.mail("")
            for candidate in candidates:
                if len(accepted) < 3 and client.rcpt(candidate).startswith("250"):
                    accepted.setdefault(candidate.partition("@")[0], candidate)
    except OSError:
        pass  # too many unknown recipients, or no SMTP at all
    return list(accepted.values())


@remote
def refused(machine: Machine, address: str, candidates: Sequence[str]) -> list[str]:
    """Return those recipients that the running site does not accept. Nothing is sent."""
    try:
        with connect(address) as client:
            client.mail("")
            return [name for name in candidates if not client.rcpt(name).startswith("250")]
    except OSError:
        return list(candidates)


@remote
def send_test(
    machine: Machine,
    server: str,
    address: str,
    recipient: str,
    directories: Sequence[str],
    queues: Sequence[str],
    has_containers: bool = False,
) -> dict[str, Any]:
    """Send a message through all filters; return the result and the names of its headers."""
    subject, since = f"{messages.SUBJECT}-{secrets.token_hex(8)}", time.time() - 2
    message = (
        f"From: <{recipient}>\r\nTo: <{recipient}>\r\nDate: {formatdate()}\r\n"
        f"Message-ID: <{subject}@{recipient.rpartition('@')[2]}>\r\nSubject: {subject}\r\n"
        "\r\nThis message tests a copy of the site. The copy is discarded.\r\n"
    )
    try:
        with connect(address) as client:
            client.deliver(recipient, message)
    except SmtpRefused as error:
        return _refused(error.smtp_code, error.smtp_error)
    except OSError as error:
        return _refused(421, str(error))

    starts: dict[str, flush.ContainerStart] = {}

    def is_queued() -> bool:
        time.sleep(0.3)
        if has_containers:  # a rehearsal has no monitor, which would do this
            flush.flush_if_due(machine, starts, LOG.debug)
        return messages.is_queued(machine, queues, subject)

    # Search twice, because one search can miss a message that moves within the queue.
    if not wait_until(ARRIVAL_TIMEOUT, lambda: not is_queued() and not is_queued()):
        return {"result": QUEUED, "code": 450, "headers": []}
    users = [recipient, recipient.partition("@")[0]] if server == "dovecot" else []
    header = messages.find_header(machine, subject, users, directories, since)
    if header is None:
        return {"result": LEFT, "code": 250, "headers": []}
    names = set(re.findall(r"^([A-Za-z][\w-]*):", header, re.MULTILINE))
    return {"result": STORED, "code": 250, "headers": sorted(names)}


def _refused(code: int, reply: bytes | str) -> dict[str, Any]:
    text = reply.decode("utf-8", "replace") if isinstance(reply, bytes) else reply
    return {"result": f"is refused: {code} {text}", "code": code, "headers": []}


@contextlib.contextmanager
def connect(address: str) -> Iterator[SmtpClient]:
    """Connect to this node's MTA. Try 127.0.0.1 first, because an MTA trusts that address most."""
    with contextlib.closing(SmtpClient("localhost.localdomain", SMTP_TIMEOUT)) as client:
        try:
            client.begin("127.0.0.1", SMTP_PORT)
        except ConnectionRefusedError:
            client.begin(address, SMTP_PORT)
        yield client
