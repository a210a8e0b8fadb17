# SPDX-License-Identifier: GPL-2.0-or-later
"""Mail for local users that waits in Postfix's queue.

It is silent about outgoing mail, held mail, full mailboxes, and the mail of a single mailbox.
"""

from __future__ import annotations

import json
import os
import re
from typing import Mapping, NamedTuple, Sequence

from mailha.common import errors
from mailha.flow import postfix
from mailha.flow.postfix import Instance
from mailha.flow.result import CRITICAL, OK, QUEUE, Outcome, duration
from mailha.node.machine import Machine

UNTRIED = 15 * 60.0
"""Seconds for which mail may wait for its first attempt, behind a newsletter for example."""

MOST_DOMAINS = 30
"""Domains that are looked up in tables; those with most recipients go first."""

NO_OUTAGE = re.compile(r"quota|mailbox (is )?full|\b[45]\.2\.2\b|gr[ae]y-?list", re.IGNORECASE)
"""Replies and reasons that concern one mailbox or one sender."""

_UNITS = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800}


class Waiting(NamedTuple):
    """One recipient of a message. reason: why the last attempt failed, "" before the first one."""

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


def read(machine: Machine, instance: Instance) -> list[Waiting]:
    """Return all that waits. Raises errors.Failed."""
    listing = machine.children.run(instance.command("postqueue", "-j"), timeout=postfix.TIMEOUT)
    try:
        return [Waiting(message["queue_id"], message["queue_name"], message["arrival_time"],
                        message["sender"], recipient["address"].lower(),
                        recipient.get("delay_reason", ""))
                for line in listing.stdout.splitlines()
                for message in [json.loads(os.fsdecode(line), strict=False)]
                for recipient in message["recipients"]]
    except (ValueError, KeyError, TypeError):
        raise errors.Failed("'postqueue -j' prints no list of messages") from None


def local(machine: Machine, instance: Instance, waiting: Sequence[Waiting]) -> list[Waiting]:
    """Return the mail for the domains that Postfix delivers itself, if nothing excuses the wait."""
    candidates = [mail for mail in waiting
                  if mail.queue != "hold" and not NO_OUTAGE.search(mail.reason)]
    named = postfix.words(" ".join(instance.settings.get(name, "")
                                   for name in ("mydestination", "virtual_mailbox_domains")))
    counts: dict[str, int] = {}
    for mail in candidates:
        counts[mail.domain] = counts.get(mail.domain, 0) + 1
    frequent = sorted(counts, key=lambda domain: -counts[domain])[:MOST_DOMAINS]
    domains = {domain for domain in counts if any(
        _names(machine, instance, element, domain) for element in named
        if ":" not in element or domain in frequent)}
    return [mail for mail in candidates if mail.domain in domains]


def _names(machine: Machine, instance: Instance, element: str, domain: str) -> bool:
    """Return whether an element of a domain list matches: a name, a file or a table."""
    try:
        if element.startswith("/"):
            return domain in os.fsdecode(machine.files.read(element)).lower().split()
        if ":" in element:
            return postfix.look_up(machine, instance, element, domain)
    except (OSError, errors.Failed):
        return False        # the test of that table reports it
    return element.lower() == domain


def judge(settings: Mapping[str, str], waiting: Sequence[Waiting], now: float) -> Outcome:
    """Return whether local mail is stuck: for two mailboxes, and longer than until its retry."""
    # A message that was deferred in a switchover leaves with the next run of the queue.
    retry = _seconds(settings.get("minimal_backoff_time", "")) \
        + _seconds(settings.get("queue_run_delay", ""))
    stuck = sorted((mail for mail in waiting
                    if now - mail.arrived > (retry if mail.reason else max(retry, UNTRIED))),
                   key=lambda mail: mail.arrived)
    mailboxes = {re.sub(r"[+].*@", "@", mail.recipient) for mail in stuck}
    if len(mailboxes) < 2:
        return Outcome(QUEUE, "", OK, "no local mail is stuck in the queue")
    reason = next((mail.reason for mail in reversed(stuck) if mail.reason), "it was never tried")
    return Outcome(QUEUE, "", CRITICAL, f"mail for {len(mailboxes)} mailboxes has waited for up to "
                   f"{duration(now - stuck[0].arrived)} ({reason})",
                   "'postqueue -p' shows it; when the cause is removed: postqueue -f")


def _seconds(value: str) -> float:
    time = re.fullmatch(r"(\d+)([smhdw]?)", value)
    return int(time[1]) * _UNITS[time[2] or "s"] if time else 300.0
