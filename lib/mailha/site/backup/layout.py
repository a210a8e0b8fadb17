# SPDX-License-Identifier: GPL-2.0-or-later
"""The paths that a backup covers and the resources that it stops, in any cluster."""

from __future__ import annotations

import os
import time
from fnmatch import fnmatch
from typing import Callable, Collection, Iterator, NamedTuple, Sequence

from mailha.cluster import constraints
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.cluster.cloud_agents import ADDRESS_MOVERS
from mailha.cluster.disks import FILESYSTEM, filesystems
from mailha.cluster.guard import AGENT as FENCING_GUARD
from mailha.cluster.pacemaker import Status
from mailha.common import errors
from mailha.node import mounts, systemd
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.products.catalog import of_resource
from mailha.products.database_servers import PACEMAKER
from mailha.products.dumps import DUMPS, client_command, kind_of, sqlite
from mailha.services import contents
from mailha.services.clients import CLIENTS_AGENT, LIST_NAME
from mailha.services.contents import JOBS, MOUNTS_AGENT, SERVICES_AGENT, Contents
from mailha.site.addresses import addresses
from mailha.site.agents import unit_guards
from mailha.site.inventory.places import topmost
from mailha.site.model import mail_service
from mailha.site.model.model import STORAGE, SYNC
from mailha.site.records import spare
from mailha.sync.profiles import PROFILES

UNIT = "mailha-backup"
"""The name of the transient service that exists during a backup, and of its constraint."""

DIRECTORY = "/var/backups/mailha/dumps"
"""The dumps are on the node's local disk, so that they take no space on the mail disk."""

SQLITE_COPIES = f"{DIRECTORY}/{sqlite.NAME}.tar"

RESTORE_BAN = "mailha-restore"
"""The constraint that keeps the services stopped during a restore. It does not expire."""

OF_RESTORE = (".mailha-restore", ".before-restore-", ".undone-restore-")
"""The beginnings of the names of a restore's directories at the top of a disk."""

CONFIGURATION = ("/etc", "/usr/local")

QUERY_TIMEOUT = 30.0

_NON_SERVICE_AGENTS = (FILESYSTEM, MOUNTS_AGENT, STORAGE, SYNC, CLIENTS_AGENT)

_TIME_FORMAT = "%Y-%m-%d %H:%M:%SZ"


class BackupResources(NamedTuple):
    """The resources that matter for a backup.

    members: the mail server, its dependencies, and the resources colocated with them.
    disks: the resources that mount its data.
    services: the resources that --stop stops.
    jobs: cron and timers. They are not stopped, because one of them may have started the backup.
    foreign: the mount points of other mail servers.
    """

    members: list[Resource]
    disks: list[Resource]
    services: list[str]
    jobs: list[str]
    foreign: list[str]

    @property
    def unstoppable(self) -> list[str]:
        """The servers and databases that a disk depends on, so that they keep running."""
        return [member.identifier for member in self.members
                if of_resource(member) and member.identifier not in self.services]


class DatabaseDump(NamedTuple):
    """A database to dump.

    name: the name of its unit or resource.
    command: writes the dump to the path in the environment variable "file".
    """

    name: str
    file: str
    command: list[str]


def group_members(cib: Cib, server: str) -> set[str]:
    """Return a mail server, its dependencies, and the resources colocated with them."""
    needed = constraints.needed_by(cib, [server])
    names: set[str] = set()
    for resource in all_resources(cib):
        # A database may have a group of its own, which is only ordered before the mail server.
        if resource.identifier in needed - names and not resource.is_cloned:
            names |= constraints.on_same_node(cib, resource.identifier)
    return names


def resources(cib: Cib, server: str) -> BackupResources:
    """Return the resources of a mail server. Raises errors.Failed if a backup cannot cover it."""
    uncloned = [resource for resource in all_resources(cib) if not resource.is_cloned]
    colocated = group_members(cib, server)
    members = [resource for resource in uncloned if resource.identifier in colocated]
    local = {resource.identifier for resource in filesystems(cib)}
    disks = [resource for resource in members
             if resource.identifier in local or resource.agent == MOUNTS_AGENT]
    if not disks:
        raise errors.Failed(f"the cluster mounts no disk exclusively for '{server}', so the "
                            "location of the mail is unknown",
                            remedy="use 'mailha here && PROGRAM'")
    needed_by_disks = constraints.needed_by(cib, [disk.identifier for disk in disks])
    jobs = [resource.identifier for resource in members
            if resource.agent == SERVICES_AGENT and resource.value("part") == JOBS]
    services = [resource.identifier for resource in members
                if resource.identifier not in (*needed_by_disks, *jobs)
                and resource.agent not in _NON_SERVICE_AGENTS
                and not addresses.stays_during_backup(resource)
                and resource.type not in ADDRESS_MOVERS
                and resource.type != FENCING_GUARD.name and resource.standard != "stonith"]
    foreign = []
    for other in mail_service.find_all(cib):
        if other.server not in colocated:
            foreign += [directory.rstrip("/") for directory in other.directories]
    return BackupResources(members, disks, services, jobs, foreign)


