# SPDX-License-Identifier: GPL-2.0-or-later
"""The timer that probes the mail and sends alerts."""

from __future__ import annotations

import os

from mailha.site.model import Pair
from mailha.site.node import SiteNode
from mailha.site.watching import LINK, TIMER
from mailha.steps.step import Step

SERVICE = TIMER.replace(".timer", ".service")

FIRST_RUN = 90.0
"""Seconds for which setup waits for the first probe."""


class StartTimer(Step):
    """Enable and start the timer. wait: run the first probe at once, and wait for it."""

    title = "start the timer that probes the mail each minute"

    def __init__(self, node: SiteNode, *, wait: bool = False) -> None:
        super().__init__(node)
        self._wait = wait

    def done(self) -> bool:
        """Return whether the timer is enabled and active."""
        return self.node.test(f"[ -e {LINK} ]; systemctl is-active --quiet {TIMER}")

    def apply(self) -> None:
        """Start the timer. A failed probe is no failure of the step: `mailha status` reports it."""
        self.node.run(f"systemctl enable --quiet --now {TIMER}; sync {os.path.dirname(LINK)}")
        if self._wait:
            self.node.ask(f"timeout {FIRST_RUN:.0f} systemctl start {SERVICE}",
                          timeout=FIRST_RUN + 30)


def timers(pair: Pair) -> list[Step]:
    """Return the steps that start the timer on both nodes."""
    return [StartTimer(pair.standby), StartTimer(pair.active, wait=True)]
