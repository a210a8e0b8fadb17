# SPDX-License-Identifier: GPL-2.0-or-later
"""What the tool says, and to whom: findings to stdout, warnings and errors to stderr.

A terminal that has gone away must not cut in two what is being done to the machine. So nothing here
raises when it cannot be written; that it could not is remembered for the end.
"""

from __future__ import annotations

import errno
import os
import sys
import textwrap
import time
from typing import Sequence, TextIO

from mailha.common import errors

WIDTH = 79
"""Columns that prose is wrapped to; one less than a terminal has, as some wrap at the last one."""

PATIENT = 1.0
"""Seconds after which a terminal shows how far a command is."""


class Progress:
    """Shows on a terminal how far it is, once that takes long enough to be of interest."""

    def __init__(self) -> None:
        self._since = time.monotonic()

    def __call__(self, text: str) -> None:
        seconds = time.monotonic() - self._since
        if sys.stderr is None or not sys.stderr.isatty() or seconds < PATIENT:
            return
        # \r and ESC[K: the line is written over, and gone at the end.
        sys.stderr.write(f"\r\x1b[K{text} ({seconds:.0f} s)" if text else "\r\x1b[K")
        sys.stderr.flush()


class Terminal:
    """Where the words go.

    stdout, stderr: None where the process has none. program: who speaks on stderr.
    """

    def __init__(self, stdout: TextIO | None, stderr: TextIO | None) -> None:
        self._stdout = stdout
        self._stderr = stderr
        self.failure = ""
        self.program = "mailha"

    def say(self, text: str = "", *, indent: int = 0) -> None:
        """Print a paragraph, wrapped, or an empty line. indent: columns to the left of it."""
        margin = " " * indent
        lines = textwrap.wrap(text, WIDTH, initial_indent=margin, subsequent_indent=margin,
                              break_long_words=False, break_on_hyphens=False)
        self._print(lines or [""])

    def items(self, items: Sequence[tuple[str, str]]) -> None:
        """Print a list: behind the mark of each item its text, wrapped and indented."""
        width = max((len(mark) for mark, _ in items), default=0) + 2
        for mark, text in items:
            self._print(textwrap.wrap(text, WIDTH, initial_indent=mark.ljust(width),
                                      subsequent_indent=" " * width, break_long_words=False,
                                      break_on_hyphens=False))

    def line(self, text: str) -> None:
        """Print what is laid out already: a command to be copied, a row of a table, a help text."""
        self._print([text])

    def table(self, rows: Sequence[Sequence[str]], notes: Sequence[str] = ()) -> None:
        """Print rows in columns, the first being the heading.

        notes: what is printed below each row, indented; "" for nothing.
        """
        widths = [max(len(cell) for cell in column) for column in zip(*rows)]
        for number, row in enumerate(rows):
            self.line("  ".join(cell.ljust(width) for cell, width in zip(row, widths)).rstrip())
            if number < len(notes) and notes[number]:
                self.say(notes[number], indent=4)

    def paint(self, colour: str, text: str) -> str:
        """Return a text in a colour, such as "1;31", if stdout is a terminal that wants colours."""
        is_wanted = self._stdout is not None and self._stdout.isatty() \
            and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"
        return f"\x1b[{colour}m{text}\x1b[0m" if is_wanted else text

    def warn(self, text: str) -> None:
        """Print one line for what somebody should look at."""
        _write(self._stderr, f"{self.program}: warning: {errors.plain(text)}\n")

    def error(self, text: str) -> None:
        """Print the one line of a failure."""
        _write(self._stderr, f"{self.program}: {errors.plain(text)}\n")

    def _print(self, lines: Sequence[str]) -> None:
        """Print lines to stdout, and remember the first failure."""
        failure = _write(self._stdout, "".join(f"{line}\n" for line in lines))
        self.failure = self.failure or failure


def standard() -> Terminal:
    """Return the terminal of this process."""
    return Terminal(sys.stdout, sys.stderr)


def open_standard_files() -> None:
    """Make sure that 0, 1 and 2 are open.

    Where one is not, the next file to be opened would get its number, and what is said would go
    there: into a guard, for example.
    """
    while True:
        descriptor = os.open(os.devnull, os.O_RDWR)
        if descriptor > 2:
            os.close(descriptor)
            return


class Negative(errors.Failed):
    """The answer "no" of a subcommand that answers a question, as opposed to no answer at all.

    A script that asks whether the storage is fit must not take a file that cannot be read for an
    answer. So such a subcommand has an exit code of its own for all that keeps it from answering:
    TROUBLE.
    """


def _write(stream: TextIO | None, text: str) -> str:
    """Write and flush; return what went wrong. A reader who has gone is nothing wrong."""
    if stream is None:
        return ""
    try:
        try:
            stream.write(text)
        except UnicodeEncodeError:
            stream.write(text.encode("ascii", "backslashreplace").decode("ascii"))
        stream.flush()
    except OSError as error:
        # What is left in its buffer would be tried again at every flush.
        _discard(stream)
        if error.errno not in (errno.EPIPE, errno.EBADF):
            return error.strerror or "unknown error"
    except ValueError:
        pass            # closed
    return ""


def _discard(stream: TextIO) -> None:
    """Let what is written from now on go nowhere."""
    try:
        null = os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC)
        os.dup2(null, stream.fileno())
        os.close(null)
    except (OSError, ValueError):
        pass            # not a file: nothing to discard
