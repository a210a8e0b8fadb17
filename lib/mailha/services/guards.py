# SPDX-License-Identifier: GPL-2.0-or-later
"""The guard: a systemd drop-in that keeps a managed unit from running outside the cluster.

This has nothing to do with the fencing-guard resource.

A unit can be started at boot, by another unit, by a package upgrade or by the administrator. It
would then run at the same time as the cluster's instance and damage the data. With the guard, the
unit can start only while /run/mailha/active/RESOURCE exists. The resource's start action writes
that file, which is called the record (mailha.services.records).

If the guard's condition is false, systemd skips the start and still reports success, so a wrong
guard could silently block a legitimate start. The start action therefore verifies that the guard
is in effect and that its condition is true.
"""

from __future__ import annotations

import shlex
from typing import Iterable, Iterator, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.systemd import Unit
from mailha.services import records
from mailha.services.service import Service

# The guard is in /etc, because the node must be safe right after it boots. Its name sorts after
# common drop-in names (override.conf), because the last value of Restart= wins.
DIRECTORY = "/etc/systemd/system"
NAME = "zz-mailha.conf"

DESCRIPTION = f"""\
For each systemd unit that it runs, start writes a guard: {DIRECTORY}/UNIT.d/{NAME}.
It allows only the cluster to start the unit; where the resource is not active, 'systemctl start'
reports success and starts nothing. The guard stays after a stop, after a reboot, and after the
resource is deleted. To remove it, run 'mailha guards off RESOURCE' on each node."""
"""A paragraph for the meta-data of each agent that writes guards."""

# The beginning of a guard's first line. The name of the resource follows.
MARK = "# mailha guard of the cluster resource "

_ORDER = """\
# At shutdown Pacemaker stops first, and stops this unit by its own order.
Before=pacemaker.service pacemaker_remote.service
"""
_NO_ORDER = "# This unit starts after Pacemaker, so the opposite order would be a cycle.\n"

UNIT_PATH = (DIRECTORY, "/run/systemd/system", "/run/systemd/generator",
             "/usr/local/lib/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system",
             "/run/systemd/generator.late")
_LATE = ("pacemaker.service", "pacemaker_remote.service", "multi-user.target", "graphical.target",
         "default.target", *(f"runlevel{level}.target" for level in "2345"))
"""Pacemaker, and the targets that wait for it."""

_RESTART_BY_PACEMAKER = """\
[Service]
# Pacemaker recovers; two that restart the same service work against each other.
Restart=no
# The agent escalates to SIGKILL itself: systemd's 90 s would cut a database upgrade.
TimeoutStopSec=infinity
"""
_LIMIT_OF_DEATHS = """\
StartLimitBurst=4
[Service]
# systemd counts all starts. Only those after a death shall count, so any other resets the count.
ExecStartPost=-+/bin/sh -c '[ "$$(systemctl show -p NRestarts "$$0")" != NRestarts=0 ] \
|| systemctl reset-failed "$$0"' %n
"""
_LIMIT_OF_STARTS = "StartLimitBurst=5\n[Service]\n"
"""What a guard that has not been renewed has in place of _LIMIT_OF_DEATHS."""

_RESTART_BY_SYSTEMD = """\
# No other service needs it, so systemd restarts it alone. When it has died five times in ten
# minutes, Pacemaker takes over.
StartLimitIntervalSec=10min
""" + _LIMIT_OF_DEATHS + """\
Restart=always
RestartSec=1
# Else systemd takes a dead service with an init script for one that has done its work.
RemainAfterExit=no
TimeoutStopSec={}
"""
_ENVIRONMENT = """\
# The same on all nodes.
Environment={}
"""
_CLEAN_SIGNAL = """\
# The agent sends this at the end of a stop, when the main process only sleeps.
SuccessExitStatus={}
"""


class GuardNotInEffect(errors.Failed):
    """The guard was written, but systemd does not apply it."""


