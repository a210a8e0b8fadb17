# SPDX-License-Identifier: GPL-2.0-or-later
"""The letters of a drill: an address that leads to the mailbox, and whether all have arrived."""

from __future__ import annotations

import contextlib
import re
from typing import Callable, Sequence

from mailha.common import errors
from mailha.drill.mail import DrillMailbox, DrillSender, Smtp, is_put_off
from mailha.drill.reasons import Reasons
from mailha.flow.clients import REFUSED, reply_of
from mailha.node.machine import Machine
from mailha.products.postfix import postqueue
from mailha.site import messages

ARRIVAL = 60.0
"""Seconds in which a first letter has to be in the mailbox."""

SORTED = 10.0
"""Seconds after which a letter is looked for in other folders, too: a filter may have sorted it."""

QUESTION = 10.0


def is_address(text: str) -> bool:
    """Tell whether letters can be sent to a text."""
    return text.isascii() and re.fullmatch(r"[^\s<>@]+@[^\s<>@]+", text) is not None


def addresses(machine: Machine, account: str) -> list[str]:
    """Return the addresses that an account may have. All nodes have the same local domains."""
    return [account] if "@" in account else list(filter(is_address,
                                                        messages.addresses(machine, account)))


def choose(machine: Machine, mailbox: DrillMailbox, candidates: Sequence[str],
           tell: Callable[[Sequence[DrillSender]], None], longest: float) -> DrillSender:
    """Return the sender of letters to the first address whose letter reaches the mailbox.

    tell: called with all that are tried, again and again. longest: seconds for a server that puts
    letters off. Raises errors.Failed with the reasons.
    """
    senders = [DrillSender(Smtp(mailbox.account._replace(letters_to=address), f"smtp{number}"))
               for number, address in enumerate(candidates)]
    begin = now = machine.clock.monotonic()
    deadline = begin + ARRIVAL
    while now < min(deadline, begin + longest):
        for sender in senders:
            if not sender.taken and (not sender.refusal or is_put_off(sender.refusal)):
                with contextlib.suppress(*REFUSED):
                    sender.deliver()
                deadline = now + ARRIVAL
        if all(sender.refusal and not is_put_off(sender.refusal) for sender in senders):
            break
        with contextlib.suppress(*REFUSED):
            mailbox.look(everywhere=now > begin + SORTED)
        for sender in senders:
            if sender.taken and sender.taken[0][0] in mailbox.found:
                return sender
        tell(senders)
        machine.clock.sleep(1.0)
        now = machine.clock.monotonic()
    raise errors.Failed("no letter reaches the mailbox: " + "; ".join(
        f"{sender.way.account.letters_to}: {sender.refusal or 'accepted, and not delivered'}"
        for sender in senders))


def missing(machine: Machine, mailbox: DrillMailbox, taken: Sequence[str],
            reasons: Reasons, longest: float) -> int:
    """Return how many accepted messages are not in the mailbox. Letters may take their time.

    taken: the last words of their subjects. longest: seconds to wait. Raises errors.Failed if the
    mailbox cannot be read.
    """
    deadline = machine.clock.monotonic() + longest
    everywhere = False
    while True:
        refusal = ""
        try:
            mailbox.look(everywhere=everywhere)
        except REFUSED as error:
            refusal = reply_of(error)
        lost = set(taken) - mailbox.found
        waiting = any("smtp" in word for word in lost)
        is_over = machine.clock.monotonic() > deadline
        if refusal and is_over:
            raise errors.Failed(f"the mailbox cannot be read: {refusal}", remedy="'mailha check' "
                                "and 'crm_mon -1rf' say why")
        if not lost or is_over or everywhere and not refusal and not waiting:
            return len(lost)
        everywhere = not refusal
        reasons.tell({"Mailbox": refusal, "Accepted letters are not in the mailbox yet":
                      why_they_wait(machine) if waiting else ""})
        machine.clock.sleep(3.0)


def why_they_wait(machine: Machine) -> str:
    """Return why Postfix cannot deliver the letters of a drill."""
    return postqueue.null_sender_delay(machine, QUESTION) \
        or "'postqueue -p' on the active node may show why"
