# SPDX-License-Identifier: GPL-2.0-or-later
"""Find everything on this machine that is not the operating system.

No mail program's configuration is parsed, because countless settings can name a path. Instead, the
few places where data can be are searched. Elsewhere a path moves if a file of the site names it.
"""

from __future__ import annotations

import glob
import os
import sys
import re
from dataclasses import dataclass, field, replace
from itertools import product
from typing import Any, Iterable, Sequence

from mailha.agent import loading
from mailha.common import errors
from mailha.node import mounts, selinux
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.services import contents, guards
from mailha.site.docker import engine
from mailha.site.inventory import docker_storage, machine_services, plugins, units, used_paths
from mailha.site.inventory.packages import BASE, MACHINE, SITE, PackageDatabase
from mailha.site.inventory.places import (ALWAYS_MOVING, PARENTS, SYSTEM_DIRECTORIES, SitePaths,
                                          has_users, is_volume, matches, read_text, topmost)
from mailha.site.inventory.units import InventoryUnit
from mailha.sync import own_files
from mailha.sync.account_files import administrators
from mailha.sync.selection import Selection

_NO_DATA = ("/dev", "/proc", "/sys", "/run", "/tmp", "/etc", "/root", "/var/tmp", "/var/log",
            "/var/cache", "/var/spool/postfix", "/var/lib/postfix", "/var/lib/mailha",
            *SYSTEM_DIRECTORIES)
"""These directories do not move, even if a service writes to a file in them."""

_CONTAINER = re.compile(r"(?:docker|libpod|crio|cri-containerd)[-/]([0-9a-f]{12})[0-9a-f]{52}|"
                        r"lxc\.payload[./]([^/]+)")


@dataclass
class Inventory:
    """The site on one machine.

    units: the site's units.
    staying: the units that belong to the machine, and do not move.
    related: the site's units and all other units in their packages.
    directories, files: see SitePaths.
    volumes: separate disks at or below these directories.
    network: network mounts, which must be the same on both nodes.
    kept: the paths that stay on the machine although they could belong to the site.
    excluded, owned, packages: see Contents.
    plugins: the other packages that the standby needs; see mailha.site.inventory.plugins.
    reassigned: the source packages that are assigned to the machine.
    strays: listeners that no unit has started, so that they would be missing after a failover.
    containers: the running containers that do not move.
    selinux: True if SELinux is enforcing.
    both: the services that logins need. They run on both nodes, with the site's settings.
    used: the directories that move only because a file of the site names them.
    missing: the paths that cannot move, each with a file of the site that names it.
    behind: the administrator's other files and directories that stay.
    minor: the directories of packages that have neither a service nor any data.
    snap_data: the data of the site's snaps, which cannot move.
    """

    units: list[InventoryUnit] = field(default_factory=list)
    staying: list[InventoryUnit] = field(default_factory=list)
    related: list[str] = field(default_factory=list)
    directories: list[str] = field(default_factory=list)
    files: list[str] = field(default_factory=list)
    volumes: list[str] = field(default_factory=list)
    network: list[str] = field(default_factory=list)
    kept: list[str] = field(default_factory=list)
    excluded: list[str] = field(default_factory=list)
    owned: list[str] = field(default_factory=list)
    packages: list[str] = field(default_factory=list)
    plugins: list[str] = field(default_factory=list)
    reassigned: list[str] = field(default_factory=list)
    strays: list[str] = field(default_factory=list)
    containers: list[str] = field(default_factory=list)
    selinux: bool = False
    both: list[str] = field(default_factory=list)
    used: list[str] = field(default_factory=list)
    missing: dict[str, str] = field(default_factory=dict)
    behind: list[str] = field(default_factory=list)
    minor: list[str] = field(default_factory=list)
    snap_data: list[str] = field(default_factory=list)

    @classmethod
    def of(cls, members: dict[str, Any]) -> Inventory:
        """Rebuild an inventory from the result of dataclasses.asdict()."""
        return cls(**{**members, **{name: [InventoryUnit(**unit) for unit in members[name]]
                                    for name in ("units", "staying")}})


