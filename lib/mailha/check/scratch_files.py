# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the files that a service has created when it started, such as Amavis's nanny.db.

The service did not need such a file for its start, so it does not need it on the standby either.
Data that must survive a restart is older than the start, or is created later.
"""

from __future__ import annotations

import os
from typing import Mapping

from mailha.node.machine import Machine
from mailha.site.inventory import units

START_DURATION = 120.0
"""A service may prepare its files for this many seconds after systemd has called it active."""

CLOCK_TICK = 0.01
"""A file gets the time of the kernel's last tick, which may be this many seconds too early."""

TIMEOUT = 10.0

_BEGAN = "InactiveExitTimestampMonotonic"
_ACTIVE = "ActiveEnterTimestampMonotonic"
_RELOADED = "StateChangeTimestampMonotonic"


def find(machine: Machine, users: Mapping[str, str]) -> list[str]:
    """Return the files that were created at the last start or reload. Raises errors.Failed.

    users: local files, each with the unit that writes to it.
    """
    if not users:
        return []
    periods = {}
    names = sorted(set(users.values()))
    for unit in units.show(machine, names, f"Id,{_BEGAN},{_ACTIVE},{_RELOADED}"):
        periods[unit["Id"]] = _starts(machine, unit)
    scratch = []
    for path, born in _birth_times(machine, list(users)).items():
        if any(begin <= born <= end for begin, end in periods.get(users[path], ())):
            scratch.append(path)
    return scratch


def _starts(machine: Machine, unit: Mapping[str, str]) -> list[tuple[float, float]]:
    """Return the periods of a unit's last start and reload, in seconds since 1970."""
    boot = machine.clock.wall() - machine.clock.monotonic()
    began = int(unit.get(_BEGAN) or 0) / 1e6
    active = int(unit.get(_ACTIVE) or 0) / 1e6
    reloaded = int(unit.get(_RELOADED) or 0) / 1e6
    if not began:
        return []
    periods = [(boot + began - CLOCK_TICK, boot + max(began, active) + START_DURATION)]
    if reloaded > active:
        periods.append((boot + reloaded - START_DURATION, boot + reloaded + START_DURATION))
    return periods


def _birth_times(machine: Machine, paths: list[str]) -> dict[str, float]:
    """Return when each file was created; 0 if its file system does not record that."""
    command = ["stat", "--printf=%.3W %n\\0", "--", *(machine.root + path for path in paths)]
    output = machine.children.run(command, timeout=TIMEOUT, accept=(0, 1)).stdout  # 1: one is gone
    times = {}
    for record in os.fsdecode(output).split("\0")[:-1]:
        born, _, path = record.partition(" ")
        times[path.removeprefix(machine.root)] = float(born)
    return times
