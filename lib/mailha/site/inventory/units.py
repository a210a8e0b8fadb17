# SPDX-License-Identifier: GPL-2.0-or-later
"""The services, sockets and timers of this machine, and what each of them listens on."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, field
from typing import Iterable, Iterator, Mapping, Sequence

from mailha.common import errors
from mailha.node import systemd
from mailha.node.machine import Machine
from mailha.node.open_files import of_descriptors
from mailha.services.contents import SERVICES, SiteUnit
from mailha.site.inventory.packages import SITE, Package, PackageDatabase, kind_of

TIMEOUT = 30.0

UNIT_SUFFIXES = (".service", ".socket", ".timer", ".path")

ENABLED_DIRECTORIES = ("/etc/systemd/system", "/run/systemd/generator.late")
"""The directories with links to the units that start at boot. The second is for init scripts."""

_FILE_DIRECTORIES = ("/lib/systemd/system", "/usr/lib/systemd/system",
                     "/usr/local/lib/systemd/system", "/etc/systemd/system")
_INIT_SCRIPTS = "/etc/init.d"

FIRST_EPHEMERAL_PORT = 32768
"""The kernel chooses the ports from this number upwards, so they differ after each start."""

_PROPERTIES = ("Id,LoadState,ActiveState,SubState,FragmentPath,SourcePath,Transient,Before,"
               "DefaultDependencies,Triggers,TriggeredBy,ControlGroup,ExecStart,Listen,Type,"
               "RequiredBy,Requires")
_EARLY = re.compile(r"(^| )network(-pre)?\.target")
_MACHINE_UNIT = re.compile(r"(^| )(sshd?\.service|corosync\.service|\S+\.(mount|swap)|"
                           r"(network-online|remote-fs-pre|remote-cryptsetup)\.target)( |$)")
_UNIT_FILE = re.compile(r"(/usr)?/lib/systemd/system/[^/]+\.(service|socket|timer|path)")


@dataclass
class InventoryUnit:
    """A unit that is active or starts at boot.

    file: its unit file or init script.
    package, source: its binary and source package; "" for a unit that the administrator wrote.
    of_system: True if it belongs to the operating system.
    enabled: True if it starts at boot.
    active: True if it is active now.
    daemon: True if it has a process now.
    listens: its sockets, as "ADDRESS:PORT" or as the path of a unix socket.
    triggers: the units that it starts.
    triggered: True if a socket, timer or path unit starts it.
    programs: the files that it executes.
    is_prerequisite: True if SSH, Corosync, the network or a mount waits for it.
    needs_docker: True if it requires Docker, or runs a docker command.
    """

    name: str
    file: str = ""
    package: str = ""
    source: str = ""
    of_system: bool = False
    enabled: bool = False
    active: bool = False
    daemon: bool = False
    listens: list[str] = field(default_factory=list)
    triggers: list[str] = field(default_factory=list)
    triggered: bool = False
    oneshot: bool = False
    programs: list[str] = field(default_factory=list)
    is_prerequisite: bool = False
    needs_docker: bool = False

    @property
    def ports(self) -> set[int]:
        """The TCP ports that it listens on."""
        return ports_of(self.listens)

    @property
    def family(self) -> str:
        """The name that it shares with the other units of the same program."""
        return self.source or _stem(self.name)


def _stem(name: str) -> str:
    """Return the program's name in the name of a unit, as in snap.certbot.renew.timer."""
    return re.split(r"[@.]", name.removeprefix("snap."))[0]


def ports_of(listens: Iterable[str]) -> set[int]:
    """Return the TCP ports of these sockets."""
    return {int(socket.rpartition(":")[2]) for socket in listens if socket[0] not in "/@"}


def find(machine: Machine, database: PackageDatabase) -> list[InventoryUnit]:
    """Return the units that are active or start at boot. Raises errors.Failed."""
    names = {unit.name for unit in systemd.list_units(
        machine.children, "--type=service,socket,timer,path", "--state=active,activating,reloading",
        timeout=TIMEOUT)}
    # list-unit-files is not used: systemd reads each file, which takes seconds on a busy node.
    enabled = {name for directory in ENABLED_DIRECTORIES for wants in machine.files.names(directory)
               if wants.endswith((".target.wants", ".target.requires"))
               for name in machine.files.names(f"{directory}/{wants}")
               if name.endswith(UNIT_SUFFIXES) and "@." not in name}
    listening = listeners(machine)
    units = {}
    for properties in show(machine, sorted(names | enabled), _PROPERTIES):
        name = properties["Id"]
        # Skip a transient unit: it would not come back after a boot, so it need not fail over.
        if properties["LoadState"] != "loaded" or properties["Transient"] == "yes":
            continue
        file = properties["SourcePath"] or properties["FragmentPath"]
        package = database.owner(file) or database.owner(os.path.realpath(file))
        stem = _stem(name)
        # systemd generates such a unit from nothing but the machine's own state.
        is_generated = file.startswith("/run/systemd/generator")
        is_early = properties["DefaultDependencies"] == "no" \
            or bool(_EARLY.search(properties["Before"]))
        units[name] = InventoryUnit(
            name, file, package.name if package else "", package.source if package else "",
            of_system=is_early or is_generated
            or (package.kind if package else kind_of(stem, stem)) != SITE,
            enabled=name in enabled,
            active=properties["ActiveState"] in ("active", "reloading"),
            daemon=properties["ActiveState"] in ("active", "reloading")
            and name.endswith(".service")
            and machine.cgroups.populated(properties.get("ControlGroup", "")),
            listens=listening.get(name, []) if name.endswith(".service")
            else _socket_listeners(properties),
            triggers=properties.get("Triggers", "").split(),
            triggered=bool(properties.get("TriggeredBy")),
            oneshot=properties.get("Type") == "oneshot",
            programs=_programs(machine, properties.get("ExecStart", "")),
            is_prerequisite=bool(_MACHINE_UNIT.search(
                f"{properties['Before']} {properties.get('RequiredBy', '')}")),
            needs_docker=_needs_docker(properties))
    return list(units.values())


