# SPDX-License-Identifier: GPL-2.0-or-later
"""Detect mail for local users that is stuck in the queue.

Outgoing mail, held mail, full mailboxes and delays of only one mailbox or message are not reported.
"""

from __future__ import annotations

import re
from typing import Sequence

from mailha.common.times import duration
from mailha.flow.result import CRITICAL, OK, QUEUE, WARNING, Outcome
from mailha.node.machine import Machine
from mailha.products.postfix import postqueue
from mailha.products.postfix.instances import PostfixInstance
from mailha.products.postfix.postqueue import QueuedMail

FIRST_ATTEMPT_LIMIT = 15 * 60.0
"""After this many seconds without a delivery attempt, mail is stuck. Until then it may be queued
behind a newsletter, and mailha.flow.unattempted only warns.
"""

NO_OUTAGE = re.compile(r"quota|mailbox (is )?full|\b[45]\.2\.2\b|gr[ae]y-?list", re.IGNORECASE)
"""Matches the replies and delay reasons that concern only one mailbox or one sender."""

UNKNOWN_TO_KOPANO = "450 4.1.1 User does not exist"
"""The delay reason of each wrong address, if Postfix has no list of Kopano's users."""


def split(machine: Machine, instance: PostfixInstance, waiting: Sequence[QueuedMail]
          ) -> tuple[list[QueuedMail], list[QueuedMail]]:
    """Return the mail for local and for remote domains, unless it waits for a harmless reason."""
    delayed = [mail for mail in waiting
               if mail.queue != "hold" and not NO_OUTAGE.search(mail.reason)]
    if not instance.settings.get("virtual_mailbox_maps"):
        delayed = [mail for mail in delayed if UNKNOWN_TO_KOPANO not in mail.reason]
    local = postqueue.local(machine, instance, delayed)
    domains = {mail.domain for mail in local}
    return local, [mail for mail in delayed if mail.domain not in domains]


def evaluate(instance: PostfixInstance, waiting: Sequence[QueuedMail], now: float) -> Outcome:
    """Report local mail as stuck if its retry is overdue for two messages and two mailboxes."""
    # A message that was deferred in a switchover is delivered by the next queue run, so it counts
    # as stuck only when that run is overdue.
    retry = postqueue.retry_interval(instance)
    stuck = sorted((mail for mail in waiting
                    if now - mail.arrived > (retry if mail.reason
                                             else max(retry, FIRST_ATTEMPT_LIMIT))),
                   key=lambda mail: mail.arrived)
    mailboxes = {re.sub(r"[+].*@", "@", mail.recipient) for mail in stuck}
    messages = {mail.identifier for mail in stuck}
    if len(mailboxes) < 2 or len(messages) < 2:
        return Outcome(QUEUE, "", OK, "no local mail is stuck in the queue")
    reason = next((mail.reason for mail in reversed(stuck) if mail.reason),
                  "no delivery was attempted")
    # A filter may fail on each message of one sender, and pass all other mail.
    senders = {mail.sender for mail in stuck}
    state, subject = (CRITICAL, "mail") if len(senders) > 1 else (WARNING, "one sender's mail")
    return Outcome(QUEUE, "", state,
                   f"{subject} for {len(mailboxes)} mailboxes has been waiting for up to "
                   f"{duration(now - stuck[0].arrived)} ({reason})",
                   remedy(instance))


def remedy(instance: PostfixInstance) -> str:
    """Return the remedy for mail that is stuck."""
    return f"'{instance.advice('postqueue', '-p')}' lists the messages; after fixing the cause: " \
        + instance.advice("postqueue", "-f")
