# SPDX-License-Identifier: GPL-2.0-or-later
"""Copy the output of the tasks, and each traceback, to the journal: `journalctl -t mailha-task`."""

from __future__ import annotations

import contextlib
import re
import traceback

from mailha.common import errors
from mailha.node.commands import Children

TAG = "mailha-task"

TIMEOUT = 2.0
"""Seconds to wait for journald. If it hangs, the lines are lost and the task continues."""

_COLOUR = re.compile(r"\x1b\[[\d;]*m")

_INPUT = re.compile(r"""(?<!\w)['"](?!mailha ).*['"]|\w+://\S+""", re.DOTALL)
"""An error repeats its input in quotes. The URL of a webhook is a secret by itself."""


def log(text: str, level: str = "INFO") -> None:
    """Log each line of a text. Never raises."""
    lines = _COLOUR.sub("", text).splitlines()
    if lines := [errors.printable(line) for line in lines if line.strip()]:
        _send(lines, level)


def _send(lines: list[str], level: str) -> None:
    """Let logger(1) send the lines, because journald stores the sender's command line.

    Ours may have a password among the arguments of a backup program or a script.
    """
    command = ["logger", f"--tag={TAG}", f"--priority=daemon.{level.lower()}", "--size=16KiB"]
    text = "".join(f"{line}\n" for line in lines).encode("utf-8", "backslashreplace")
    with contextlib.suppress(errors.MailhaError):
        Children().run(command, stdin=text, timeout=TIMEOUT)


def without_input(message: str) -> str:
    """Return an error message without the answers that it may repeat."""
    return _INPUT.sub("[omitted]", message)


def format_traceback(error: BaseException) -> str:
    """Return the frames and the type of an exception. Its text may contain a password."""
    frames = "".join(traceback.format_tb(error.__traceback__))
    return f"Traceback (most recent call last):\n{frames}{type(error).__name__}"
