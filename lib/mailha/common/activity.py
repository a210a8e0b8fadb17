# SPDX-License-Identifier: GPL-2.0-or-later
"""The activity line: what a command is doing, while it has nothing else to print.

The line appears on stderr after half a second of silence, and is erased before the next output. So
it leaves nothing on the screen. It exists only at a terminal, where mailha.cli.main starts it for
every command. Elsewhere, the functions of this module print nothing.

Whatever writes to the terminal or reads from it, other than through Terminal, must use hidden().
"""

from __future__ import annotations

import contextlib
import os
import stat
import threading
import time
from typing import Callable, Iterator

from mailha.common import errors

DELAY = 0.5
"""Seconds of silence before the line appears."""

_INTERVAL = 0.1
"""Seconds between two checks for a new text."""

_STDOUT, _STDERR = 1, 2

_ERASE = "\r\x1b[K"


class _Line:
    """The state of the line. A process has one terminal, so it has one line.

    tasks: the texts of the open doing() blocks, the innermost last.
    drawn: the text that is on the screen.
    hiders: the number of open hidden() blocks.
    """

    def __init__(self) -> None:
        self.is_shown = False
        self.tasks: list[str] = []
        self.note = ""
        self.listener: Callable[[str], None] | None = None
        self.silent_since = 0.0
        self.drawn = ""
        self.hiders = 0
        self.lock = threading.RLock()

    def refresh(self) -> None:
        """Draw the current text, if it is due."""
        with self.lock:
            seconds = time.monotonic() - self.silent_since
            if self.is_shown and not self.hiders and seconds >= DELAY:
                self.draw(self.note or f"{''.join(self.tasks[-1:])} ({seconds:.0f} s)")

    def draw(self, text: str) -> None:
        """Replace the line. A background job, or one whose terminal is closed, draws nothing."""
        if text == self.drawn:
            return
        self.drawn = ""
        with contextlib.suppress(OSError):
            if os.tcgetpgrp(_STDERR) == os.getpgrp():
                # A line that wraps could not be erased.
                width = (os.get_terminal_size(_STDERR).columns or 80) - 1
                visible = errors.printable(text)[:width]
                os.write(_STDERR, (_ERASE + visible).encode("utf-8", "replace"))
                self.drawn = text


_line = _Line()


def is_at_terminal() -> bool:
    """Return True if the line cannot disturb a program that reads our output, such as a pager."""
    if not os.isatty(_STDERR) or os.environ.get("TERM") == "dumb":
        return False
    mode = os.fstat(_STDOUT).st_mode
    return not stat.S_ISFIFO(mode) and not stat.S_ISSOCK(mode)


@contextlib.contextmanager
def shown(purpose: str) -> Iterator[None]:
    """Show the line until the block ends. purpose: its text while there is no better one."""
    has_ended = threading.Event()

    def keep_refreshing() -> None:
        while not has_ended.wait(_INTERVAL):
            _line.refresh()

    _line.silent_since = time.monotonic()
    _line.is_shown = True
    try:
        with doing(purpose):
            threading.Thread(target=keep_refreshing, daemon=True).start()
            yield
    finally:
        with hidden():
            _line.is_shown = False
        has_ended.set()


def is_shown() -> bool:
    """Return True if the administrator sees the line."""
    return _line.is_shown


@contextlib.contextmanager
def hidden() -> Iterator[None]:
    """Erase the line, and leave the terminal to the block."""
    with _line.lock:
        _line.hiders += 1
        _line.draw("")
    try:
        yield
    finally:
        with _line.lock:
            _line.hiders -= 1
            _line.silent_since = time.monotonic()


@contextlib.contextmanager
def doing(text: str) -> Iterator[None]:
    """Say what the block does. The line adds the seconds since the last output."""
    _line.tasks.append(text)
    try:
        yield
    finally:
        _line.tasks.pop()
        note("")


def note(text: str) -> None:
    """Say how far the work is, or what it waits for, until the end of the doing() block.

    text: is shown in place of that block's text; "" withdraws it.
    """
    if text != _line.note:
        _line.note = text
        if _line.listener:
            _line.listener(text)


@contextlib.contextmanager
def passed_to(listener: Callable[[str], None]) -> Iterator[None]:
    """Give each note to a function, for a unit whose terminal belongs to another process."""
    _line.listener = listener
    try:
        yield
    finally:
        _line.listener = None
