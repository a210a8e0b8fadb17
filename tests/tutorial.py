# SPDX-License-Identifier: GPL-2.0-or-later
"""The commands, questions and answers in docs/tutorial.md, for the tests that follow it."""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

PAGE = Path(__file__).resolve().parents[1] / "docs/tutorial.md"

JOIN = "mailha setup --join"

QUESTION = re.compile(r"^\? ((?:.*\n  )*?.*?):(?: (\S.*)| )?$", re.MULTILINE)
"""A prompt, which may be wrapped, and what was typed after it."""


class Session(NamedTuple):
    """One command, and what the terminal shows until the command ends."""

    node: str
    command: str
    screen: str

    def dialogue(self) -> list[tuple[str, str]]:
        """Return each question with its answer. Enter alone and a password are ""."""
        return [(" ".join(text.split()), answer) for text, answer in QUESTION.findall(self.screen)]

    def questions(self) -> list[str]:
        """Return the questions, with their defaults."""
        return [question for question, _ in self.dialogue()]

    def answers(self, password: str) -> list[str]:
        """Return what the reader types, including the passwords, which no screen shows."""
        return [password if "password" in text else answer for text, answer in self.dialogue()]


def sessions() -> list[Session]:
    """Return the page's sessions, except the join command, which setup itself prints.

    A block that does not begin with the shell's prompt continues the session before it.
    """
    found: list[Session] = []
    for block in re.findall(r"^```text\n(.*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL):
        prompt = re.match(r"(\w+)# (.*)\n", block)
        if not prompt:
            found[-1] = found[-1]._replace(screen=found[-1].screen + block)
        elif not prompt[2].startswith(JOIN):
            found.append(Session(prompt[1], prompt[2], block[prompt.end() :]))
    return found