def node_with_disks(status: Status, disks: Sequence[Resource]) -> str:
    """Return the node that has all disks. Raises errors.Failed if there is none."""
    places = {disk.identifier: status.places.get(disk.identifier, set()) & set(status.online)
              for disk in disks if not disk.is_stopped}
    for name, nodes in places.items():
        if not nodes or name in status.changing:
            raise errors.Failed(f"'{name}' is {'moving' if nodes else 'not mounted on any node'}",
                                remedy="'mailha status' shows why")
    nodes = set().union(*places.values())
    if len(nodes) != 1:
        where = ", ".join(f"'{name}' on {min(place)}" for name, place in places.items())
        raise errors.Failed(f"no node has all mail disks: {where or 'they are stopped'}",
                            remedy="'mailha check' shows how to keep them on one node")
    return nodes.pop()


def require_stoppable(status: Status, server: str, stopped: Sequence[str], or_else: str = ""
                      ) -> None:
    """Raise errors.Failed unless a ban would stop the mail server. or_else: a second remedy."""
    if server not in stopped:
        raise errors.Failed(f"stopping '{server}' would also unmount a disk",
                            remedy=f"order the disks before the services{or_else}")
    if unmanaged := [name for name in stopped if name in status.unmanaged]:
        raise errors.Failed(f"'{unmanaged[0]}' is unmanaged, so Pacemaker would not stop it",
                            remedy=f"end the maintenance{or_else}")


def read_site_list(machine: Machine) -> Contents:
    """Return the site list, or an empty list if the cluster has none. Raises errors.Failed."""
    try:
        return contents.read(machine)
    except errors.NotInstalled:
        return Contents()


def disk_points(machine: Machine, disks: Sequence[Resource]) -> dict[str, str]:
    """Return those mount_points() that have a Filesystem resource."""
    def real(path: str) -> str:
        return os.path.realpath(machine.root + path)[len(machine.root):]

    return {real(disk.value("directory")): real(disk.value("device"))
            if {"bind", "rbind"} & set(disk.value("options").split(",")) else ""
            for disk in disks if disk.agent == FILESYSTEM and not disk.is_stopped}


def mount_points(machine: Machine, disks: Sequence[Resource], site: Contents) -> dict[str, str]:
    """Return each directory that the cluster has mounted, with its source if it is a bind mount."""
    # Leave out a directory of the site that is not mounted yet: the backup finds its data under
    # the mount point of the disk.
    mounted = mounts.mounts(machine).points()
    return {**{point: source for point, source in site.mounts.items() if point in mounted},
            **disk_points(machine, disks)}


def has_data(point: str) -> bool:
    """Return False for the mount point of a disk that only holds the sources of bind mounts."""
    return not point.startswith("/var/lib/mailha")


def data(machine: Machine, points: dict[str, str]) -> list[str]:
    """Return paths that cover the disks exactly once, with each directory at its usual path."""
    sources = set(filter(None, points.values()))
    # A mount below another one is named too, for programs that stay on one file system.
    return sorted(path for point, source in points.items()
                  for path in ([point] if source else _around(machine, point, sources)))


def _around(machine: Machine, path: str, omitted: Collection[str]) -> Iterator[str]:
    """Yield paths that cover a directory, apart from some directories in it."""
    if not any(mounts.is_at_or_below(directory, path) for directory in omitted):
        yield path
    elif path not in omitted:
        for name in sorted(set(machine.files.names(path)) - {"lost+found"}):
            # The list of clients also has a temporary file.
            if LIST_NAME not in name and name != spare.KEYS:
                yield from _around(machine, f"{path}/{name}", omitted)


def configuration(machine: Machine, members: Sequence[Resource], site: Contents) -> list[str]:
    """Return the configuration paths: /etc, and all other paths that config-sync would copy."""
    paths = [*CONFIGURATION, *site.files]
    for resource in members:
        if resource.provider == "mailha" and resource.type in PROFILES:
            paths += [*PROFILES[resource.type].directories, *PROFILES[resource.type].files]
        elif resource.agent == SYNC:
            paths += resource.value("include").replace(",", " ").split()
    return sorted(path for path in topmost(path.rstrip("/") for path in paths)
                  if os.path.lexists(machine.root + path))


