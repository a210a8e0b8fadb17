# SPDX-License-Identifier: GPL-2.0-or-later
"""How the services of BlueMind are found on a node: the names of their units, and their programs
outside of these.

Debian's postgresql.service and postfix.service run only /bin/true and stay "active (exited)"
whatever happens to the daemons. These run in postgresql@VERSION-main.service and, up to Debian 12,
postfix@-.service. A resource that monitored the first would never notice a failure.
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
from mailha.services.service import Searched, Service

_POSTGRESQL_PORT = 5432
_CLUSTERS = "/etc/postgresql"
_INSTANCES = {"postfix.service": ("postfix@-.service",)}
# Units that may want an instance of a template, and the directories with the links for that.
_WANTING_UNITS = ("bluemind.target", "bm-cyrus-imapd.service", "multi-user.target")
_UNIT_DIRECTORIES = ("/etc/systemd/system", "/lib/systemd/system", "/usr/lib/systemd/system")
_CYRUS_PROGRAMS = [f"{home}/{name}" for home in (*PROGRAM_DIRECTORIES, "/usr/sbin")
                   for name in (*MASTERS, *DAEMONS)]


def find(machine: Machine, services: Mapping[str, Service], timeout: float
         ) -> dict[str, Unit]:
    """Return the unit of each service; its load state is "not-found" if there is none.

    timeout: seconds for the query to systemd. Raises SystemdUnavailable.
    """
    names = {name: candidates(machine, service) for name, service in services.items()}
    seen = machine.systemd.units(list(dict.fromkeys(
        each for candidate in names.values() for each in candidate)), timeout=timeout)
    found = {name: _choose(each, seen) for name, each in names.items()}
    for name, service in services.items():
        if service.wanted and not _is_wanted(machine, service.unit):
            found[name] = Unit(service.unit, "not-found", "inactive", "dead")
    return found


def candidates(machine: Machine, service: Service) -> list[str]:
    """Return the names that a service's unit may have, the best first."""
    found: list[str] = []
    for unit in (service.unit, *service.other_units):
        if unit == "postgresql.service":
            found += [f"postgresql@{version}-{cluster}.service"
                      for version, cluster in _clusters(machine)]
        found += [*_INSTANCES.get(unit, ()), unit]
    return found


def _is_wanted(machine: Machine, unit: str) -> bool:
    """Tell whether another unit wants this instance of a template."""
    return any(unit in machine.files.names(f"{place}/{who}.wants")
               for place in _UNIT_DIRECTORIES for who in _WANTING_UNITS)


def _clusters(machine: Machine) -> list[tuple[str, str]]:
    """Return version and name of Debian's clusters of PostgreSQL, the newest first.

    Those on BlueMind's port stand before all others: Debian makes a new cluster, on the next free
    port, when the package of a new version is installed.
    """
    versions = sorted((each for each in machine.files.names(_CLUSTERS)
                       if each.replace(".", "", 1).isdigit()),
                      key=lambda text: [int(part) for part in text.split(".")], reverse=True)
    found = [(version, cluster) for version in versions
             for cluster in machine.files.names(f"{_CLUSTERS}/{version}")]
    return sorted(found, key=lambda each: _port(machine, *each) != _POSTGRESQL_PORT)


def _port(machine: Machine, version: str, cluster: str) -> int:
    """Return the port of a cluster, PostgreSQL's default if its file is missing or sets none."""
    try:
        content = machine.files.read(f"{_CLUSTERS}/{version}/{cluster}/postgresql.conf")
    except (OSError, errors.MailhaError):
        return _POSTGRESQL_PORT
    found = _POSTGRESQL_PORT
    for line in content.decode("utf-8", "replace").splitlines():
        words = line.partition("#")[0].replace("=", " ").split()
        if words[:1] == ["port"] and len(words) > 1 and words[1].isascii() and words[1].isdigit():
            found = int(words[1][:6])
    return found


def _choose(names: list[str], seen: dict[str, Unit]) -> Unit:
    """Return the first existing unit of a service that does not only group others."""
    present = [seen[name] for name in names if seen[name].load != "not-found"]
    for unit in present:
        if "@" not in unit.name:
            return unit
        # An instance of a template exists under every name; it counts only if the plain unit runs
        # nothing.
        plain = next((each for each in present if each.name
                      == unit.name.partition("@")[0] + ".service"), None)
        if plain is None or plain.only_groups:
            return unit
    return present[0] if present else seen[names[-1] if "@" in names[0] else names[0]]


# Processes outside of their units

def programs(machine: Machine, name: str) -> list[Searched]:
    """Return the programs by which processes of a service are found outside of its unit.

    They are started so by hand, or by an init script without systemd. Only Cyrus, Postfix and
    PostgreSQL have such programs; BlueMind's Java services are identified by their class.
    """
    if name == "cyrus":
        # Another Cyrus on this node has another configuration file.
        return [Searched(path, "-C", CYRUS_FILE, CYRUS_FILE) for path in _CYRUS_PROGRAMS]
    if name == "postfix":
        return [Searched(path) for path in POSTFIX_PROGRAMS]
    if name == "postgresql":
        paths = ["/usr/bin/postgres", *(
            form.format(base, version) for base, form in POSTGRESQL_PROGRAMS
            for version in machine.files.names(base)
            if base != "/usr" or version.startswith("pgsql"))]
        return [Searched(path, "-D", "", POSTGRESQL_DATA) for path in paths]
    return []


def mounted_here(machine: Machine, directories: Mapping[str, Sequence[str]],
                 timeout: float) -> frozenset[str]:
    """Return the shared directories that are mounted on this node.

    Elsewhere the programs above are the node's own, which cannot touch the data. timeout: seconds
    for all directories. One that cannot be checked counts as mounted: to overlook a process that
    writes is worse than to suspect one. After the first disk that does not answer no other is
    checked, because a probe has one minute for all that it does.
    """
    deadline = machine.clock.monotonic() + timeout
    found = set()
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
        found.add(path)
    return frozenset(found)


def may_touch(directories: Mapping[str, Sequence[str]], here: frozenset[str], name: str) -> bool:
    """Tell whether a service may use data that is mounted here.

    A service without a directory of its own may use any of them.
    """
    own = [path for path, users in directories.items() if name in users] or list(directories)
    return any(path in here for path in own)
