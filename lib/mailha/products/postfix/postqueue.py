# SPDX-License-Identifier: GPL-2.0-or-later
"""The messages in Postfix's queue, as postqueue lists them."""

from __future__ import annotations

import json
import os
import re
from typing import NamedTuple, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.postfix import queue_files
from mailha.products.postfix.instances import TIMEOUT, PostfixInstance, words

MAX_DOMAINS = 30
"""The maximum number of domains to look up in tables. Those with the most recipients come first."""

MAX_LENGTH = 100_000
"""Messages beyond this number are not counted."""

NULL_SENDER = "MAILER-DAEMON"
"""How postqueue shows the empty sender address."""

_UNITS = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800}


class QueuedMail(NamedTuple):
    """One recipient of a queued message.

    reason: why the last delivery attempt failed; "" if there has been no attempt yet.
    """

    identifier: str
    queue: str
    arrived: float
    sender: str
    recipient: str
    reason: str

    @property
    def domain(self) -> str:
        """The domain of the recipient."""
        return self.recipient.rpartition("@")[2]


def read(machine: Machine, instance: PostfixInstance) -> list[QueuedMail]:
    """Return each recipient of each queued message. Raises errors.Failed."""
    listing = machine.children.run(instance.command("postqueue", "-j"), timeout=TIMEOUT)
    return _parse(listing.stdout.splitlines())


def queue_directory(instance: PostfixInstance) -> str:
    """Return the path of the queue on this machine."""
    if instance.container:
        return f"/proc/{instance.container.pid}/cwd"
    return instance.settings["queue_directory"]


def sample(machine: Machine, instance: PostfixInstance) -> tuple[list[QueuedMail], int]:
    """Return the first queue_files.LONG messages, and the queue's length. Raises errors.Failed."""
    directory = queue_directory(instance)
    try:
        length = queue_files.count(machine.root + directory, MAX_LENGTH)
    except OSError as error:
        raise errors.Failed(f"cannot read {directory}: {error.strerror}") from None
    if not length:
        return [], 0
    # The pipe must be next to postqueue: a command in a container outlives `docker exec`.
    command = instance.command("postqueue", "-j")[len(instance.prefix):]
    listing = machine.children.run(
        [*instance.prefix, "sh", "-c", f'"$@" | head -n {queue_files.LONG}', "sh", *command],
        timeout=TIMEOUT)
    if b"fatal:" in listing.stderr and not listing.stdout:
        raise errors.Failed(f"'postqueue -j' has failed: {os.fsdecode(listing.stderr)}")
    return _parse(listing.stdout.splitlines()), length


def _parse(lines: Sequence[bytes]) -> list[QueuedMail]:
    """Skip a line that cannot be parsed, so that one message does not hide all others."""
    waiting = []
    has_invalid_line = False
    for line in lines:
        try:
            message = json.loads(os.fsdecode(line), strict=False)
            for recipient in message["recipients"]:
                waiting.append(QueuedMail(
                    message["queue_id"], message["queue_name"], message["arrival_time"],
                    message["sender"], recipient["address"].lower(),
                    recipient.get("delay_reason", "")))
        except (ValueError, KeyError, TypeError):
            has_invalid_line = True
    if has_invalid_line and not waiting:
        raise errors.Failed("cannot parse the output of 'postqueue -j'")
    return waiting


def local(machine: Machine, instance: PostfixInstance,
          candidates: Sequence[QueuedMail]) -> list[QueuedMail]:
    """Return the mail for the domains that Postfix delivers itself."""
    elements = words(" ".join(instance.settings.get(name, "")
                              for name in ("mydestination", "virtual_mailbox_domains")))
    counts: dict[str, int] = {}
    for mail in candidates:
        counts[mail.domain] = counts.get(mail.domain, 0) + 1
    frequent = sorted(counts, key=lambda domain: -counts[domain])[:MAX_DOMAINS]
    domains: set[str] = set()
    for element in elements if candidates else ():
        domains.update(_domains(machine, instance, element, frequent))
    return [mail for mail in candidates if mail.domain in domains]


def _domains(machine: Machine, instance: PostfixInstance, element: str, keys: Sequence[str]
             ) -> list[str]:
    """Return the domains of a list element: a name, a file, or a table that is asked for keys."""
    is_file = element.startswith("/")
    if not is_file and ":" not in element:
        return [element.lower()]
    command = [*instance.prefix, "cat", element] if is_file \
        else instance.command("postmap", "-q", "-", element)
    try:
        text = os.fsdecode(machine.children.run(
            command, stdin=os.fsencode("\n".join([*keys, ""])), timeout=TIMEOUT).stdout).lower()
    except errors.Failed:
        return []       # no key was found, or the probe's test of that table reports the error
    return text.split() if is_file else [line.partition("\t")[0] for line in text.splitlines()]


def retry(machine: Machine, instance: PostfixInstance, mail: QueuedMail) -> None:
    """Schedule the immediate delivery of a deferred message. Raises errors.Failed."""
    machine.children.run(instance.command("postqueue", "-i", mail.identifier), timeout=TIMEOUT)


def retry_interval(instance: PostfixInstance) -> float:
    """Return the longest time between the first two delivery attempts, in seconds."""
    return _seconds(instance.settings.get("minimal_backoff_time", "")) \
        + _seconds(instance.settings.get("queue_run_delay", ""))


def _seconds(value: str) -> float:
    time = re.fullmatch(r"(\d+)([smhdw]?)", value)
    return int(time[1]) * _UNITS[time[2] or "s"] if time else 300.0


def null_sender_delay_reason(machine: Machine, timeout: float) -> str:
    """Return why the last message with an empty sender is delayed, "" if that is unknown."""
    try:
        output = machine.children.run(["postqueue", "-j"], timeout=timeout).stdout
        messages = [json.loads(line) for line in output.splitlines()]
    except (errors.Failed, ValueError):
        return ""
    reasons = [recipient["delay_reason"] for message in messages
               if message.get("sender") == NULL_SENDER
               for recipient in message.get("recipients", ()) if recipient.get("delay_reason")]
    return str(reasons[-1]) if reasons else ""
