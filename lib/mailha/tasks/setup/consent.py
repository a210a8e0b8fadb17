# SPDX-License-Identifier: GPL-2.0-or-later
"""One confirmation for the whole plan of a new pair. It outlasts the restart of this machine."""

from __future__ import annotations

import contextlib
import hashlib
from typing import Iterator

from mailha.common import errors
from mailha.console.questions import NO, YES, Questions
from mailha.node.machine import Machine

AGREED = "agreed"
"""The remembered answer "TIME DIGEST ANSWER". A run that dies or is postponed leaves it."""

STEP = "step"
"""The answer with which setup asks before each part of the plan."""

LIFETIME = 2 * 3600
"""Seconds for which a yes outlasts the restart. A later outage may no longer be convenient."""

POSTPONED = "postponed"
"""A remembered answer that exists after a run has ended with Postponed."""


class Postponed(errors.Failed):
    """The administrator must do a part of the plan. The next run continues without questions."""


class Consent:
    """What the administrator has agreed to."""

    def __init__(self, machine: Machine, questions: Questions) -> None:
        self._clock = machine.clock
        self._questions = questions
        self._digest = ""
        self._answer = STEP

    @contextlib.contextmanager
    def resumed(self) -> Iterator[None]:
        """Continue the dialogue of a run that has died.

        After an error or Ctrl-C, the next run asks again, so that an answer can be corrected.
        """
        self._questions.is_resumed = bool(self._questions.known(AGREED))
        outdated = [AGREED, POSTPONED]
        try:
            yield
        except Postponed:
            outdated = []
            self._questions.remember(POSTPONED, YES[0])
            raise
        finally:
            self._questions.is_resumed = False
            self._questions.forget(*outdated)

    @property
    def was_postponed(self) -> bool:
        """True if an earlier run has stopped within the confirmed plan."""
        return bool(self._questions.known(POSTPONED))

    def is_given(self, subject: str) -> bool:
        """Return True if the run before the restart has got an answer for the same plan.

        subject: what the plan restarts, formats and moves.
        """
        self._digest = hashlib.sha256(subject.encode()).hexdigest()
        words = self._questions.known(AGREED).split()
        if self._questions.is_unattended or len(words) != 3 or words[1] != self._digest \
                or abs(self._clock.wall() - int(words[0])) > LIFETIME:
            return False
        self._answer = words[2]
        return True

    def ask(self, text: str) -> None:
        """Ask for the plan that is_given() has denied. Raises errors.Failed if it is declined."""
        if self._questions.is_unattended:
            return      # the file has an answer for each part
        self._answer = self._questions.ask_once(
            f"{text}; or '{STEP}' to confirm each part [y/n]", "",
            lambda answer: "" if answer.lower() in (*YES, *NO, STEP)
            else f"answer y, n or {STEP}").lower()
        if self._answer in NO:
            raise errors.Failed("the plan was declined, and the mail was not moved",
                                remedy="run 'mailha setup' again to change your answers")

    def covers(self, name: str, text: str) -> bool:
        """Return True if a part of the plan may begin now. The arguments are those of agree()."""
        if self._answer not in YES and not self._questions.agree(name, text):
            return False
        if not self._questions.is_unattended:
            self._questions.remember(
                AGREED, f"{self._clock.wall():.0f} {self._digest} {self._answer}")
        return True