def prepare(machine: Machine, services: Sequence[Service], resource: str, *, timeout: float,
            mount_points: Sequence[str] = ()) -> None:
    """Write the guards of the services, and verify that systemd applies them.

    timeout: the total time for all calls to systemd, in seconds.
    mount_points: see install().

    Raises errors.Failed, GuardNotInEffect, errors.NotAllowedHere, or an error from
    mailha.node.systemd.
    """
    deadline = machine.clock.monotonic() + timeout
    # Build the whole list first: any() alone would stop at the first guard that changed.
    changed = [install(machine, service, resource, mount_points) for service in services]
    if any(changed):
        repair_order(machine)
        machine.systemd.reload(timeout=_time_left(machine, deadline))
    problems = _find_problems(machine, services, resource, deadline)
    if problems:
        # A drop-in of the unit may have been changed without a daemon-reload.
        machine.systemd.reload(timeout=_time_left(machine, deadline))
        problems = _find_problems(machine, services, resource, deadline)
    if problems:
        unit, problem = sorted(problems.items())[0]
        raise GuardNotInEffect(f"the guard {path_of(unit)} is not in effect: {problem}",
                               remedy="find the drop-in that overrides it with "
                                      f"'systemctl cat {shlex.quote(unit)}'")


def _find_problems(machine: Machine, services: Sequence[Service], resource: str, deadline: float
                   ) -> dict[str, str]:
    """Return a description of the problem for each unit whose guard is not in effect."""
    units = machine.systemd.units([service.unit for service in services],
                                  timeout=_time_left(machine, deadline))
    problems = {name: find_problem(machine, unit, resource) for name, unit in units.items()}
    return {name: problem for name, problem in problems.items() if problem}


def _time_left(machine: Machine, deadline: float) -> float:
    """Return the timeout for one query to systemd, in seconds."""
    return max(0.5, deadline - machine.clock.monotonic())


def install(machine: Machine, service: Service, resource: str, mount_points: Sequence[str] = ()
            ) -> bool:
    """Write the guard of a unit. Return True if it changed, so that systemd must be reloaded.

    mount_points: the known mount points of the group's data.

    A guard that belongs to another resource is replaced, because records.refuse_sharing() has
    already decided which resource may run the service.

    Raises errors.Failed.
    """
    guard = text(resource, service, mount_points)
    if is_written(machine, service.unit, guard):
        return False
    write(machine, service.unit, guard)
    return True


def is_written(machine: Machine, unit: str, guard: str) -> bool:
    """Return True if a unit has this guard, in either order. Raises errors.Failed."""
    return (content(machine, unit) or "").replace(_NO_ORDER, _ORDER) == guard


def write(machine: Machine, unit: str, guard: str) -> None:
    """Write the guard of a unit. Raises errors.Failed."""
    path = path_of(unit)
    machine.files.make_directory(path.rpartition("/")[0], 0o755)
    machine.files.write_atomic(path, guard.encode("utf-8"), 0o644)


def hand_over(machine: Machine, units: Iterable[str], former: str, resource: str, timeout: float
              ) -> None:
    """Give the guards of running units to a resource that has a new name. Raises errors.Failed."""
    guarded = [unit for unit in units if unit and owner(machine, unit) == former]
    for unit in guarded:
        guard = (content(machine, unit) or "").replace(f"{MARK}{former}\n", f"{MARK}{resource}\n")
        write(machine, unit,
              guard.replace(f"={_record_path(former)}\n", f"={_record_path(resource)}\n"))
    if guarded:
        machine.systemd.reload(timeout=timeout)


def renew(machine: Machine, services: Iterable[Service], timeout: float) -> None:
    """Update the guards that an earlier release has written for running services.

    This restarts nothing. Raises errors.MailhaError.
    """
    is_changed = False
    for service in services:
        guard = content(machine, service.unit) or ""
        if guard.startswith(MARK) and _LIMIT_OF_STARTS in guard:
            write(machine, service.unit, guard.replace(_LIMIT_OF_STARTS, _LIMIT_OF_DEATHS))
            is_changed = True
    if is_changed:
        machine.systemd.reload(timeout=timeout)


