# SPDX-License-Identifier: GPL-2.0-or-later
"""Exit on a signal without leaving anything running."""

from __future__ import annotations

import signal
import sys
import threading
from concurrent.futures import Future
from typing import Callable, NoReturn, TypeVar

Result = TypeVar("Result")

ENDING_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Ended(BaseException):
    """A signal was received. This is not an Exception, so only cleanup code sees it.

    code: the exit code that a shell reports for this signal.
    """

    def __init__(self, number: int) -> None:
        super().__init__(f"ended by {signal.Signals(number).name}")
        self.code = 128 + number


def run_until_signal(name: str, benchmark: Callable[[], int]) -> int:
    """Run a benchmark, and return its exit code, or that of the signal that has ended it.

    The first signal raises Ended, which unwinds every context. Later signals are ignored.
    """
    for number in ENDING_SIGNALS:
        signal.signal(number, _end)
    try:
        return benchmark()
    except (Ended, RuntimeError) as error:
        # If the signal arrives while a wait releases its lock, threading raises its own error.
        ended = error if isinstance(error, Ended) else error.__context__
        if not isinstance(ended, Ended):
            raise
        print(f"bench/{name}: {ended}", file=sys.stderr)
        return ended.code


def ignore_signals() -> None:
    """Ignore signals, so that none interrupts the cleanup."""
    for number in ENDING_SIGNALS:
        signal.signal(number, signal.SIG_IGN)


def in_background(function: Callable[..., Result], *arguments: object) -> Future[Result]:
    """Call a function in a thread that does not delay the exit.

    Only the main thread gets Ended, and a ThreadPoolExecutor would then wait for its threads. The
    function must not start a lab, because it could do that after the cleanup.
    """
    future: Future[Result] = Future()

    def call() -> None:
        try:
            future.set_result(function(*arguments))
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=call, daemon=True).start()
    return future


def _end(number: int, frame: object) -> NoReturn:
    """Raise Ended once. Further signals must not interrupt the removal of a lab."""
    ignore_signals()
    raise Ended(number)
