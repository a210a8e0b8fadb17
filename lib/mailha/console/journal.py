# SPDX-License-Identifier: GPL-2.0-or-later
"""Copy the output of the tasks, and each traceback, to the journal: `journalctl -t mailha-task`."""

from __future__ import annotations

import re
import traceback

from mailha.agent.output import send_to_syslog
from mailha.common import errors

TAG = "mailha-task"

TIMEOUT = 0.2
"""Seconds to wait for journald, whose queue may be shorter than a plan or a traceback."""

_COLOUR = re.compile(r"\x1b\[[\d;]*m")

_INPUT = re.compile(r"""(?<!\w)['"](?!mailha ).*['"]|\w+://\S+""", re.DOTALL)
"""An error repeats its input in quotes. The URL of a webhook is a secret by itself."""


def log(text: str, level: str = "INFO") -> None:
    """Log each line of a text. Never raises."""
    for line in _COLOUR.sub("", text).splitlines():
        if line.strip():
            send_to_syslog(TAG, level, errors.printable(line), timeout=TIMEOUT)


def without_input(message: str) -> str:
    """Return an error message without the answers that it may repeat."""
    return _INPUT.sub("[omitted]", message)


def format_traceback(error: BaseException) -> str:
    """Return the frames and the type of an exception. Its text may contain a password."""
    frames = "".join(traceback.format_tb(error.__traceback__))
    return f"Traceback (most recent call last):\n{frames}{type(error).__name__}"