def collect(machine: Machine, database: PackageDatabase, all_units: Sequence[InventoryUnit], *,
            stays: Sequence[str] = (), both: Sequence[str] = (), moves: Sequence[str] = (),
            taken: Sequence[str] = (), system_users: bool = False, with_docker: bool = False,
            of_server: Sequence[str] = ()) -> Inventory:
    """Return the inventory of this machine.

    all_units: all units on the machine.
    stays: units, packages and paths that belong to the machine.
    both: units that run on both nodes.
    moves: additional directories that move.
    taken: directories that the cluster already mounts.
    system_users: True if the mail users are system accounts.
    with_docker: True if Docker is the mail server.
    of_server: units of the mail server that look like the machine's, such as its firewall.

    Raises errors.Failed.
    """
    result = Inventory(selinux=selinux.mode(machine) == selinux.ENFORCING)
    _classify_units(machine, database, all_units, result, stays, both, of_server)
    table = docker_storage.machine_mounts(machine) if with_docker else mounts.mounts(machine)
    result.network = sorted({mount.mount_point for mount in table if mounts.kind_of(mount.fstype)
                             in (mounts.NFS, mounts.NETWORK, mounts.CLUSTER)
                             and not is_within(mount.mount_point, ["/run", "/proc", "/root"])})
    # pip's environment stays, and so does the Python that it links to.
    programs = [os.path.realpath(loading.LIBRARY), sys.executable, os.path.realpath(sys.executable),
                *(path for unit in result.staying for path in unit.programs)]
    result.kept = sorted({*(name.rstrip("/") for name in stays if name.startswith("/")),
                          *result.network, *_repositories(machine)})
    try:
        places = SitePaths(machine, database, taken=taken, kept=result.kept, programs=programs)
    except OSError as error:
        raise errors.Failed(f"cannot read {error.filename}: {error.strerror}") from None
    if not system_users and not has_users(machine, administrators(machine)):
        places.directories = [path for path in places.directories if path != "/home"]
    if with_docker and engine.is_running(machine):
        needed = docker_storage.ContainerPaths(machine, database)
        moves = [*moves, *(path for path in needed.directories if not is_within(path, result.kept))]
        places.files += [path for path in needed.files
                         if not is_within(path, [*taken, *places.files])]
    written = [path for path in _written_directories(machine, result.units)
               if not is_within(path, [*_NO_DATA, *taken, *result.kept])
               and path not in PARENTS | ALWAYS_MOVING and database.kinds(path) <= {SITE}]
    result.directories = sorted(topmost([*places.directories, *written, *(
        path for path in moves if not is_within(path, taken))]))
    result.files = places.files
    pinned = [path for path in places.pinned if path != sys.prefix]
    _follow_references(machine, database, result, programs, pinned, [*taken, *moves, *written])
    # The machine's own programs below a moving directory must stay visible and keep running.
    result.kept += {f"{directory}/{path[len(directory) + 1:].partition('/')[0]}"
                    for directory in ALWAYS_MOVING.intersection(result.directories)
                    for path in programs
                    if mounts.is_below(path, directory)}
    result.files = [path for path in result.files
                    if not is_within(path.rstrip("/"), [*result.directories, *result.kept])]
    nested_mounts = [mount for mount in table if is_within(mount.mount_point, result.directories)
                     and not is_within(mount.mount_point, result.kept)]
    result.volumes = sorted({mount.mount_point for mount in nested_mounts if is_volume(mount)})
    result.kept += topmost(mount.mount_point for mount in nested_mounts if not is_volume(mount))
    if with_docker:
        result.packages += [package.name for package in database.docker_packages()]
    _classify_configuration(database, result)
    result.plugins = plugins.find(machine, database, result.units)
    _find_containers_and_strays(machine, result)
    if with_docker:
        moving = {identifier[:12] for identifier, _ in engine.processes(machine)}
        result.containers = [name for name in result.containers if name not in moving]
    result.behind += [*pinned, *used_paths.left_behind(
        machine, [*result.directories, *result.files, *taken, *result.missing])]
    result.minor = _minor_directories(machine, database, result)
    snaps = {f"/var/snap/{unit.family}" for unit in result.units if unit.name.startswith("snap.")}
    result.snap_data = [path for path in sorted(snaps) if _has_data(machine, path)
                        and not is_within(path, [*result.directories, *taken])]
    return result


