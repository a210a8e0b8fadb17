# SPDX-License-Identifier: GPL-2.0-or-later
"""The tests that depend on their earlier results: when they are due, and what a refusal means."""

from __future__ import annotations

import hashlib
from dataclasses import replace
from typing import Callable, NamedTuple

from mailha.flow.result import (CRITICAL, FAILURES_TO_CONFIRM, FILE, OK, UNKNOWN, WARNING,
                                LastAttempt, Outcome, ProbeResult)

HOUR = 3600.0

BAN_WINDOW = 15 * 60.0
"""A pause, in seconds, after which fail2ban has forgotten a refusal. Its default is 10 minutes."""


class Pauses(NamedTuple):
    """How long a test is not repeated after each state, in seconds.

    unknown_by_hand: the only pause that `mailha status --probe` keeps.
    """

    ok: float = 0.0
    unknown: float = 0.0
    warning: float = 0.0
    critical: float = 0.0
    unknown_by_hand: float = 0.0


class Attempts:
    """Runs tests when they are due, and records them in the running probe."""

    def __init__(self, result: ProbeResult, by_hand: bool) -> None:
        self._result = result
        self._by_hand = by_hand

    def run(self, name: str, test: Callable[[], Outcome], pauses: Pauses = Pauses()) -> Outcome:
        """Return the outcome of a test, or its last outcome if it is not due.

        The test returns WARNING for a refusal that the site may intend. That becomes UNKNOWN,
        unless the test has passed before.
        """
        last = self._result.attempts.get(digest(name))
        if last and not self._is_due(last, pauses):
            return replace(last.outcome)
        outcome = test()
        has_passed = outcome.state == OK or last is not None and last.has_passed
        if outcome.state == WARNING and has_passed:
            outcome.remedy += f"; if the change is intended: rm {FILE}"
        elif outcome.state == WARNING:
            outcome.state, outcome.remedy = UNKNOWN, ""
        if outcome.has_failed:
            outcome.failures = last.outcome.failures + 1 if last else 1
        self._result.attempts[digest(name)] = LastAttempt(self._result.time, replace(outcome),
                                                          has_passed)
        return outcome

    def _is_due(self, last: LastAttempt, pauses: Pauses) -> bool:
        age, outcome = abs(self._result.time - last.time), last.outcome
        if outcome.state == UNKNOWN:
            return age >= (pauses.unknown_by_hand if self._by_hand else pauses.unknown)
        if self._by_hand or last.time < self._result.since \
                or 0 < outcome.failures < FAILURES_TO_CONFIRM:
            return True
        return age >= {OK: pauses.ok, WARNING: pauses.warning,
                       CRITICAL: pauses.critical}[outcome.state]


def digest(text: str) -> str:
    """Return the key under which an attempt is stored. The text may contain a password."""
    return hashlib.sha256(text.encode("utf-8", "surrogateescape")).hexdigest()[:16]
