# SPDX-License-Identifier: GPL-2.0-or-later
"""The results of one candidate, and the verdict. All times are in milliseconds."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Dict, List

from sidebyside.spread import spread

MOST = 2.0
"""A mailha monitor may cost this many times the CPU of an ocf:heartbeat:Filesystem monitor."""


@dataclass
class Measured:
    """The cost of one candidate in each round, and the processes that it started.

    cpu: user and system time of its own processes and of their children, ms.
    elsewhere: the time that it caused in systemd, dbus-daemon and pacemaker-execd, ms.
    wall: elapsed time, ms; empty if only Pacemaker could measure it and did not.
    forks, execs: of one monitor; the fork by which an agent itself is started does not count.
    """

    name: str
    cpu: List[float] = field(default_factory=list)
    elsewhere: List[Dict[str, float]] = field(default_factory=list)
    wall: List[float] = field(default_factory=list)
    forks: int = 0
    execs: int = 0

    @property
    def total(self) -> List[float]:
        """All CPU of each round, ms."""
        return [own + sum(caused.values()) for own, caused in zip(self.cpu, self.elsewhere)]

    @property
    def caused(self) -> List[float]:
        """The CPU that each round caused elsewhere, ms."""
        return [sum(caused.values()) for caused in self.elsewhere]


@dataclass(frozen=True)
class Verdict:
    """The result for one monitor, and its line in the report."""

    met: bool
    text: str


def judge(ours: Measured, filesystem: Measured) -> Verdict:
    """Compare a mailha monitor with that of ocf:heartbeat:Filesystem in the same rounds.

    The median of the ratios per round counts, because temporary load slows both monitors.
    """
    times = spread([cost / baseline for cost, baseline in zip(ours.total, filesystem.total)])
    return Verdict(times.median <= MOST, (
        f"{ours.name} costs {times} times the CPU of {filesystem.name} ({MOST:g} allowed)"))