def _needs_docker(properties: Mapping[str, str]) -> bool:
    return "docker.service" in properties.get("Requires", "").split() \
        or bool(re.search(r"[/ ]docker(-compose)? ", properties.get("ExecStart", "")))


def _programs(machine: Machine, commands: str) -> list[str]:
    """Return the executables in the value of ExecStart, and the scripts that they are given."""
    scripts = re.findall(r"argv\[\]=\S+(?: -[^\s;]*)* (/[^ ;]+)", commands)
    return [*re.findall(r"path=(/[^ ;]+)", commands),
            *(path for path in scripts if os.path.isfile(machine.root + path))]


def listeners(machine: Machine) -> dict[str, list[str]]:
    """Return the listening sockets of each unit or session. The key "" is systemd itself."""
    sockets = {listener.inode: f"[{listener.address}]:{listener.port}" if ":" in listener.address
               else f"{listener.address}:{listener.port}"
               for listener in machine.sockets.listeners() if listener.port < FIRST_EPHEMERAL_PORT}
    sockets.update((inode, path) for path, inodes in machine.sockets.unix_listeners().items()
                   for inode in inodes if path.startswith("/"))
    listening: dict[str, set[str]] = {}
    for pid, unit in processes(machine):
        try:
            inodes = machine.sockets.owned_inodes(pid)
        except errors.Failed:
            continue        # the process has just executed a program that hides its descriptors
        listening.setdefault(unit, set()).update(sockets[inode]
                                                 for inode in inodes if inode in sockets)
    return {unit: sorted(names) for unit, names in listening.items() if names}


def processes(machine: Machine) -> Iterator[tuple[int, str]]:
    """Yield each process with its service or session, "" if it has none."""
    for name in machine.files.names("/proc"):
        if name.isdigit():
            units = re.findall(r"[^/]+\.(?:service|scope)", machine.processes.cgroup_of(int(name)))
            yield int(name), units[-1] if units and units[-1] != "init.scope" else ""


def open_files(machine: Machine, pid: int) -> Iterator[tuple[str, bool]]:
    """Yield each path that a process has open, and whether it is open for writing."""
    for file in of_descriptors(machine, pid):
        if not file.is_deleted:
            yield file.path, file.is_written


def related(machine: Machine, database: PackageDatabase,
            units: Sequence[InventoryUnit]) -> set[str]:
    """Return these units, the units that they trigger, and all other units of their packages."""
    sources = {unit.source for unit in units if unit.source}
    packaged = {os.path.basename(path) for path, owners in database.owners.items()
                if "/systemd/system/" in path and _UNIT_FILE.fullmatch(path)
                and database.packages[owners[0]].source in sources
                and not os.path.islink(machine.root + path)}
    return packaged.union(*({unit.name, *unit.triggers} for unit in units))


def installed(machine: Machine, database: PackageDatabase) -> dict[str, Package | None]:
    """Return each unit and init script that has a file, with its package."""
    packages: dict[str, Package | None] = {}
    for directory in (*_FILE_DIRECTORIES, _INIT_SCRIPTS):
        for name in machine.files.names(directory):
            path = f"{directory}/{name}"
            if directory == _INIT_SCRIPTS and os.access(machine.root + path, os.X_OK):
                name = f"{name.removesuffix('.sh')}.service"
            is_alias = os.path.islink(machine.root + path)
            if name.endswith(UNIT_SUFFIXES) and not is_alias and not packages.get(name):
                packages[name] = database.owner(path)
    return packages


def of_site(machine: Machine, staying: Sequence[InventoryUnit]) -> set[str]:
    """Return all installed units but those of the machine, also if they neither run nor start."""
    database = PackageDatabase(machine)
    own = {_stem(name) for name in related(machine, database, staying)}
    return {name for name, package in installed(machine, database).items() if _stem(name) not in own
            and (package.kind if package else kind_of(_stem(name), _stem(name))) == SITE}


def is_dropped_instance(unit: SiteUnit, properties: Mapping[str, str]) -> bool:
    """Return True for a daemon such as postgresql@15-main that is neither running nor wanted.

    systemd loads any instance while its template exists. properties: ActiveState and WantedBy.
    """
    return "@" in unit.name and unit.daemon and unit.part == SERVICES \
        and properties["ActiveState"] == "inactive" and not properties.get("WantedBy")


def _socket_listeners(properties: Mapping[str, str]) -> list[str]:
    """Return the addresses and paths on which a socket unit listens."""
    return re.findall(r"(\S+:\d+|/\S+) \(Stream\)", properties.get("Listen", "")) \
        if properties["ActiveState"] == "active" else []


def show(machine: Machine, names: Sequence[str], wanted: str) -> list[dict[str, str]]:
    """Return systemd.show() with the timeout of the inventory."""
    return systemd.show(machine.children, names, wanted, timeout=TIMEOUT)