def paths(machine: Machine, members: Sequence[Resource], site: Contents, points: dict[str, str],
          foreign: Collection[str] = ()) -> list[str]:
    """Return all paths that are passed to the backup program. foreign: see BackupResources."""
    moving = data(machine, points)
    local: list[str] = []
    for path in configuration(machine, members, site):
        local += _around(machine, path, foreign)
    return [*moving, *(path for path in local if not is_within(path, moving)), DIRECTORY]


def databases(machine: Machine, members: Sequence[Resource], site: Contents) -> list[DatabaseDump]:
    """Return the databases running here, and the site's databases that should be running."""
    running = systemd.list_units(machine.children, "--state=running", "--",
                                 *(pattern for dump in DUMPS for pattern in dump.units),
                                 timeout=QUERY_TIMEOUT)
    units = {*(unit.name for unit in running),
             *(unit.name for unit in site.units if unit.daemon)}
    if site.group:      # with a site list, a database outside it belongs to the machine
        patterns = [*map(unit_guards.pattern, site.guarded), *(unit.name for unit in site.units)]
        units = {unit for unit in units if any(fnmatch(unit, pattern) for pattern in patterns)}
    result = []
    for dump in DUMPS:
        names = [unit.removesuffix(".service") for unit in sorted(units)
                 if any(fnmatch(unit, pattern) for pattern in dump.units)]
        others = []
        for resource in members:
            if not names and resource.type in dump.agents:
                names = [dump.name]
                others = [PACEMAKER, f"{resource.value('unit').removesuffix('.service')}.service"]
        result += [DatabaseDump(name, f"{DIRECTORY}/{name}.{dump.suffix}",
                                client_command(machine, dump, "dump", name, others))
                   for name in names]
    return result


def sqlite_dump(machine: Machine, saved: Sequence[str], omitted: Sequence[str]) -> DatabaseDump:
    """Return the dump of the SQLite databases in the saved paths, apart from those omitted."""
    tops = [machine.root + path for path in saved if path != DIRECTORY]
    skipped = [machine.root + os.path.normpath(path) for path in omitted]
    for path in saved:      # no restore uses what another one has set aside
        names = machine.files.names(path) if os.path.isdir(machine.root + path) else []
        skipped += [f"{machine.root}{path}/{name}" for name in names if name.startswith(OF_RESTORE)]
        if os.path.basename(path).startswith(OF_RESTORE):
            skipped.append(machine.root + path)
    return DatabaseDump(sqlite.NAME, SQLITE_COPIES, sqlite.command(tops, skipped))


def without(dumps: Sequence[DatabaseDump], names: Collection[str], warn: Callable[[str], None]
            ) -> list[DatabaseDump]:
    """Leave out the dumps that --no-dump names. Raises errors.Failed for a misspelt name.

    A database that has been removed only causes a warning, so that the nightly backup goes on.
    """
    present = [dump.name for dump in dumps]
    listing = f"the databases are: {', '.join(present) or 'none'}"
    for name in names:
        if name in present:
            continue
        problem = f"--no-dump: there is no database '{errors.printable(name)}'"
        if not kind_of(name):
            raise errors.Failed(problem, remedy=listing)
        warn(f"{problem}; {listing}")
    return [dump for dump in dumps if dump.name not in names]


def ban_name(cib: Cib, task: str, resource: str) -> str:
    """Return the name of the ban for a resource. task: UNIT or RESTORE_BAN.

    Each of several mail servers has its own ban, which the task of another one must not lift.
    """
    for mail in mail_service.find_all(cib):
        if mail.has_buddies and any(member.identifier == resource for member in mail.members):
            return f"{task}-of-{mail.group}"
    return task


def ban(services: Collection[str], until: float, name: str = UNIT) -> str:
    """Return the constraint that bans these resources from all nodes until the given time.

    Unlike target-role it expires, so the mail services start again if this node dies.
    """
    return constraints.ban(name, services, ban_end(until, name))


def restore_ban(services: Collection[str], name: str) -> str:
    """Return the constraint that bans these resources from all nodes until it is deleted."""
    any_node = f'<expression id="{name}-all" attribute="#uname" operation="defined"/>'
    return constraints.ban(name, services, any_node)


def ban_end(until: float, name: str = UNIT) -> str:
    """Return the element that holds the expiry time of that constraint."""
    return (f'<date_expression id="{name}-end" operation="lt" '
            f'end="{time.strftime(_TIME_FORMAT, time.gmtime(until))}"/>')


def banned(cib: Cib, now: float, name: str) -> set[str]:
    """Return the resources that a backup keeps stopped at this time."""
    end, services = cib.by_id(f"{name}-end"), cib.by_id(f"{name}-services")
    if end is None or services is None \
            or end.get("end", "") <= time.strftime(_TIME_FORMAT, time.gmtime(now)):
        return set()
    return {reference.get("id", "") for reference in services}