def _follow_references(machine: Machine, database: PackageDatabase, result: Inventory,
                       programs: Sequence[str], pinned: Sequence[str], moving: Sequence[str]
                       ) -> None:
    """Keep each program together with its files, on the machine or in the site.

    programs, pinned: see SitePaths.
    moving: the directories that move in any case.
    """
    families = {unit.family for unit in result.units}
    own = machine_services.files_of(machine, database, [
        unit for unit in result.staying if unit.family not in families
        and (unit.of_system or unit.family in result.reassigned)])
    used = used_paths.search(machine, database, result.units, files=result.files,
                             excluded=[*result.excluded, *_machine_configuration(database)],
                             ignored=[*own, *result.kept])
    # What both use moves, because the mail may depend on it.
    shared = [path for path, file in used.items() if not is_within(file, own)]
    own = [path for path in own if not any(is_within(name, [path]) for name in (*shared, *moving))]
    result.excluded += [glob.escape(path) for path in own if path.startswith(("/etc/", "/usr/"))]
    result.behind = [path for path in result.directories if path in own]
    directories = [path for path in result.directories if path not in own]
    added = used_paths.UsedPaths(
        machine, database, used, pinned=pinned, needed=programs,
        decided=["/etc", "/usr/local", *directories, *result.files, *result.kept, *moving, *own,
                 *SYSTEM_DIRECTORIES])
    result.directories = sorted(topmost([*directories, *added.directories]))
    result.files = [path for path in (*result.files, *added.files) if path.rstrip("/") not in own]
    result.used, result.missing = added.directories, added.missing
    # The machine needs a file such as a disk's key before the mail disk is mounted.
    on_disk = Selection(path for path in result.directories if path != "/home")
    result.kept += [path for path in own_files.find(machine, on_disk)
                    if path not in used and not os.path.islink(machine.root + path)]


def _minor_directories(machine: Machine, database: PackageDatabase, result: Inventory) -> list[str]:
    """Return directories such as /var/lib/gems, about which there is nothing to decide."""
    families = {unit.family for unit in result.units}
    minor = []
    for path in result.directories:
        package = database.owner(path)
        is_library = package.source not in families if package else path == "/var/lib/python"
        if path.startswith("/var/lib/") and is_library and not _has_data(machine, path):
            minor.append(path)
    return minor


def _has_data(machine: Machine, directory: str) -> bool:
    """Return True if a directory has a file that is not empty, at any depth."""
    for parent, _, names in os.walk(machine.root + directory):
        if any(used_paths.size_of(f"{parent}/{name}") for name in names):
            return True
    return False


