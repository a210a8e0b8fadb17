# SPDX-License-Identifier: GPL-2.0-or-later
"""Defer Ctrl-C and terminal hangups while a setup step keeps a service stopped.

The commands of a step run in separate sessions, so the terminal's signals reach only this process.
"""

from __future__ import annotations

import contextlib
import os
import signal
from types import FrameType, TracebackType
from typing import Any

from mailha.common import errors

SIGNALS = (signal.SIGINT, signal.SIGHUP, signal.SIGTERM, signal.SIGQUIT, signal.SIGTSTP)


class Uninterrupted:
    """Defers signals until the block ends, and then raises KeyboardInterrupt if one has arrived.

    done: the message of the KeyboardInterrupt if the block succeeded. If the block raised
        errors.Failed, the text of that error is used instead.
    """

    def __init__(self, done: str = "") -> None:
        self._done = done
        self._handlers: dict[signal.Signals, Any] = {}
        self._is_interrupted = False

    def __enter__(self) -> Uninterrupted:
        self._handlers = {number: signal.signal(number, self._on_signal) for number in SIGNALS}
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None:
        for number, handler in self._handlers.items():
            signal.signal(number, handler)
        if self._is_interrupted and (error is None or isinstance(error, errors.Failed)):
            message = str(error or self._done)
            raise KeyboardInterrupt(*[message] if message else []) from None

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        is_first, self._is_interrupted = not self._is_interrupted, True
        if is_first:
            # Bypass sys.stderr, which may be in the middle of a line.
            with contextlib.suppress(OSError):
                os.write(2, b"\nmailha: please wait; this step must finish first\n")
