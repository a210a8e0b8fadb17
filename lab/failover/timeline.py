# SPDX-License-Identifier: GPL-2.0-or-later
"""The events after a fault, as a table."""

from __future__ import annotations

from typing import List, NamedTuple, Optional, Sequence

from failover.faults import Fault
from failover.mail import Receipt

NOTICEABLE = 1.0
"""A pause of this many seconds between acknowledgements counts as an outage."""

ROLES = {"missed": "detected", "lost": "detected", "found": "detected", "asked": "fencing",
         "fenced": "fenced",
         "started": "restart"}
"""Kind of event -> its label in the table. Only the first event with each label shows it."""


class Pause(NamedTuple):
    """A time in which no mail was acknowledged."""

    begin: float        # the last acknowledgement before it, or the fault if that is later
    end: float          # the first one after it

    def length(self) -> float:
        """Return how long it took, in seconds."""
        return self.end - self.begin


def longest_pause(receipts: Sequence[Receipt], begin: float, end: float) -> Optional[Pause]:
    """Return the longest pause that starts between `begin` and `end`.

    Returns None if no mail was acknowledged after `begin`.
    """
    times = [receipt.when for receipt in receipts if receipt.when >= begin]
    pauses = [Pause(earlier, later) for earlier, later in zip([begin, *times], times)
              if earlier <= end]
    return max(pauses, key=Pause.length) if pauses else None


def longest(fault: Fault, deliveries: Sequence[Sequence[Receipt]]) -> Optional[Pause]:
    """Return the longest pause of any sender, or None if one had no message accepted again.

    deliveries: the receipts of each sender.
    """
    pauses = [longest_pause(receipts, fault.when, fault.ended) for receipts in deliveries]
    return None if None in pauses else max((pause for pause in pauses if pause), key=Pause.length)


def render(fault: Fault, deliveries: Sequence[Sequence[Receipt]]) -> List[str]:
    """Return the timeline of a fault as lines of text. deliveries: see longest()."""
    rows = [(0.0, "cause", fault.what)]
    marked = set()
    for event in fault.happenings:
        role = ROLES.get(event.kind, "")
        rows.append((event.when - fault.when, "" if role in marked else role, event.text))
        marked.add(role)
    pause = longest(fault, deliveries)
    if pause is None:
        rows.append((fault.ended - fault.when, "mail", "no mail was accepted after the fault"))
    elif pause.length() < NOTICEABLE:
        rows.append((fault.ended - fault.when, "mail", "mail never stopped"))
    else:
        rows.append((pause.end - fault.when, "mail",
                     f"accepted again after an outage of {pause.length():.1f} s"))
    return [fault.title, *(f"  {seconds:7.1f} s  {role:<8}  {text}"
                           for seconds, role, text in sorted(rows, key=lambda row: row[0]))]
