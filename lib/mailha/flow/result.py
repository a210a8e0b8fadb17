# SPDX-License-Identifier: GPL-2.0-or-later
"""The result of a mail flow probe, and the file in /run that holds the last result."""

from __future__ import annotations

from dataclasses import dataclass, field

from mailha.node import documents
from mailha.node.machine import Machine
from mailha.products.postfix import dependencies
from mailha.site.watch_settings import RUN_DIRECTORY

FILE = f"{RUN_DIRECTORY}/probe.json"

MAX_AGE = 180.0
"""The age, in seconds, at which a result is out of date, because two probes have been missed."""

CRITICAL, WARNING, UNKNOWN, OK = STATES = ("critical", "warning", "unknown", "ok")
"""The states, most severe first.

CRITICAL: mail is refused or stuck.
UNKNOWN: mail flow could not be probed.
"""

SMTP, QUEUE, LOGIN, MESSAGE = "smtp", "queue", "login", "message"
FILTER, POLICY, DELIVERY, TABLE = dependencies.KINDS
KINDS = (SMTP, FILTER, POLICY, DELIVERY, TABLE, QUEUE, LOGIN, MESSAGE)

FAILURES_TO_CONFIRM = 2
"""The number of consecutive failures before a test is reported. A single failure may be caused by a
service restart.
"""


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
        """True if the test has failed, even if only once."""
        return self.state in (CRITICAL, WARNING)

    @property
    def is_confirmed(self) -> bool:
        """True if the test has failed often enough to be reported."""
        return self.failures >= FAILURES_TO_CONFIRM

    @property
    def headline(self) -> str:
        """The text, preceded by the effect on mail flow if the failure is critical."""
        if self.state != CRITICAL:
            return self.text
        effect = {SMTP: "mail is refused", POLICY: "mail is refused", QUEUE: "mail is stuck",
                  DELIVERY: "mail is stuck", LOGIN: "users cannot read mail"}
        return f"{effect.get(self.kind, 'mail is not flowing')}: {self.text}"


@dataclass
class ProbeResult:
    """The result of a probe of the whole mail path.

    time: when the probe ended.
    queue_age: how long the oldest local mail has been waiting, in seconds; None if the queue was
        not read.
    refused: the time at which the server refused each login or recipient, by digest. The probes
        of the next hour do not repeat these attempts, so that fail2ban does not ban this node.
    """

    time: float
    tests: list[Outcome] = field(default_factory=list)
    queue_age: float | None = None
    refused: dict[str, float] = field(default_factory=dict)

    def count_failures(self, last: ProbeResult) -> None:
        """Carry the failure counts over from the previous probe."""
        counts = {(test.kind, test.target): test.failures for test in last.tests
                  if abs(self.time - last.time) <= MAX_AGE}
        for test in self.tests:
            test.failures = counts.get((test.kind, test.target), 0) + 1 if test.has_failed else 0

    @property
    def failed(self) -> list[Outcome]:
        """The tests whose failure is confirmed, most severe first."""
        return sorted((test for test in self.tests if test.is_confirmed),
                      key=lambda test: STATES.index(test.state))

    def verdict(self) -> tuple[str, str]:
        """Return the overall state, and a description that also mentions what was not probed."""
        if self.failed:
            return self.failed[0].state, self.failed[0].headline
        for test in self.tests:
            if test.has_failed:
                return UNKNOWN, f"one probe has failed: {test.text}; it is repeated in a " \
                    "minute, or now with 'mailha status --probe'"
        passed = {test.kind for test in self.tests if test.state == OK}
        if MESSAGE in passed:
            return OK, "a test message is accepted and delivered, and its recipient can log in"
        if SMTP not in passed:
            return UNKNOWN, next((test.text for test in self.tests if test.kind == SMTP), "")
        missing = ["logins"] * (LOGIN not in passed) + ["the queue"] * (QUEUE not in passed)
        return OK, f"mail is accepted; not probed: {', '.join(['filtering', *missing])}"


def read(machine: Machine) -> ProbeResult | None:
    """Return the last result on this node, None if there is none."""
    return documents.read(machine, FILE, ProbeResult)


def duration(seconds: float) -> str:
    """Format a duration: "40 s", "12 min", "3 h", "2 days"."""
    for unit, length, limit in (("s", 1, 120), ("min", 60, 7200), ("h", 3600, 172800)):
        if seconds < limit:
            return f"{max(0, seconds) // length:.0f} {unit}"
    return f"{seconds // 86400:.0f} days"
