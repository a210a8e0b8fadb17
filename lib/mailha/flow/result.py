# SPDX-License-Identifier: GPL-2.0-or-later
"""The result of a probe, and its record in /run."""

from __future__ import annotations

from dataclasses import dataclass, field

from mailha.node import documents
from mailha.node.machine import Machine
from mailha.products.postfix import dependencies
from mailha.site.watch_settings import RUN_DIRECTORY

FILE = f"{RUN_DIRECTORY}/probe.json"

VALID = 180.0
"""Seconds after which a result is out of date, because two probes are missing."""

CRITICAL, WARNING, UNKNOWN, OK = STATES = ("critical", "warning", "unknown", "ok")
"""The worst first. CRITICAL: mail is refused or stuck. UNKNOWN: it could not be probed."""

SMTP, QUEUE, LOGIN, MESSAGE = "smtp", "queue", "login", "message"
FILTER, POLICY, DELIVERY, TABLE = dependencies.KINDS
KINDS = (SMTP, FILTER, POLICY, DELIVERY, TABLE, QUEUE, LOGIN, MESSAGE)

CONFIRMED = 2
"""Consecutive failures after which a test is reported. One failure may be a service restart."""


@dataclass
class Outcome:
    """The result of one test of a probe.

    kind: one of KINDS.
    target: the address, socket or table.
    text: the result in words, with the server's reply.
    remedy: what to do if the test has failed.
    failures: the number of consecutive failures.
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

    @property
    def headline(self) -> str:
        """The text, preceded by the effect on the mail if the failure is critical."""
        if self.state != CRITICAL:
            return self.text
        effect = {SMTP: "mail is refused", POLICY: "mail is refused", QUEUE: "mail is stuck",
                  DELIVERY: "mail is stuck", LOGIN: "users cannot read mail"}
        return f"{effect.get(self.kind, 'mail does not flow')}: {self.text}"


@dataclass
class ProbeResult:
    """The result of a probe of the whole path.

    time: when it ended. queue_age: the seconds that the oldest local mail has waited, None if the
    queue was not read. refused: when the server refused a login or a recipient, by digest; the next
    probes do not repeat these attempts.
    """

    time: float
    tests: list[Outcome] = field(default_factory=list)
    queue_age: float | None = None
    refused: dict[str, float] = field(default_factory=dict)

    def count_failures(self, last: ProbeResult) -> None:
        """Continue the failure counts of the previous probe."""
        counts = {(test.kind, test.target): test.failures for test in last.tests
                  if abs(self.time - last.time) <= VALID}
        for test in self.tests:
            test.failures = counts.get((test.kind, test.target), 0) + 1 if test.has_failed else 0

    @property
    def failed(self) -> list[Outcome]:
        """The tests whose failure is confirmed, the worst first."""
        return sorted((test for test in self.tests if test.is_confirmed),
                      key=lambda test: STATES.index(test.state))

    def verdict(self) -> tuple[str, str]:
        """Return the state of the whole path, and a text that names what was not probed."""
        if self.failed:
            return self.failed[0].state, self.failed[0].headline
        for test in self.tests:
            if test.has_failed:
                return UNKNOWN, f"one probe has failed: {test.text}; the next one decides, in a " \
                    "minute or with 'mailha status --probe'"
        passed = {test.kind for test in self.tests if test.state == OK}
        if MESSAGE in passed:
            return OK, "a test message is accepted and delivered, and its user logs in"
        if SMTP not in passed:
            return UNKNOWN, next((test.text for test in self.tests if test.kind == SMTP), "")
        missing = ["logins"] * (LOGIN not in passed) + ["the queue"] * (QUEUE not in passed)
        return OK, f"mail is accepted; not probed: {', '.join(['filtering', *missing])}"


def read(machine: Machine) -> ProbeResult | None:
    """Return the last result on this node, None if there is none."""
    return documents.read(machine, FILE, ProbeResult)


def duration(seconds: float) -> str:
    """Format a duration: "40 s", "12 min", "3 h", "2 days"."""
    for unit, length, below in (("s", 1, 120), ("min", 60, 7200), ("h", 3600, 172800)):
        if seconds < below:
            return f"{max(0, seconds) // length:.0f} {unit}"
    return f"{seconds // 86400:.0f} days"