def _classify_units(machine: Machine, database: PackageDatabase, all_units: Sequence[InventoryUnit],
                    result: Inventory, stays: Sequence[str], both: Sequence[str],
                    of_server: Sequence[str]) -> None:
    """Assign each unit and its package to the site or to the machine."""
    # A running pair keeps its decisions: the data of these units are on the mail disk.
    listed = {unit.name for unit in contents.read(machine).units
              if guards.owner(machine, unit.name)} if machine.files.exists(contents.FILE) else set()
    listed.update(of_server)
    all_units = [replace(unit, of_system=False) if unit.name in listed else unit
                 for unit in all_units]
    decided = {unit.family for unit in all_units if unit.name in listed}
    database.reassign(decided, SITE)
    staying = {unit.family for unit in all_units if is_named(unit, stays)}
    logins = machine_services.for_logins(machine, database, all_units) - decided - staying
    shared = {unit.family for unit in all_units if is_named(unit, both)} | logins
    staying |= machine_services.for_machine(machine, all_units) - decided - shared
    result.both = [unit.name for unit in all_units if unit.family in logins and unit.active
                   and unit.name.endswith(".service") and (unit.enabled or not unit.triggered)]
    moving = {unit.family for unit in all_units if not unit.of_system} - staying - shared
    # A program that runs only early-boot units, such as a VPN, belongs to the machine.
    staying |= {unit.family for unit in all_units if unit.of_system and unit.package
                and database.packages[unit.package].kind == SITE} - moving - shared
    staying |= {database.packages[name].source for name in stays if name in database.packages}
    result.reassigned = sorted(staying)
    database.reassign(staying, MACHINE)
    database.reassign(shared, BASE)
    for unit in all_units:
        is_moving = not unit.of_system and unit.family in moving
        (result.units if is_moving else result.staying).append(unit)
    result.related = sorted(units.related(machine, database, result.units)
                            - {unit.name for unit in result.staying})
    result.excluded = [pattern for unit in result.staying
                       if unit.file.startswith("/etc/") and unit.family not in shared
                       for pattern in (glob.escape(unit.file),
                                       glob.escape(f"/etc/systemd/system/{unit.name}.d"))]
    # snapd writes these units on each node, for the revision that it has installed.
    result.excluded += sorted({f"/etc/systemd/system/snap.{unit.family}.*{suffix}"
                               for unit, suffix in product(all_units, units.UNIT_SUFFIXES)
                               if unit.name.startswith("snap.")})
    result.packages = [unit.package for unit in all_units
                       if unit.package and unit.family in moving | shared]


def is_named(unit: InventoryUnit, names: Sequence[str]) -> bool:
    """Return True if the administrator has named a unit, by its own name or its package."""
    return any(name in (unit.name, unit.name.removesuffix(".service"), unit.package)
               for name in names)


def _machine_configuration(database: PackageDatabase) -> list[str]:
    """Return the patterns for the paths in /etc that only the machine's packages own."""
    return [glob.escape(path) for path in database.owners if path.startswith("/etc/")
            and database.kinds(path) == {MACHINE} != database.kinds(os.path.dirname(path))]


def _classify_configuration(database: PackageDatabase, result: Inventory) -> None:
    """Assign the paths in /etc to the machine or the site. List the packages that must match."""
    owned, packages = [], set(result.packages)
    copied = {*result.directories, *result.files}
    for path, names in database.owners.items():
        if path.startswith("/etc/"):
            if database.kinds(path) == {SITE}:
                packages.update(names)
                owned += [path] if path.count("/") == 2 else []
        elif path in copied and database.kinds(path) == {SITE}:
            packages.update(names)
    result.excluded = sorted({*result.excluded, *_machine_configuration(database),
                              *(glob.escape(path) for path in result.kept)})
    result.owned, result.packages = sorted(owned), sorted(packages)


def _find_containers_and_strays(machine: Machine, result: Inventory) -> None:
    """Find the containers, and the listeners that no unit has started."""
    managed = {unit.name for unit in (*result.units, *result.staying)} - {"rc-local.service"}
    result.containers = sorted({
        match[1] or match[2] for pid, _ in units.processes(machine)
        for match in [_CONTAINER.search(machine.processes.cgroup_of(pid))] if match})
    result.strays = sorted({
        f"port {port} ({unit})" for unit, sockets in units.listeners(machine).items()
        if unit and unit not in managed for port in units.ports_of(sockets)})


def _written_directories(machine: Machine, site: Iterable[InventoryUnit]) -> set[str]:
    """Return the directories in which these units have a file open for writing."""
    names = {unit.name for unit in site}
    return {os.path.dirname(path) for pid, unit in units.processes(machine) if unit in names
            for path, is_writable in units.open_files(machine, pid) if is_writable}


def _repositories(machine: Machine) -> list[str]:
    """Return the local directories from which this machine installs its packages."""
    lists = matches(machine, "/etc/apt/sources.list", "/etc/apt/sources.list.d/*",
                    "/etc/yum.repos.d/*", "/etc/zypp/repos.d/*")
    return [os.path.normpath(f"/{path}") for listing in lists for path in re.findall(
        r"^[^#\n]*\bfile:/+(\S+)", read_text(machine, listing), re.MULTILINE)]
