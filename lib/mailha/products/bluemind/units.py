# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the units of BlueMind's services, and their processes outside these units.

Debian's postgresql.service and postfix.service only run /bin/true, and stay "active (exited)"
whatever happens to the daemons. The daemons run in postgresql@VERSION-main.service and, up to
Debian 12, in postfix@-.service. A resource that monitored the wrapper units would never notice a
failure. bm-postgresql.service is not public: it may run the server, or be one more wrapper.
"""

from __future__ import annotations

from typing import Mapping, Sequence

from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.node.systemd import Unit
from mailha.products.bluemind.profile import (CYRUS_FILE, POSTFIX_PROGRAMS, POSTGRESQL_DATA,
                                              POSTGRESQL_PROGRAMS, RELEASES)
from mailha.products.cyrus.profile import DAEMONS, MASTERS, PROGRAM_DIRECTORIES
from mailha.services import data
from mailha.services.service import ProgramPattern, Service

_POSTGRESQL_PORT = 5432
_CLUSTERS = "/etc/postgresql"
_INSTANCES = {"postfix.service": ("postfix@-.service",)}
# Units that may want an instance of a template, and the directories with the links for that.
_WANTING_UNITS = ("bluemind.target", "bm-cyrus-imapd.service", "multi-user.target")
_UNIT_DIRECTORIES = ("/etc/systemd/system", "/lib/systemd/system", "/usr/lib/systemd/system")
_CYRUS_PROGRAMS = [f"{directory}/{name}" for directory in (*PROGRAM_DIRECTORIES, "/usr/sbin")
                   for name in (*MASTERS, *DAEMONS)]


def find(machine: Machine, services: Mapping[str, Service], timeout: float
         ) -> dict[str, Unit]:
    """Return the unit of each service; its load state is "not-found" if there is none.

    timeout: the timeout for the query to systemd, in seconds.

    Raises SystemdUnavailable.
    """
    names = {name: candidates(machine, service) for name, service in services.items()}
    units = machine.systemd.units(list(dict.fromkeys(
        unit_name for candidate in names.values() for unit_name in candidate)), timeout=timeout)
    chosen = {name: _choose(machine, unit_names, units) for name, unit_names in names.items()}
    for name, service in services.items():
        if service.wanted and not _is_wanted(machine, service.unit):
            chosen[name] = Unit(service.unit, "not-found", "inactive", "dead")
    return chosen


def candidates(machine: Machine, service: Service) -> list[str]:
    """Return the names that a service's unit may have, in order of preference."""
    names: list[str] = []
    for unit in (service.unit, *service.other_units):
        if unit == "postgresql.service":
            names += [f"postgresql@{version}-{cluster}.service"
                      for version, cluster in _clusters(machine)]
        names += [*_INSTANCES.get(unit, ()), unit]
        if unit == "postgresql.service":
            names += _versioned_units(machine)
    return names


def _versioned_units(machine: Machine) -> list[str]:
    """Return the units of PostgreSQL's own RPMs, the newest first."""
    versions = [name.removeprefix("pgsql-") for name in machine.files.names("/usr")]
    return [f"postgresql-{version}.service"
            for version in sorted(filter(str.isdecimal, versions), key=int, reverse=True)]


def _is_wanted(machine: Machine, unit: str) -> bool:
    """Return True if another unit wants this instance of a template."""
    return any(unit in machine.files.names(f"{directory}/{parent}.wants")
               for directory in _UNIT_DIRECTORIES for parent in _WANTING_UNITS)


def _clusters(machine: Machine) -> list[tuple[str, str]]:
    """Return the version and name of each Debian PostgreSQL cluster, the newest first.

    Clusters on BlueMind's port come before all others, because Debian creates a new cluster on the
    next free port when a new version is installed.
    """
    versions = sorted((name for name in machine.files.names(_CLUSTERS)
                       if name.replace(".", "", 1).isdigit()),
                      key=lambda text: [int(part) for part in text.split(".")], reverse=True)
    clusters = [(version, cluster) for version in versions
                for cluster in machine.files.names(f"{_CLUSTERS}/{version}")]
    return sorted(clusters, key=lambda cluster: _port(machine, *cluster) != _POSTGRESQL_PORT)


