# SPDX-License-Identifier: GPL-2.0-or-later
"""List, install and remove guards: the drop-ins that keep units from starting outside the cluster.

A resource installs its guards automatically when it first starts. Installing them in advance
ensures that a unit never runs outside the cluster, not even when its package is installed and
starts it. Guards are removed when the cluster no longer manages a unit, and when the mailha package
is removed.

Each guard names the resource that owns it. A file with the name of a guard but without an owner was
not written by mailha. It is listed, but never changed.
"""

from __future__ import annotations

import shlex
from typing import Callable, Iterable, NamedTuple, Sequence

from mailha.agent.values import Invalid, Name, Words
from mailha.cluster import cib
from mailha.common import errors
from mailha.node.files import FileLock
from mailha.node.machine import Machine
from mailha.node.systemd import SystemdUnavailable, Unit, UnitError
from mailha.products.product import ManagedResource
from mailha.services import guards, records
from mailha.services.service import SYSTEMD

FOREIGN = "?"
"""The owner shown for a file that is named like a guard but does not specify a resource."""

QUERY_TIMEOUT = 10.0
"""Timeout for a systemd query whose result is only displayed, in seconds."""

CIB_TIMEOUT = 3.0
"""Timeout for reading the CIB, in seconds. It is short, because there may be no cluster."""

SYSTEMD_TIMEOUT = 60.0
"""Timeout for any other call to systemd, in seconds. A reload can be slow."""

LOCK_TIMEOUT = 5.0
"""How long to wait for a start or stop that is in progress, in seconds."""

Warn = Callable[[str], None]


class GuardFile(NamedTuple):
    """One drop-in file.

    unit: the guarded unit.
    owner: the resource that owns the guard, or FOREIGN.
    """

    unit: str
    owner: str


class GuardState(NamedTuple):
    """The state of one guard.

    at_boot: whether the unit is enabled, as systemd reports it; "-" if unknown.
    problem: why the guard is not in force, or "" if it is in force.
    is_active: True if its resource is active on this node.
    """

    unit: str
    owner: str
    at_boot: str
    problem: str
    is_active: bool


class GuardedUnit(NamedTuple):
    """A unit that install() has guarded.

    previous_owner: the resource that guarded it before, or "" if it had no guard.
    """

    unit: Unit
    previous_owner: str


# List

def find(machine: Machine) -> list[GuardFile]:
    """Return all guards on this node, sorted by resource and unit. Raises errors.Failed."""
    files = []
    for directory in machine.files.names(guards.DIRECTORY):
        unit = directory[:-len(".d")]
        if directory.endswith(".d") and unit and (owner := _owner(machine, unit)):
            files.append(GuardFile(unit, owner))
    return sorted(files, key=lambda guard: (guard.owner, guard.unit))


def find_ours(machine: Machine) -> list[GuardFile]:
    """Like find(), but without the files that mailha has not written."""
    return [guard for guard in find(machine) if guard.owner != FOREIGN]


def _owner(machine: Machine, unit: str) -> str:
    """Return the resource that owns a unit's guard.

    Returns FOREIGN if the file does not specify a resource, and "" if there is no guard.
    Raises errors.Failed if the guard cannot be read.
    """
    owner = guards.owner(machine, unit)
    if not owner and not machine.files.exists(guards.path_of(unit)):
        return ""
    try:
        return Name().parse(owner)
    except Invalid:
        return FOREIGN


def states(machine: Machine) -> list[GuardState]:
    """Return the state of all guards on this node. Raises errors.Failed."""
    result = []
    systemd_error = ""
    for guard in find(machine):
        try:
            # After one timeout, do not wait for systemd again for each unit.
            at_boot, problem = ("-", systemd_error) if systemd_error else _query(machine, guard)
        except SystemdUnavailable as error:
            at_boot, problem = "-", error.reason
            systemd_error = "systemd is not responding"
        result.append(GuardState(
            guard.unit, guard.owner, at_boot, problem,
            guard.owner != FOREIGN and records.is_active(machine, guard.owner)))
    return result


