# SPDX-License-Identifier: GPL-2.0-or-later
"""Ctrl-C and a closed terminal wait while a service is stopped for a step of the setup.

The commands of a step run in sessions of their own, so the terminal's signals reach only us.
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
    """A step that is finished before an interruption counts. That raises KeyboardInterrupt then.

    done: what it says if the step has succeeded; else it says the step's failure.
    """

    def __init__(self, done: str = "") -> None:
        self._done = done
        self._before: dict[signal.Signals, Any] = {}
        self._is_interrupted = False

    def __enter__(self) -> Uninterrupted:
        self._before = {each: signal.signal(each, self._note) for each in SIGNALS}
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None:
        for each, handler in self._before.items():
            signal.signal(each, handler)
        if self._is_interrupted and (error is None or isinstance(error, errors.Failed)):
            words = str(error or self._done)
            raise KeyboardInterrupt(*[words] if words else []) from None

    def _note(self, number: int, frame: FrameType | None) -> None:
        is_first, self._is_interrupted = not self._is_interrupted, True
        if is_first:
            # Not by sys.stderr, which may be in the middle of a line.
            with contextlib.suppress(OSError):
                os.write(2, b"\nmailha: please wait; this step has to be finished first\n")