def uninstall(machine: Machine, unit: str) -> bool:
    """Remove the guard of a unit. Return True if it had one, so that systemd must be reloaded.

    Raises errors.Failed.
    """
    return machine.files.remove(path_of(unit))


def owner(machine: Machine, unit: str) -> str:
    """Return the resource that owns the guard of the unit, or "" if the unit has no guard.

    Return "?" if the guard does not name a resource.

    Raises errors.Failed if a guard cannot be read.
    """
    written = content(machine, unit)
    if written is None:
        return ""
    first_line = written.partition("\n")[0]
    return first_line[len(MARK):] if first_line.startswith(MARK) else "?"


def content(machine: Machine, unit: str) -> str | None:
    """Return the text of a unit's guard, or None if it has none. Raises errors.Failed."""
    path = path_of(unit)
    try:
        return machine.files.read(path).decode("utf-8", "replace")
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise errors.Failed(f"cannot read {path}: {error.strerror}") from None


def path_of(unit: str) -> str:
    """Return the path of a unit's guard. The unit must be given by its real name, not an alias."""
    return f"{DIRECTORY}/{unit}.d/{NAME}"


def text(resource: str, service: Service, mount_points: Sequence[str] = ()) -> str:
    """Return the guard text for one service of a resource. See install() for mount_points."""
    # systemd waits 10 s longer than the agent, so that the agent is the one to kill and to log it.
    stop_timeout = f"{service.effective_stop_timeout() + 10:g}" \
        if service.effective_stop_timeout() else "infinity"
    # Only a service that systemd restarts needs the mount conditions. For all other services the
    # agent checks the disks before it starts them.
    return condition(resource, mount_points if service.alone and service.touches_data else ()) + (
        _RESTART_BY_SYSTEMD.format(stop_timeout) if service.alone else _RESTART_BY_PACEMAKER) + (
        _ENVIRONMENT.format(service.environment) if service.environment else "") + (
        _CLEAN_SIGNAL.format(service.clean_signal) if service.clean_signal else "")


def condition(resource: str, mount_points: Sequence[str] = ()) -> str:
    """Return the part of a guard that lets a unit start only where a resource is active."""
    conditions = "\n".join([f"ConditionPathExists={_record_path(resource)}", *(
        f"ConditionPathIsMountPoint={_escaped(path)}" for path in mount_points)])
    return f"""{MARK}{resource}
# Only the cluster starts this unit: 'crm resource start' or 'pcs resource enable'.
# To take the unit out of the cluster's hands: 'mailha guards off'.
[Unit]
{conditions}
{_ORDER}"""


def repair_order(machine: Machine) -> list[str]:
    """Order each guarded unit before Pacemaker, unless it starts after Pacemaker.

    With both orders, systemd may drop Pacemaker's start at boot, and a drop-in cannot remove an
    After=. Call this after write(), and before systemd is reloaded.

    Returns the units whose guards have changed. Raises errors.Failed.
    """
    late, changed = _late_units(machine), []
    for directory in machine.files.names(DIRECTORY):
        unit = directory.removesuffix(".d")
        written = _read_unit_file(machine, path_of(unit)) if unit != directory else ""
        wrong, right = (_ORDER, _NO_ORDER) if _template(unit) in late else (_NO_ORDER, _ORDER)
        if written.startswith(MARK) and wrong in written:
            write(machine, unit, written.replace(wrong, right))
            changed.append(unit)
    return changed


def _late_units(machine: Machine) -> set[str]:
    """Return the units that start after Pacemaker, even indirectly. Instances count as templates.

    The files are read because systemd knows only the loaded units, as of its last reload.
    """
    orders, wanted = set(), set()       # each pair is (first, second)
    for unit, key, other in _dependencies(machine):
        if key == "After":
            orders.add((other, unit))
        elif key in ("Before", "Alias", "Unit", "Service"):
            orders.add((unit, other))
        elif key in ("Wants", "Requires") and unit.endswith(".target"):
            wanted.add((other, unit))
    # A target waits for the units that it wants, unless they wait for it.
    orders |= {pair for pair in wanted if pair[::-1] not in orders}
    late = set(_LATE)
    while more := {second for first, second in orders if first in late} - late:
        late |= more
    return late


