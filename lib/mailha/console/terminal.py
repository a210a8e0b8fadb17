# SPDX-License-Identifier: GPL-2.0-or-later
"""The output of the tool: results go to stdout, warnings and errors to stderr.

A closed terminal must not interrupt a change to the machine, so a failed write does not raise an
exception. The failure is recorded, and reported at the end.
"""

from __future__ import annotations

import errno
import os
import re
import sys
import textwrap
from typing import Sequence, TextIO

from mailha.common import activity, errors
from mailha.console import journal

WIDTH = 79
"""The width of wrapped text. It is not 80, because some terminals wrap at the last column."""


def wrap(text: str, *, first: str = "", indent: str = "", width: int = WIDTH) -> list[str]:
    """Wrap text at spaces.

    first: the prefix for the first line.
    indent: the prefix for all other lines.
    """
    return textwrap.wrap(text, width, initial_indent=first, subsequent_indent=indent,
                         break_long_words=False, break_on_hyphens=False)


def escape(text: str) -> str:
    """Escape all control characters but newline and tab. Users and strangers choose many names."""
    return re.sub(r"[^\n\t]+", lambda match: errors.printable(match[0]), text)


class Terminal:
    """Prints formatted text to stdout, and warnings and errors to stderr.

    stdout, stderr: the streams, or None if the process does not have them.
    program: the prefix for the lines on stderr.
    failure: the error text of the first failed write to stdout, or "".
    is_logged: True if the journal gets a copy of the output.
    has_dialogue: True if the command reads answers or passwords. Its paragraphs and warnings may
        repeat them, so the journal gets only the output of line(), and errors without quotations.
    """

    def __init__(self, stdout: TextIO | None, stderr: TextIO | None) -> None:
        self._stdout = stdout
        self._stderr = stderr
        self.failure = ""
        self.program = "mailha"
        self.is_logged = False
        self.has_dialogue = False

    def say(self, text: str = "", *, indent: int = 0) -> None:
        """Print a wrapped paragraph, or an empty line.

        indent: the left margin, in columns.
        """
        margin = " " * indent
        self._print(wrap(text, first=margin, indent=margin) or [""])
        self._log_prose(text)

    def items(self, items: Sequence[tuple[str, str]]) -> None:
        """Print a list. Each item has a label, followed by its wrapped and indented text."""
        width = max((len(label) for label, _ in items), default=0) + 2
        for label, text in items:
            self._print(wrap(text, first=label.ljust(width), indent=" " * width))
            self._log_prose(f"{label} {text}")

    def line(self, text: str) -> None:
        """Print text without wrapping it, such as a command to copy, a table row or a help text."""
        self._print([text])
        if self.is_logged:
            journal.log(text)

    def raw_line(self, text: str) -> None:
        """Like line(), but escape nothing: for painted text, and for data that a program reads."""
        self._print([text], is_escaped=True)
        if self.is_logged:
            journal.log(text)

    def relay(self, text: str) -> None:
        """Like line(), but without the journal: for the output of a unit, or a wrong answer."""
        self._print([text])

    def table(self, rows: Sequence[Sequence[str]], notes: Sequence[str] = ()) -> None:
        """Print a table. The first row is the heading.

        notes: one note per row, printed indented below it; "" for none.
        """
        widths = [max(len(cell) for cell in column) for column in zip(*rows)]
        for number, row in enumerate(rows):
            self.line("  ".join(cell.ljust(width) for cell, width in zip(row, widths)).rstrip())
            if number < len(notes) and notes[number]:
                self.say(notes[number], indent=4)

    def paint(self, colour: str, text: str) -> str:
        """Return the text in a colour, such as "1;31", if stdout is a terminal with colours."""
        has_colours = self._stdout is not None and self._stdout.isatty() \
            and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"
        return f"\x1b[{colour}m{text}\x1b[0m" if has_colours else text

    def without_stdout(self) -> Terminal:
        """Return a terminal that prints only warnings and errors."""
        quiet = Terminal(None, self._stderr)
        quiet.is_logged, quiet.has_dialogue = self.is_logged, self.has_dialogue
        return quiet

    def warn(self, text: str) -> None:
        """Print a warning as one line."""
        _write(self._stderr, f"{self.program}: warning: {errors.one_line(text)}\n")
        self._log_prose(f"warning: {text}", "WARNING")

    def error(self, text: str) -> None:
        """Print an error as one line."""
        _write(self._stderr, f"{self.program}: {errors.one_line(text)}\n")
        if self.is_logged:
            journal.log(journal.without_input(text) if self.has_dialogue else text, "ERROR")

    def debug(self, text: str) -> None:
        """Print text to stderr without wrapping it."""
        _write(self._stderr, f"{escape(text)}\n")

    def _log_prose(self, text: str, level: str = "INFO") -> None:
        if self.is_logged and not self.has_dialogue:
            journal.log(text, level)

    def _print(self, lines: Sequence[str], *, is_escaped: bool = False) -> None:
        """Print lines to stdout, and remember the first failure."""
        text = "".join(f"{line}\n" for line in lines)
        failure = _write(self._stdout, text if is_escaped else escape(text))
        self.failure = self.failure or failure


def standard() -> Terminal:
    """Return the terminal of this process."""
    return Terminal(sys.stdout, sys.stderr)


def open_standard_files() -> None:
    """Make sure that the file descriptors 0, 1 and 2 are open.

    Otherwise the next file to be opened, such as a systemd drop-in, would get one of these numbers,
    and the output would be written into it.
    """
    while True:
        descriptor = os.open(os.devnull, os.O_RDWR)
        if descriptor > 2:
            os.close(descriptor)
            return


class NegativeAnswer(errors.Failed):
    """The answer is "no". Raised by subcommands that answer a question, which then exit with 1.

    A script that asks whether the storage is suitable must be able to distinguish "no" from an
    error, such as an unreadable file. After any other error, these subcommands therefore exit with
    the code in the TROUBLE constant of their module.
    """


def _write(stream: TextIO | None, text: str) -> str:
    """Write and flush. Return the error text, or "". A closed pipe is not an error."""
    if stream is None:
        return ""
    try:
        with activity.hidden():
            try:
                stream.write(text)
            except UnicodeEncodeError:
                stream.write(text.encode("ascii", "backslashreplace").decode("ascii"))
            stream.flush()
    except OSError as error:
        # Discard the unwritten output, or every later flush would try to write it again.
        _discard(stream)
        if error.errno not in (errno.EPIPE, errno.EBADF):
            return error.strerror or "unknown error"
    except ValueError:
        pass            # closed
    return ""


def _discard(stream: TextIO) -> None:
    """Redirect a stream to /dev/null."""
    try:
        null = os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC)
        os.dup2(null, stream.fileno())
        os.close(null)
    except (OSError, ValueError):
        pass            # not a file: nothing to discard