def _query(machine: Machine, guard: GuardFile) -> tuple[str, str]:
    """Return the at_boot and problem fields for a GuardState. Raises SystemdUnavailable."""
    try:
        unit = machine.systemd.units([guard.unit], timeout=QUERY_TIMEOUT)[guard.unit]
    except UnitError as error:
        return "-", error.reason
    at_boot = unit.enabled or "-"
    if guard.owner == FOREIGN:
        return at_boot, f"{guards.path_of(guard.unit)} is not a mailha guard, and is never changed"
    if unit.load == "masked":
        return at_boot, "the unit is masked, so it cannot be started at all"
    if unit.load != "loaded":
        return at_boot, (f"the unit does not exist (systemd: {unit.load}); it will be guarded when "
                         "it is installed")
    flaw = guards.find_problem(machine, unit, guard.owner)
    return at_boot, f"{flaw}: see 'systemctl cat {shlex.quote(guard.unit)}'" if flaw else ""


def orphans(machine: Machine, owners: Iterable[str]) -> list[str]:
    """Return the guard owners that do not exist as resources in the cluster."""
    try:
        configuration = cib.read(machine, CIB_TIMEOUT)
    except errors.MailhaError:
        return []       # unknown: no cluster is running, or this user is not allowed to query it
    return [name for name in sorted(set(owners) - {FOREIGN})
            if cib.find(configuration, name) is None and not records.is_active(machine, name)]


# Install

def install(machine: Machine, resource: ManagedResource, services: str | None) -> list[GuardedUnit]:
    """Guard the units of a resource.

    services: the value of --services.

    Raises errors.Failed.
    """
    units = resource.product.units_of(machine, _services(resource, services), SYSTEMD_TIMEOUT,
                                      resource)
    with records.lock(machine, resource.name, LOCK_TIMEOUT):
        for unit in units.values():
            _refuse_other_owner(machine, resource, unit.name)
        guarded = [GuardedUnit(unit, guards.owner(machine, unit.name)) for unit in units.values()]
        _write(machine, resource, units)
    return guarded


def running_outside_cluster(machine: Machine, resource: ManagedResource, units: Iterable[Unit]
                            ) -> list[str]:
    """Return the names of the units that are running although the resource is not active here."""
    if records.is_active(machine, resource.name):
        return []
    return [unit.name for unit in units if unit.active not in ("inactive", "failed")]


def _services(resource: ManagedResource, services_option: str | None) -> tuple[str, ...]:
    """Return the services from --services, or else from the resource's 'services' parameter.

    An empty tuple means all services that are installed on this node.
    """
    known_services = resource.product.services
    managers = resource.possible("manager") if resource.product.has("manager") else [SYSTEMD]
    if SYSTEMD not in managers:
        raise errors.Failed(f"'{resource.name}' runs its services without systemd (manager="
                            f"{managers[0]}), so it has no units to guard")
    configured_lists: list[tuple[str, ...]] = resource.possible("services") if resource.cib else []
    if services_option is None:
        if not configured_lists and () == resource.product.parse("services", ""):
            return ()
        if not configured_lists:
            raise errors.Failed(
                f"the services of '{resource.name}' are unknown without the cluster's "
                "configuration",
                remedy="specify them with --services, as in "
                       f"--services {' '.join(list(known_services)[:3])}")
        if len(configured_lists) > 1:
            raise errors.Failed(f"the services of '{resource.name}' depend on a rule",
                                remedy="specify those that it runs on this node with --services")
        return configured_lists[0]
    try:
        names: tuple[str, ...] = Words(allowed=tuple(known_services)).parse(services_option)
    except Invalid as error:
        raise errors.Failed(f"--services: {error}",
                            remedy="use the same names as in the 'services' parameter") from None
    unknown = [name for name in names if configured_lists and () not in configured_lists
               and not any(name in services for services in configured_lists)]
    if unknown:
        raise errors.Failed(
            f"'{resource.name}' does not run {', '.join(unknown)}: with a guard, that unit could "
            "never start", remedy="specify only services from its 'services' parameter")
    return names


