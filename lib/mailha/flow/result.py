# SPDX-License-Identifier: GPL-2.0-or-later
"""The result of a probe, and its record in /run."""

from __future__ import annotations

from dataclasses import dataclass, field

FILE = "/run/mailha/watch/probe.json"

CRITICAL, WARNING, UNKNOWN, OK = STATES = ("critical", "warning", "unknown", "ok")
"""The worst first. CRITICAL: mail is refused or stuck. UNKNOWN: it could not be probed."""

SMTP, FILTER, POLICY, DELIVERY, TABLE, QUEUE, LOGIN, MESSAGE = KINDS = (
    "smtp", "filter", "policy", "delivery", "table", "queue", "login", "message")

CONFIRMED = 2
"""Failures in a row after which a test counts as failed. One may be a restart of a service."""


@dataclass
class Outcome:
    """One test of a probe.

    kind: one of KINDS. target: the address, socket or table. text: what was found, with the
    server's reply. remedy: what to do if the test has failed. failures: how many in a row.
    """

    kind: str
    target: str
    state: str
    text: str
    remedy: str = ""
    failures: int = 0

    @property
    def has_failed(self) -> bool:
        """True for a failure, also for the first one."""
        return self.state in (CRITICAL, WARNING)

    @property
    def is_confirmed(self) -> bool:
        """True if the test has failed often enough to be reported."""
        return self.failures >= CONFIRMED


@dataclass
class ProbeResult:
    """A probe of the whole path.

    time: when it ended. queue_age: the seconds that the oldest local mail has waited, None if the
    queue was not read. refused: when the server has refused a login or a recipient, by a digest of
    it; the next probes do not repeat those.
    """

    time: float
    tests: list[Outcome] = field(default_factory=list)
    queue_age: float | None = None
    refused: dict[str, float] = field(default_factory=dict)
