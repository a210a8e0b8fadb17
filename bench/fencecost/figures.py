# SPDX-License-Identifier: GPL-2.0-or-later
"""The results of one candidate. All times are in milliseconds."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import List, Optional, Tuple

from fencecost.contestants import Contest

ON, OFF = "1", "0"

# Action -> the final power state, and the commands that the BMC must have got, in this order. A
# command may be repeated after a lost reply.
OUTCOMES = {"off": (OFF, (OFF,)), "reboot": (ON, (OFF, ON)), "status": (ON, ())}


@dataclass(frozen=True)
class Run:
    """One run of one program.

    code: its exit code; None if it was killed at the timeout.
    chassis: the initial power state, then each command; "1" is on and "0" is off.
    cpu: user and system time of the program and its children, ms. wall: elapsed time, ms.
    datagrams: sent in both directions; None if not counted. lost: how many were dropped.
    said: the end of its stderr. logged: its lines in the system log.
    """

    code: Optional[int]
    chassis: Tuple[str, ...]
    cpu: float
    wall: float
    datagrams: Optional[int] = None
    lost: int = 0
    said: str = ""
    logged: Tuple[str, ...] = ()

    def did(self, action: str) -> bool:
        """Return True if the chassis has performed the action."""
        if action not in OUTCOMES:
            return True
        power, wanted = OUTCOMES[action]
        orders = [order for order in self.chassis[1:]]
        compact = [order for index, order in enumerate(orders)
                   if index == 0 or orders[index - 1] != order]
        return self.chassis[-1] == power and compact == list(wanted)

    def succeeded(self, action: str) -> bool:
        """Return True if the program reported success, and the action was performed."""
        return self.code == 0 and self.did(action)

    def is_false_success(self, action: str) -> bool:
        """Return True if the program reported success, but the action was not performed."""
        return self.code == 0 and not self.did(action)


@dataclass
class Measured:
    """All runs of one contestant."""

    contest: Contest
    runs: List[Run] = field(default_factory=list)

    @property
    def good(self) -> List[Run]:
        """The successful runs. Only their times count."""
        return [run for run in self.runs if run.succeeded(self.contest.action)]

    @property
    def false_successes(self) -> int:
        """The number of runs that falsely reported success."""
        return sum(run.is_false_success(self.contest.action) for run in self.runs)

    @property
    def wall(self) -> List[float]:
        """The elapsed time of each successful run, ms."""
        return [run.wall for run in self.good]

    @property
    def cpu(self) -> List[float]:
        """The CPU time of each successful run, ms."""
        return [run.cpu for run in self.good]

    @property
    def datagrams(self) -> List[int]:
        """The datagrams of each successful run, in both directions, where they were counted."""
        return [run.datagrams for run in self.good if run.datagrams is not None]

    @property
    def complaint(self) -> str:
        """A description of the first failed run; "" if none failed."""
        for run in self.runs:
            if not run.succeeded(self.contest.action):
                code = "was killed" if run.code is None else f"exited with {run.code}"
                return f"{code}, chassis {' '.join(run.chassis)}: {run.said or '(no output)'}"
        return ""
