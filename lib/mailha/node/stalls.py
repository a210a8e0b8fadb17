# SPDX-License-Identifier: GPL-2.0-or-later
"""End a program that has stopped working.

A copy may rightly take days, so no deadline fits. rsync's --timeout does not help either: two
rsyncs that wait for each other keep their connection alive. So the work itself is measured.
"""

from __future__ import annotations

import contextlib
import re
from typing import Callable, Iterable

from mailha.common import errors
from mailha.node.machine import Machine

LIMIT = 600.0
"""Guarantee: a program that does no work for so many seconds is ended."""

SAMPLES = 20
"""The work is measured so many times within LIMIT."""

_MIN_WORK = 5
"""Less work than this is only keep-alive messages."""

_PAGE = 4096


def work_of(machine: Machine, pids: Iterable[int]) -> int:
    """Return the CPU time of some processes in clock ticks, plus the pages of their I/O."""
    work = 0
    for pid in pids:
        with contextlib.suppress(OSError, errors.Failed):  # the process may have ended
            fields = machine.files.read(f"/proc/{pid}/stat").rpartition(b")")[2].split()
            work += sum(map(int, fields[11:13]))  # utime and stime; see proc(5)
            counts = re.findall(rb"[rw]char: (\d+)", machine.files.read(f"/proc/{pid}/io"))
            work += sum(map(int, counts)) // _PAGE
    return work


class Watch:
    """Watches one program with its children.

    what: its name in the error.
    peer_work: returns work_of() for the processes for which it may wait on another machine, or None
        if that is unknown.
    """

    def __init__(
        self, machine: Machine, what: str, peer_work: Callable[[], int | None] = lambda: None
    ) -> None:
        self._machine, self._what, self._peer_work = machine, what, peer_work
        self._worked_at = self._measured_at = machine.clock.monotonic()
        self._work: dict[str, int] = {}

    def observe(self, pid: int) -> None:
        """Raise errors.Failed if the program has stalled. The caller then ends it."""
        now = self._machine.clock.monotonic()
        if now - self._measured_at < LIMIT / SAMPLES:
            return
        self._measured_at = now
        own_work = work_of(self._machine, self._with_children(pid))
        if self._has_changed("own", own_work) or self._has_changed("peer", self._peer_work()):
            self._worked_at = now
        elif now - self._worked_at >= LIMIT:
            raise errors.Failed(f"{self._what} has made no progress for {LIMIT / 60:g} min")

    def _has_changed(self, side: str, work: int | None) -> bool:
        if work is None or abs(work - self._work.get(side, 0)) < _MIN_WORK:
            return False
        self._work[side] = work
        return True

    def _with_children(self, pid: int) -> list[int]:
        processes, family = list(self._machine.processes.all()), [pid]
        for member in family:
            family += [process.pid for process in processes if process.parent == member]
        return family