def _refuse_other_owner(machine: Machine, resource: ManagedResource, unit: str) -> None:
    """Refuse a unit that is guarded for another resource. Two resources never share a service."""
    owner = _owner(machine, unit)
    if owner in ("", resource.name):
        return
    if owner == FOREIGN:
        raise errors.Failed(f"{guards.path_of(unit)} exists and is not a mailha guard",
                            remedy="find out where it comes from, and rename it")
    is_configured = resource.cib is not None and cib.find(resource.cib, owner) is not None
    if is_configured or records.is_active(machine, owner):
        raise errors.Failed(
            f"{unit} is guarded for the resource '{owner}', which "
            + ("still exists in the cluster" if is_configured else "is active on this node"),
            remedy="list each service in only one resource: compare the 'services' parameters of "
                   f"'{owner}' and '{resource.name}'; then run 'mailha guards off {owner}'")


def _write(machine: Machine, resource: ManagedResource, units: dict[str, Unit]) -> None:
    """Write the guards, and verify that those of loaded units are in force."""
    services = {name: resource.product.services[name].run_by(unit) for name, unit in units.items()}
    absent = [service for name, service in services.items() if units[name].load != "loaded"]
    loaded = [service for name, service in services.items() if units[name].load == "loaded"]
    changed = [guards.install(machine, service, resource.name) for service in absent]
    if any(changed):
        # Reload now, because the package that later installs such a unit might start it without a
        # reload.
        machine.systemd.reload(timeout=SYSTEMD_TIMEOUT)
    guards.prepare(machine, loaded, resource.name, timeout=SYSTEMD_TIMEOUT)


# Remove

def remove(machine: Machine, files: Sequence[GuardFile], warn: Warn, *, force: bool) -> bool:
    """Remove guards, and reload systemd. Return False if systemd is not running.

    force: if a resource is active or locked, warn instead of refusing.

    Raises errors.MailhaError.
    """
    owners = sorted({guard.owner for guard in files})
    locks = []
    try:
        for owner in owners:
            locks += _lock(machine, owner, warn, force=force)
        for owner in owners:
            _refuse_active(machine, owner, warn, force=force)
        for guard in files:
            guards.uninstall(machine, guard.unit)
        return _reload(machine)
    finally:
        for lock in locks:
            lock.release()


def _lock(machine: Machine, owner: str, warn: Warn, *, force: bool) -> list[FileLock]:
    """Lock a resource, so that it cannot start or stop meanwhile."""
    try:
        return [records.lock(machine, owner, LOCK_TIMEOUT)]
    except errors.MailhaError as error:
        if not force:
            raise
        warn(f"{error.reason}; continuing because of --force")
        return []


def _refuse_active(machine: Machine, owner: str, warn: Warn, *, force: bool) -> None:
    """Refuse to remove the guards of a resource that is active on this node."""
    if not records.is_active(machine, owner):
        return
    reason = (f"'{owner}' is active on this node: without the guards, systemd restarts its "
              "services by itself and kills them during a long stop")
    if not force:
        raise errors.Failed(reason,
                            remedy="stop it first ('crm resource stop' or 'pcs resource disable') "
                                   "or move it away; --force removes the guards anyway")
    warn(reason)


def _reload(machine: Machine) -> bool:
    """Reload systemd. Return False if it is not running."""
    if not machine.systemd.running():
        return False
    try:
        machine.systemd.reload(timeout=SYSTEMD_TIMEOUT)
    except errors.MailhaError as error:
        raise errors.Failed(f"the guards are removed, but systemd still has them loaded: "
                            f"{error.reason}", remedy="run 'systemctl daemon-reload'") from None
    return True


def describe_removed(machine: Machine, guard: GuardFile) -> str:
    """Describe a unit after its guard has been removed.

    The unit may still be unable to start, if another file sets the same condition as the guard did.
    """
    try:
        unit = machine.systemd.units([guard.unit], timeout=SYSTEMD_TIMEOUT)[guard.unit]
    except errors.MailhaError as error:
        return f"guard removed; {error.reason}"
    if guards.is_conditional(machine, unit, guard.owner):
        return ("guard removed, but another file has the same condition: see 'systemctl cat "
                f"{shlex.quote(guard.unit)}'")
    if unit.enabled == "enabled":
        return "guard removed; it is enabled at boot"
    return "guard removed"