def _dependencies(machine: Machine) -> Iterator[tuple[str, str, str]]:
    """Yield a unit, a setting and one word of its value, for all unit files except the guards."""
    files: dict[tuple[str, str], str] = {}
    links = []
    for directory in UNIT_PATH:
        for name in machine.files.names(directory):
            path, (stem, _, suffix) = f"{directory}/{name}", name.rpartition(".")
            if suffix in ("wants", "requires"):
                links += [(stem, other) for other in machine.files.names(path)]
            elif suffix == "d":
                for drop_in in machine.files.names(path):
                    if drop_in.endswith(".conf") and drop_in != NAME:
                        files.setdefault((stem, drop_in), f"{path}/{drop_in}")
            else:
                files.setdefault((name, ""), path)
            if suffix in ("socket", "timer", "path"):
                yield _template(name), "Before", _template(f"{stem}.service")
    unordered = set()
    for (unit, _), path in files.items():
        for line in _read_unit_file(machine, path).replace("\\\n", " ").splitlines():
            key, _, value = line.partition("=")
            if key.strip() == "DefaultDependencies" and value.strip() in ("no", "false"):
                unordered.add(unit)
            for word in value.split():
                yield _template(unit), key.strip(), _template(word)
    for unit, other in links:
        if unit not in unordered and other not in unordered:
            yield _template(unit), "Wants", _template(other)


def _template(unit: str) -> str:
    return f"{unit.partition('@')[0]}@.{unit.rpartition('.')[2]}" if "@" in unit else unit


def _read_unit_file(machine: Machine, path: str) -> str:
    try:
        return machine.files.read(path).decode("utf-8", "replace")
    except (OSError, errors.Failed):
        return ""


def find_problem(machine: Machine, unit: Unit, resource: str) -> str:
    """Return why the guard of a unit is not in effect, or "" if it is."""
    if path_of(unit.name) not in unit.files:
        return "systemd does not see its condition, because it has not read the file"
    if unit.outdated:
        return "systemd has loaded an older version of the guard or of another file of the unit"
    record_path = _record_path(resource)
    conditions = conditions_of(machine, unit.files)
    if record_path not in conditions:
        # "|" makes a condition one of several alternatives, and "!" negates it.
        if any(value.lstrip("|! ") == record_path for value in conditions):
            return "its condition is weakened by '|' or '!'"
        return "systemd does not see its condition"
    lines = (content(machine, unit.name) or "").splitlines()
    if unit.restart not in ("no", "on-failure") and f"Restart={unit.restart}" not in lines \
            and "[Service]" in lines:
        return f"Restart={unit.restart} is in effect"
    if unit.stop_timeout != "infinity" and "TimeoutStopSec=infinity" in lines:
        return "its TimeoutStopSec=infinity is not in effect"
    return ""


def is_conditional(machine: Machine, unit: Unit, resource: str) -> bool:
    """Return True if the unit still starts only where the resource is active."""
    return _record_path(resource) in conditions_of(machine, unit.files)


def conditions_of(machine: Machine, files: Iterable[str]) -> list[str]:
    """Return the effective values of ConditionPathExists= in the files of a unit.

    The files are parsed because systemctl does not show the conditions. An empty condition resets
    all earlier ones (systemd.unit(5)).
    """
    conditions: list[str] = []
    for path in files:
        for line in _read_unit_file(machine, path).splitlines():
            key, _, value = line.partition("=")
            if key.strip().startswith("Condition") and not value.strip():
                conditions.clear()
            elif key.strip() == "ConditionPathExists":
                conditions.append(value.strip())
    return conditions


def _record_path(resource: str) -> str:
    """Return the path of a resource's record, escaped for a unit file."""
    return _escaped(records.path_of(resource))


def _escaped(path: str) -> str:
    """Escape a path for a unit file, where "%" begins a specifier."""
    return path.replace("%", "%%")
