# SPDX-License-Identifier: GPL-2.0-or-later
"""Find an email address that leads to the test mailbox, and check that all messages arrive."""

from __future__ import annotations

import contextlib
import re
from typing import Callable, Sequence

from mailha.common import errors
from mailha.flow.clients import REFUSED, reply_of
from mailha.node.machine import Machine
from mailha.products.postfix import postqueue
from mailha.site.inventory import messages
from mailha.tasks.drill.mail import DrillMailbox, DrillSender, Smtp, is_deferred
from mailha.tasks.drill.reasons import RefusalPrinter

ARRIVAL_TIMEOUT = 60.0
"""The first message must reach the mailbox within this many seconds."""

SEARCH_ALL_AFTER = 10.0
"""After this many seconds all folders are searched, because a filter may have moved the message."""

QUERY_TIMEOUT = 10.0


def is_address(text: str) -> bool:
    """Return True if a string is a usable email address."""
    return text.isascii() and re.fullmatch(r"[^\s<>@]+@[^\s<>@]+", text) is not None


def addresses(machine: Machine, account: str) -> list[str]:
    """Return an account's possible email addresses, from the local domains of this node.

    This works on the standby too, because all nodes have the same local domains.
    """
    return [account] if "@" in account \
        else list(filter(is_address, messages.addresses(machine, account)))


def choose_sender(machine: Machine, mailbox: DrillMailbox, candidates: Sequence[str],
                  report: Callable[[Sequence[DrillSender]], None], timeout: float) -> DrillSender:
    """Return the sender for the first address whose message reaches the mailbox.

    report: called repeatedly with all senders.
    timeout: how long to wait for a server that defers messages, in seconds.
    Raises errors.Failed, with the reason for each address, if no message arrives.
    """
    senders = [DrillSender(Smtp(mailbox.account._replace(letters_to=address), f"smtp{number}"))
               for number, address in enumerate(candidates)]
    begin = now = machine.clock.monotonic()
    deadline = begin + ARRIVAL_TIMEOUT
    while now < min(deadline, begin + timeout):
        for sender in senders:
            if not sender.accepted and (not sender.refusal or is_deferred(sender.refusal)):
                with contextlib.suppress(*REFUSED):
                    sender.deliver()
                deadline = now + ARRIVAL_TIMEOUT
        if all(sender.refusal and not is_deferred(sender.refusal) for sender in senders):
            break
        with contextlib.suppress(*REFUSED):
            mailbox.scan(everywhere=now > begin + SEARCH_ALL_AFTER)
        for sender in senders:
            if sender.accepted and sender.accepted[0][0] in mailbox.arrived:
                return sender
        report(senders)
        machine.clock.sleep(1.0)
        now = machine.clock.monotonic()
    raise errors.Failed("no SMTP message reaches the mailbox: " + "; ".join(
        f"{sender.path.account.letters_to}: {sender.refusal or 'accepted but not delivered'}"
        for sender in senders))


def count_lost(machine: Machine, mailbox: DrillMailbox, accepted: Sequence[str],
               reasons: RefusalPrinter, timeout: float) -> int:
    """Return how many accepted messages are not in the mailbox, after waiting for queued ones.

    accepted: the last words of their subjects.
    timeout: how long to wait, in seconds.
    Raises errors.Failed if the mailbox cannot be read.
    """
    deadline = machine.clock.monotonic() + timeout
    everywhere = False
    while True:
        refusal = ""
        try:
            mailbox.scan(everywhere=everywhere)
        except REFUSED as error:
            refusal = reply_of(error)
        lost = set(accepted) - mailbox.arrived
        may_be_queued = any("smtp" in word for word in lost)
        timed_out = machine.clock.monotonic() > deadline
        if refusal and timed_out:
            raise errors.Failed(f"cannot read the mailbox: {refusal}",
                                remedy="'mailha check' and 'crm_mon -1rf' show why")
        if not lost or timed_out or everywhere and not refusal and not may_be_queued:
            return len(lost)
        everywhere = not refusal
        reasons.report({"Mailbox": refusal, "Accepted messages are not in the mailbox yet":
                        delay_reason(machine) if may_be_queued else ""})
        machine.clock.sleep(3.0)


def delay_reason(machine: Machine) -> str:
    """Return why Postfix cannot deliver the messages of a drill."""
    return postqueue.null_sender_delay_reason(machine, QUERY_TIMEOUT) \
        or "'postqueue -p' on the active node may show why"
