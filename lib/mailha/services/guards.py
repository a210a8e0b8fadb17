# SPDX-License-Identifier: GPL-2.0-or-later
"""The drop-in that keeps a managed unit from running outside the cluster.

A unit that is enabled at boot, pulled in by another one, started by an upgrade of its package or by
a hurried administrator would run at the same time as the cluster's copy and damage the data. With
the guard it runs only where the record of an active group exists (mailha.services.records). systemd
skips a start whose condition does not hold, and calls that a success; so start proves that the
guard is in force and that its condition holds. Else the guard itself could prevent a healthy start.
"""

from __future__ import annotations

import shlex
from typing import Iterable, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.systemd import Unit
from mailha.services import records
from mailha.services.service import Service

# Permanent, because the node must be safe right after a boot. The name sorts behind those that
# administrators choose (override.conf), because the last value of Restart= counts.
DIRECTORY = "/etc/systemd/system"
NAME = "zz-mailha.conf"

MARK = "# mailha guard of the cluster resource "

_BY_PACEMAKER = """\
[Service]
# Pacemaker recovers; two that restart the same service work against each other.
Restart=no
# The agent escalates to SIGKILL itself: systemd's 90 s would cut a database upgrade.
TimeoutStopSec=infinity
"""
_BY_SYSTEMD = """\
# No other service needs it, so systemd restarts it alone. When it has died five times in ten
# minutes, Pacemaker takes over.
StartLimitIntervalSec=10min
StartLimitBurst=5
[Service]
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


class GuardNotInForce(errors.Failed):
    """The guard was written and systemd does not obey it."""


def prepare(machine: Machine, services: Sequence[Service], resource: str, *, timeout: float,
            mount_points: Sequence[str] = ()) -> None:
    """Guard the units of the services, and prove that systemd obeys.

    timeout: seconds for systemd, all calls together. mount_points: as of set_up(). Raises
    errors.Failed, GuardNotInForce, errors.NotAllowedHere, and what mailha.node.systemd raises.
    """
    deadline = machine.clock.monotonic() + timeout
    # The list has to be complete: a condition that somebody edits is in force after a reload only.
    changed = [set_up(machine, service, resource, mount_points) for service in services]
    if any(changed):
        machine.systemd.reload(timeout=_left(machine, deadline))
    flaws = _flaws(machine, services, resource, deadline)
    if flaws:
        # Somebody wrote our drop-in, or another one, and did not reload.
        machine.systemd.reload(timeout=_left(machine, deadline))
        flaws = _flaws(machine, services, resource, deadline)
    if flaws:
        unit, what = sorted(flaws.items())[0]
        raise GuardNotInForce(f"the guard {path_of(unit)} is not in force: {what}",
                              remedy="see which drop-in overrides it with "
                                     f"'systemctl cat {shlex.quote(unit)}'")


def _flaws(machine: Machine, services: Sequence[Service], resource: str, deadline: float
           ) -> dict[str, str]:
    """Return, by unit, the flaws of the guards that have one."""
    units = machine.systemd.units([service.unit for service in services],
                                  timeout=_left(machine, deadline))
    flaws = {name: flaw(machine, unit, resource) for name, unit in units.items()}
    return {name: what for name, what in flaws.items() if what}


def _left(machine: Machine, deadline: float) -> float:
    """Return how many seconds systemd may take for one answer."""
    return max(0.5, deadline - machine.clock.monotonic())


def set_up(machine: Machine, service: Service, resource: str, mount_points: Sequence[str] = ()
           ) -> bool:
    """Write the guard of a unit; return whether that changed it, and systemd has to be reloaded.

    mount_points: where the disks with the group's data are mounted, as far as that is known.

    One that another resource has left is replaced: which resource may run a service is decided
    before, see records.refuse_sharing(). Raises errors.Failed.
    """
    wanted = text(resource, service, mount_points)
    if content(machine, service.unit) == wanted:
        return False
    write(machine, service.unit, wanted)
    return True


def write(machine: Machine, unit: str, guard: str) -> None:
    """Write the guard of a unit. Raises errors.Failed."""
    path = path_of(unit)
    machine.files.make_directory(path.rpartition("/")[0], 0o755)
    machine.files.write_atomic(path, guard.encode("utf-8"), 0o644)


def take_down(machine: Machine, unit: str) -> bool:
    """Remove the guard of a unit; return whether it had one, and systemd has to be reloaded.

    Raises errors.Failed.
    """
    return machine.files.remove(path_of(unit))


def owner(machine: Machine, unit: str) -> str:
    """Return the resource whose guard the unit carries, "" if it carries none.

    Raises errors.Failed if a guard cannot be read.
    """
    written = content(machine, unit)
    if written is None:
        return ""
    first = written.partition("\n")[0]
    return first[len(MARK):] if first.startswith(MARK) else "?"


def content(machine: Machine, unit: str) -> str | None:
    """Return what the guard of a unit says, None if there is none. Raises errors.Failed."""
    path = path_of(unit)
    try:
        return machine.files.read(path).decode("utf-8", "replace")
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise errors.Failed(f"cannot read {path}: {error.strerror}") from None


def path_of(unit: str) -> str:
    """Return the guard's path for a unit, by the unit's own name and not an alias."""
    return f"{DIRECTORY}/{unit}.d/{NAME}"


def text(resource: str, service: Service, mount_points: Sequence[str] = ()) -> str:
    """Return the drop-in of a service for a resource. mount_points: as of set_up()."""
    # The agent's stop comes first, and says what it kills.
    end = f"{service.time_to_end() + 10:g}" if service.time_to_end() else "infinity"
    # Of all others the agent looks after the disks before it starts them.
    return condition(resource, mount_points if service.alone and service.touches_data else ()) + (
        _BY_SYSTEMD.format(end) if service.alone else _BY_PACEMAKER) + (
        _ENVIRONMENT.format(service.environment) if service.environment else "")


def condition(resource: str, mount_points: Sequence[str] = ()) -> str:
    """Return the part of a guard that lets a unit start only where a resource is active."""
    conditions = "\n".join([f"ConditionPathExists={_marker(resource)}", *(
        f"ConditionPathIsMountPoint={_escaped(each)}" for each in mount_points)])
    return f"""{MARK}{resource}
