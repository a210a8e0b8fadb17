# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about damaged, dropped and repaired mailboxes on the active node."""

from __future__ import annotations

from typing import Iterable, Iterator, Sequence

from mailha.check.cluster import Situation
from mailha.cluster.cib import Cib
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, NOTE, Finding
from mailha.node.machine import Machine
from mailha.products.product import MailboxState, Product

MAX_NAMES = 5
"""The maximum number of mailboxes listed in a finding."""


def collect(machine: Machine, cib: Cib, products: Iterable[Product], unknown: list[str]
            ) -> dict[str, MailboxState]:
    """Return the state of the mailboxes on this node, by resource.

    unknown: a list to which the checks that could not be done are added.
    """
    states: dict[str, MailboxState] = {}
    for product in products:
        states.update(product.mailboxes(machine, cib, unknown))
    return states


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield findings about damaged, dropped and repaired mailboxes."""
    for node, facts in situation.facts.items():
        for resource, state in facts.mailboxes.items():
            if state.closed:
                yield Finding(catalog.CLOSED_MAILBOX, CRITICAL,
                              f"cannot open {_names(state.closed)} of '{resource}'",
                              "Mail for these mailboxes is deferred, and bounces after a few days.",
                              f"mailha mailboxes --repair {resource}", node)
            if state.dropped:
                yield Finding(catalog.DROPPED_MAILBOX, CRITICAL,
                              f"an upgrade has dropped {_names(state.dropped)} of '{resource}'",
                              "Mail for these mailboxes bounces immediately.",
                              "restore them as described in 'man mailha-cyrus', or discard them: "
                              f"mailha mailboxes --forget {resource}", node)
            if state.mended:
                yield Finding(catalog.MENDED_MAILBOX, NOTE,
                              f"a power cut damaged {_names(state.mended)} of '{resource}'",
                              "They were repaired with all flags intact. Backup copies are kept "
                              "for 14 days.", f"journalctl -u 'mailha-mailboxes@{resource}'", node)


def _names(names: Sequence[str]) -> str:
    """Return the names, quoted and shortened for a message."""
    more = f" and {len(names) - MAX_NAMES} more" if len(names) > MAX_NAMES else ""
    return ", ".join(f"'{name}'" for name in names[:MAX_NAMES]) + more
