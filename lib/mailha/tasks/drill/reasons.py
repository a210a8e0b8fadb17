# SPDX-License-Identifier: GPL-2.0-or-later
"""Show the waiting administrator why a service is not up again yet."""

from __future__ import annotations

from typing import Callable, Mapping, Sequence

from mailha.node.machine import Clock
from mailha.tasks.drill.mail import DrillSender

PRINT_DELAY = 30.0
"""Delay before the first reason is printed, and between reasons for the same service, in
seconds."""


class RefusalPrinter:
    """Prints a server's refusal after half a minute, and again when the refusal changes.

    output: a function that prints a paragraph.
    """

    def __init__(self, clock: Clock, output: Callable[[str], None]) -> None:
        self._clock = clock
        self._output = output
        self._since: dict[str, float] = {}
        self._printed: dict[str, str] = {}

    def report(self, refusals: Mapping[str, str]) -> None:
        """Record each service's current refusal ("" if it works), and print those that are due."""
        now = self._clock.monotonic()
        for service, reason in refusals.items():
            if not reason:
                self._since.pop(service, None)
                self._printed.pop(service, None)
            elif now - self._since.setdefault(service, now) >= PRINT_DELAY \
                    and reason != self._printed.get(service):
                self._printed[service], self._since[service] = reason, now
                self._output(f"{service}: {reason}")

    def report_senders(self, senders: Sequence[DrillSender]) -> None:
        """Record and print the refusals of these senders."""
        self.report({sender.path.endpoint(): sender.refusal for sender in senders})