# Only the cluster starts this unit: 'crm resource start' or 'pcs resource enable'.
# To take the unit out of the cluster's hands: 'mailha guards off'.
[Unit]
{conditions}
# At shutdown Pacemaker stops first, and stops this unit by its own order.
Before=pacemaker.service pacemaker_remote.service
"""


def flaw(machine: Machine, unit: Unit, resource: str) -> str:
    """Return why the guard of a unit is not in force in systemd, "" if it is."""
    if path_of(unit.name) not in unit.files:
        return "systemd does not see its condition, because it has not read the file"
    if unit.outdated:
        return "systemd has read an older version of it, or of another file of the unit"
    marker = _marker(resource)
    conditions = conditions_of(machine, unit.files)
    if marker not in conditions:
        # A condition with "|" is one of several of which any will do, one with "!" the opposite.
        if any(each.lstrip("|! ") == marker for each in conditions):
            return "its condition is weakened by '|' or '!'"
        return "systemd does not see its condition"
    said = (content(machine, unit.name) or "").splitlines()
    if unit.restart not in ("no", "on-failure") and f"Restart={unit.restart}" not in said \
            and "[Service]" in said:
        return f"Restart={unit.restart} is in force"
    if unit.stop_timeout != "infinity" and "TimeoutStopSec=infinity" in said:
        return "its TimeoutStopSec=infinity is not in force"
    return ""


def is_conditional(machine: Machine, unit: Unit, resource: str) -> bool:
    """Return whether a unit still starts only where the resource is active."""
    return _marker(resource) in conditions_of(machine, unit.files)


def conditions_of(machine: Machine, files: Iterable[str]) -> list[str]:
    """Return the values of ConditionPathExists= that are in force, as the files of a unit say it.

    systemctl does not show them. An empty condition takes all those before it away
    (systemd.unit(5)).
    """
    found: list[str] = []
    for path in files:
        try:
            lines = machine.files.read(path).decode("utf-8", "replace").splitlines()
        except (OSError, errors.Failed):
            continue
        for line in lines:
            key, _, value = line.partition("=")
            if key.strip().startswith("Condition") and not value.strip():
                found.clear()
            elif key.strip() == "ConditionPathExists":
                found.append(value.strip())
    return found


def _marker(resource: str) -> str:
    """Return the path of a resource's record as a unit file names it."""
    return _escaped(records.path_of(resource))


def _escaped(path: str) -> str:
    """Return a path as a unit file names it, where "%" begins a specifier."""
    return path.replace("%", "%%")
