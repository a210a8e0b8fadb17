# SPDX-License-Identifier: GPL-2.0-or-later
"""Run the administrator's program with this process's terminal, directory and environment."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from types import FrameType
from typing import Callable, Iterator, Sequence

from mailha.common import errors

TICK = 2.0

_FROM_KEYBOARD = (signal.SIGINT, signal.SIGQUIT)

_EXECUTE = ("/bin/sh", "-c", 'exec "$@"', "mailha")
"""A shell also runs a script without "#!", and exits with 126 or 127 if it cannot run one."""


class ForegroundProgram:
    """A program whose end this process must see, whichever signal arrives.

    was_interrupted: True after a signal. The program may have caught it, and exited with 0.
    """

    def __init__(self, argv: Sequence[str]) -> None:
        self._argv = argv
        self._child: subprocess.Popen[bytes] | None = None
        self._early_signal = 0
        self.was_interrupted = False

    @contextlib.contextmanager
    def receiving_signals(self) -> Iterator[None]:
        """Pass signals on to the program. Ctrl-Z is ignored, because it would stop the ticks."""
        handlers = {signal.SIGTSTP: signal.signal(signal.SIGTSTP, signal.SIG_IGN)}
        for number in (*_FROM_KEYBOARD, signal.SIGHUP, signal.SIGTERM):
            if signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
                handlers[number] = signal.signal(number, self._pass_on)
        try:
            yield
        finally:
            for number, handler in handlers.items():
                signal.signal(number, handler)

    def run(self, tick: Callable[[], None]) -> int:
        """Call tick() until the program has ended, and return its exit code as a shell does.

        Raises errors.Failed if it cannot be started.
        """
        if self._early_signal:
            return 128 + self._early_signal
        try:
            self._child = subprocess.Popen([*_EXECUTE, *self._argv], close_fds=False)
        except OSError as error:
            raise errors.Failed(f"cannot start {self._argv[0]}: {error.strerror}") from None
        if self._early_signal:
            self._child.send_signal(self._early_signal)
        os.chdir("/")  # unmounting the mail disk kills each process whose directory is on it
        while True:
            try:
                code = self._child.wait(TICK)
                return code if code >= 0 else 128 - code
            except subprocess.TimeoutExpired:
                tick()

    def _pass_on(self, number: int, frame: FrameType | None) -> None:
        self.was_interrupted = True
        if self._child is None:
            self._early_signal = number
        elif not (number in _FROM_KEYBOARD and _has_keyboard()):
            self._child.send_signal(number)


def _has_keyboard() -> bool:
    """Return True if a terminal sends Ctrl-C to this process group, and so to the program."""
    try:
        with open("/dev/tty", "rb", buffering=0) as terminal:
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    except OSError:
        return False
