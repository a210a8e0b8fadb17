# SPDX-License-Identifier: GPL-2.0-or-later
"""The schedule of the regular switchover.

It is a property set in the cluster's configuration, and exists only if the administrator has
ordered it. The mail moves with each run, so both nodes must know at once that the run has begun.
"""

from __future__ import annotations

import re
from datetime import datetime, timedelta
from typing import NamedTuple

from mailha.cluster.cib import Cib
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.site.records import properties

PROPERTY_SET = "mailha-schedule"

WINDOW = 3600.0
"""A run begins within this many seconds after its time, or is skipped. The hour is still quiet."""

MIN_PAUSE = 20 * 3600.0
"""The least time between runs, in seconds. It holds if the nodes have different time zones."""

TIMEOUT = 30.0

DAYS = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")


class Recurrence(NamedTuple):
    """The local times of the runs.

    weekday: an index into DAYS; None for every day.
    is_monthly: only on the first such weekday of a month.
    """

    weekday: int | None
    is_monthly: bool
    hour: int
    minute: int

    def __str__(self) -> str:
        day = "daily" if self.weekday is None else DAYS[self.weekday]
        return f"{'first ' if self.is_monthly else ''}{day} {self.hour:02}:{self.minute:02}"

    def first_after(self, moment: float) -> float:
        """Return the first of the times that is later than a moment."""
        run = datetime.fromtimestamp(moment).replace(hour=self.hour, minute=self.minute, second=0,
                                                     microsecond=0, fold=0)
        while run.timestamp() <= moment or self.weekday not in (None, run.weekday()) \
                or self.is_monthly and run.day > 7:
            run += timedelta(days=1)
        return run.timestamp()


class Schedule(NamedTuple):
    """The schedule, and the state of its runs.

    due: the time of the first run that has not begun.
    running: the target of a run that has begun and not ended; else "".
    failure: why the last run has failed, which suspends the schedule; else "".
    """

    recurrence: Recurrence
    due: float
    running: str
    failure: str

    def next_run(self, now: float) -> float:
        """Return the time of the run that can begin now, or else of the next one."""
        if now < self.due + WINDOW:
            return self.due
        return self.recurrence.first_after(max(now - WINDOW, self.due + MIN_PAUSE))

    def has_skipped_twice(self, now: float) -> bool:
        """Return True if the last two runs have not begun, for whatever reason."""
        return now >= self.recurrence.first_after(self.due + MIN_PAUSE) + WINDOW


def parse(text: str) -> Recurrence:
    """Parse "daily 03:00", "Sunday 03:00" or "first Sun 3:00". Raises errors.Failed."""
    match = re.fullmatch(r"(?:daily|(first )?([a-z]{3,})) ([01]?[0-9]|2[0-3]):([0-5][0-9])",
                         " ".join(text.lower().split()))
    if match:
        first, day, hour, minute = match.groups()
        if day is None:
            return Recurrence(None, False, int(hour), int(minute))
        for weekday, name in enumerate(DAYS):
            if name.lower().startswith(day):
                return Recurrence(weekday, bool(first), int(hour), int(minute))
    raise errors.Failed(f"'{text}' is not a schedule",
                        remedy="write 'Sunday 03:00', 'first Sunday 03:00', 'daily 03:00' or 'off'")


def read(cib: Cib) -> Schedule | None:
    """Return the schedule; None if there is none, or if it was edited and is not understood."""
    values = properties.read(cib, PROPERTY_SET)
    try:
        due = datetime.fromtimestamp(int(values["due"]))
        return Schedule(parse(values["when"]), due.timestamp(), values.get("running", ""),
                        values.get("failure", ""))
    except (KeyError, ValueError, OverflowError, OSError, errors.Failed):
        return None


def order(machine: Machine, recurrence: Recurrence) -> None:
    """Set or resume the schedule. The current minute counts. Raises errors.Failed."""
    due = recurrence.first_after(machine.clock.wall() - 60)
    _update(machine, when=str(recurrence), due=f"{due:.0f}", running="", failure="")


def begin_run(machine: Machine, schedule: Schedule, target: str) -> None:
    """Record that a run begins, so that neither node repeats it. Raises errors.Failed."""
    due = schedule.recurrence.first_after(machine.clock.wall() + MIN_PAUSE)
    _update(machine, due=f"{due:.0f}", running=target)


def end_run(machine: Machine, failure: str) -> None:
    """Record the result of a run, "" for a success. Raises errors.Failed."""
    _update(machine, running="", failure=errors.one_line(failure))


def remove(machine: Machine) -> None:
    """Turn the schedule off. Raises errors.Failed."""
    properties.remove(machine, PROPERTY_SET)


def _update(machine: Machine, **values: str) -> None:
    properties.update(machine, PROPERTY_SET, **values)