def _port(machine: Machine, version: str, cluster: str) -> int:
    """Return a cluster's port, or PostgreSQL's default if its file is missing or sets no port."""
    try:
        content = machine.files.read(f"{_CLUSTERS}/{version}/{cluster}/postgresql.conf")
    except (OSError, errors.MailhaError):
        return _POSTGRESQL_PORT
    port = _POSTGRESQL_PORT
    for line in content.decode("utf-8", "replace").splitlines():
        words = line.partition("#")[0].replace("=", " ").split()
        if words[:1] == ["port"] and len(words) > 1 and words[1].isascii() and words[1].isdigit():
            port = int(words[1][:6])
    return port


def _is_wrapper(machine: Machine, unit: Unit) -> bool:
    """Return True if a unit holds no server, but only starts or groups other units."""
    if unit.kind != "oneshot" or unit.is_wrapper:
        return unit.is_wrapper
    # A oneshot unit can also leave the server behind in its own control group.
    starts_server = any("pg_ctl" in " ".join(command) for command in unit.commands)
    return not starts_server and not (unit.active == "active" and unit.control_group
                                      and machine.cgroups.populated(unit.control_group))


def _choose(machine: Machine, names: list[str], units: dict[str, Unit]) -> Unit:
    """Return the first existing unit of a service that is not just a wrapper for other units."""
    present = [units[name] for name in names if units[name].load != "not-found"]
    for unit in present:
        if _is_wrapper(machine, unit):
            continue
        if "@" not in unit.name:
            return unit
        # systemd reports an instance of a template as loaded under any name. So choose the instance
        # only if the unit without "@" is missing or is a wrapper that runs nothing.
        plain = next((candidate for candidate in present if candidate.name
                      == unit.name.partition("@")[0] + ".service"), None)
        if plain is None or _is_wrapper(machine, plain):
            return unit
    return present[0] if present else units[names[-1] if "@" in names[0] else names[0]]


# Processes outside their units

def programs(machine: Machine, name: str) -> list[ProgramPattern]:
    """Return the programs that identify a service's processes outside its unit.

    Such processes were started by hand, or by an init script without systemd. Only Cyrus, Postfix
    and PostgreSQL need this. BlueMind's Java services are identified by their class.
    """
    if name == "cyrus":
        # Any other Cyrus instance on this node uses a different configuration file.
        return [ProgramPattern(path, "-C", CYRUS_FILE, CYRUS_FILE) for path in _CYRUS_PROGRAMS]
    if name == "postfix":
        return [ProgramPattern(path) for path in POSTFIX_PROGRAMS]
    if name == "postgresql":
        paths = ["/usr/bin/postgres", *(
            pattern.format(base, version) for base, pattern in POSTGRESQL_PROGRAMS
            for version in machine.files.names(base)
            if base != "/usr" or version.startswith("pgsql"))]
        return [ProgramPattern(path, "-D", "", POSTGRESQL_DATA) for path in paths]
    return []


def mounted_here(machine: Machine, directories: Mapping[str, Sequence[str]],
                 timeout: float) -> frozenset[str]:
    """Return the shared directories that are mounted on this node.

    If the data is not mounted here, processes that match programs() belong to the node itself and
    cannot access the data.

    A directory that cannot be checked counts as mounted, because overlooking a process that writes
    to the data is worse than a false alarm. Once one disk has timed out, the others count as
    mounted without a check, because a probe has only one minute.

    timeout: the total time for all directories, in seconds.
    """
    deadline = machine.clock.monotonic() + timeout
    mounted = set()
    for path in directories:
        left = deadline - machine.clock.monotonic()
        try:
            if left > 0:
                data.require(machine, path, timeout=left)
        except data.NotMounted:
            if not any(mounts.is_mountpoint(machine, part)
                       for part in RELEASES[0].parts.get(path, ())):
                continue
        except errors.MailhaError:
            deadline = machine.clock.monotonic()
        mounted.add(path)
    return frozenset(mounted)


def may_touch(directories: Mapping[str, Sequence[str]], mounted: frozenset[str], name: str) -> bool:
    """Return True if the service may use data that is mounted on this node.

    A service that is not listed for any directory may use all of them.
    """
    used = [path for path, users in directories.items() if name in users] or list(directories)
    return any(path in mounted for path in used)
