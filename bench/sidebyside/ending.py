# SPDX-License-Identifier: GPL-2.0-or-later
"""Exit on a signal without leaving anything running."""

from __future__ import annotations

import signal
from typing import NoReturn

ENDING_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Ended(BaseException):
    """A signal was received. This is not an Exception, so only cleanup code sees it.

    code: the exit code that a shell reports for this signal.
    """

    def __init__(self, number: int) -> None:
        super().__init__(f"ended by {signal.Signals(number).name}")
        self.code = 128 + number


def raise_on_signals() -> None:
    """Raise Ended at the first signal, which unwinds every context, and ignore later signals."""
    for number in ENDING_SIGNALS:
        signal.signal(number, _end)


def ignore_signals() -> None:
    """Ignore signals, so that none interrupts the cleanup."""
    for number in ENDING_SIGNALS:
        signal.signal(number, signal.SIG_IGN)


def _end(number: int, frame: object) -> NoReturn:
    """Raise Ended once. Further signals must not interrupt the removal of a lab."""
    ignore_signals()
    raise Ended(number)
