# SPDX-License-Identifier: GPL-2.0-or-later
"""The standard output of a script, which may be a log or the archive itself.

Only its bytes show which. So they pass through this process: an archive is checked before its first
byte is passed on, and mailha's own lines, which would damage it, wait until the output is known.
"""

from __future__ import annotations

import contextlib
import os
import select
import stat
import threading
from typing import Callable, Iterator

from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.tasks.backup import exposure

STDOUT, STDERR = 1, 2

_BLOCK_SIZE = 1 << 16
_POLL_INTERVAL = 0.1


def can_be_saved() -> bool:
    """Return False if the standard output is a terminal or /dev/null."""
    return not stat.S_ISCHR(os.fstat(STDOUT).st_mode)


def has_messages() -> bool:
    """Return True if the standard output also gets the error messages, as after 2>&1."""
    return can_be_saved() and os.path.sameopenfile(STDOUT, STDERR)


class ProgramOutput:
    """Passes the output of the backup program on.

    check: called before the first byte of an archive. It raises errors.Failed to refuse it.
    is_binary: True if the output is not text.
    """

    def __init__(self, terminal: Terminal, check: Callable[[], None]) -> None:
        self.is_binary = False
        self._terminal = terminal
        self._check = check
        self._lines: list[str] = []
        self._error: errors.Failed | None = None
        self._has_ended = threading.Event()

    def line(self, text: str) -> None:
        """Print one of mailha's lines as soon as that cannot damage an archive."""
        self._terminal.without_stdout().line(text)  # for the journal
        self._lines.append(text)
        if has_messages():
            self._print_lines()

    @contextlib.contextmanager
    def passing(self) -> Iterator[int]:
        """Yield the descriptor for the program. Raises the error of require_passed()."""
        reader, writer = os.pipe()
        thread = threading.Thread(target=self._pass_all, args=[reader], daemon=True)
        thread.start()
        try:
            yield writer
        finally:
            os.close(writer)
            self._has_ended.set()
        thread.join()
        self.require_passed()
        self._print_lines()

    def require_passed(self) -> None:
        """Raise errors.Failed if the output was refused, or could not be written."""
        if self._error:
            raise self._error

    def _print_lines(self) -> None:
        while self._lines and not self.is_binary:
            self._terminal.relay(self._lines.pop(0))

    def _pass_all(self, reader: int) -> None:
        try:
            for block in self._blocks(reader):
                self._pass(block)
        except errors.Failed as error:
            self._error = error
        finally:
            os.close(reader)

    def _blocks(self, reader: int) -> Iterator[bytes]:
        """A daemon that the program has started may keep the pipe open."""
        while True:
            has_ended = self._has_ended.is_set()
            if select.select([reader], [], [], _POLL_INTERVAL)[0]:
                block = os.read(reader, _BLOCK_SIZE)
                if not block:
                    return
                yield block
            elif has_ended:
                return

    def _pass(self, block: bytes) -> None:
        if not self.is_binary:
            self.is_binary = not exposure.is_text(block)
            if exposure.is_archive(block):
                self._check()
            self._print_lines()
        try:
            while block:
                select.select([], [STDOUT], [])  # another program may have set O_NONBLOCK
                block = block[os.write(STDOUT, block) :]
        except OSError as error:
            if self.is_binary:  # a log on a full disk must not end the backup
                raise errors.Failed(f"cannot write the backup: {error.strerror}") from None
