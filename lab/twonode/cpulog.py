# SPDX-License-Identifier: GPL-2.0-or-later
"""The log of the CPU time that all nodes of a lab have used, for finding what makes a test slow."""

from __future__ import annotations

import bisect
import time
from pathlib import Path

from twonode.events import Events

INTERVAL = 0.25
"""Seconds between two lines of the log."""


def keep(log: Path, group: Path, events: Events) -> None:
    """From now on, append the time and the CPU seconds of a cgroup to the log."""
    events.after(INTERVAL, lambda: keep(log, group, events))
    counters = dict(line.split() for line in (group / "cpu.stat").read_text().splitlines())
    with log.open("a") as lines:
        lines.write(f"{time.time():.2f} {int(counters['usage_usec']) / 1e6:.2f}\n")


class CpuLog:
    """The lines of a log so far. A lab that is down has none."""

    def __init__(self, log: Path) -> None:
        try:
            numbers = [float(word) for word in log.read_text().split()]
        except FileNotFoundError:
            numbers = []
        self._times = numbers[0::2]
        self._used = [0.0, *numbers[1::2]]

    def seconds(self, begin: float, end: float) -> float:
        """Return the CPU seconds between two moments, which are seconds since the epoch."""
        return self._until(end) - self._until(begin)

    def _until(self, moment: float) -> float:
        return self._used[bisect.bisect(self._times, moment)]
