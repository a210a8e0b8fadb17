# SPDX-License-Identifier: GPL-2.0-or-later
"""Mailboxes that nobody can open, and those that were mended, on the node with the mail."""

from __future__ import annotations

from typing import Iterable, Iterator, Mapping, Sequence

from mailha.check.finding import CRITICAL, NOTE, Finding
from mailha.cluster.cib import Cib
from mailha.node.machine import Machine
from mailha.products.product import MailboxState, Product

MOST_NAMES = 5
"""Mailboxes that a finding names."""


def collect(machine: Machine, cib: Cib, used: Iterable[Product], unknown: list[str]
            ) -> dict[str, MailboxState]:
    """Return the state of the mailboxes that run on this node, by resource.

    unknown: gets what could not be found out.
    """
    found: dict[str, MailboxState] = {}
    for product in used:
        found.update(product.mailboxes(machine, cib, unknown))
    return found


def examine(found: Mapping[str, Mapping[str, MailboxState]]) -> Iterator[Finding]:
    """Yield closed, dropped and mended mailboxes. found: by node, what it has collected."""
    for node, states in found.items():
        for resource, state in states.items():
            if state.closed:
                yield Finding("closed-mailbox", CRITICAL,
                              f"nobody can open {_names(state.closed)} of '{resource}'",
                              "Letters for them wait, and bounce after days.",
                              f"mailha mailboxes --mend {resource}", node)
            if state.dropped:
                yield Finding("dropped-mailbox", CRITICAL,
                              f"an upgrade has dropped {_names(state.dropped)} of '{resource}'",
                              "Letters for them bounce at once.",
                              "bring them back as 'man mailha-cyrus' says, or give them up: "
                              f"mailha mailboxes --forget {resource}", node)
            if state.mended:
                yield Finding("mended-mailbox", NOTE,
                              f"a power cut had closed {_names(state.mended)} of '{resource}'",
                              "They were opened again, with all flags. Copies from before are kept "
                              "for 14 days.", f"journalctl -u 'mailha-mailboxes@{resource}'", node)


def _names(names: Sequence[str]) -> str:
    """Return names for a sentence."""
    more = f" and {len(names) - MOST_NAMES} more" if len(names) > MOST_NAMES else ""
    return ", ".join(f"'{each}'" for each in names[:MOST_NAMES]) + more
