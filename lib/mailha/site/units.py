# SPDX-License-Identifier: GPL-2.0-or-later
"""The services, sockets and timers of this machine, and what each of them listens on."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, field
from typing import Iterable, Iterator, Mapping, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.site.packages import SITE, PackageDatabase, kind_of

TIMEOUT = 30.0

TYPES = (".service", ".socket", ".timer", ".path")

ENABLED = ("/etc/systemd/system", "/run/systemd/generator.late")
"""Where the links to units are that start at boot. The second directory has the init scripts."""

EPHEMERAL = 32768
"""From here on the kernel chooses ports, so they differ after each start."""

_PROPERTIES = ("Id,LoadState,ActiveState,SubState,FragmentPath,SourcePath,Transient,Before,"
               "DefaultDependencies,Triggers,TriggeredBy,ControlGroup,ExecStart,Listen,Type")
_EARLY = re.compile(r"(^| )network(-pre)?\.target")
_UNIT_FILE = re.compile(r"(/usr)?/lib/systemd/system/[^/]+\.(service|socket|timer|path)")


@dataclass
class FoundUnit:
    """A unit that is active or starts at boot.

    file: its unit file or init script. package, source: "" for a unit that the administrator wrote.
    of_system: whether it belongs to the operating system. enabled: at boot. active: now. daemon:
    whether it has a process now.
    listens: "ADDRESS:PORT" and paths of unix sockets. triggers: the units that it
    starts. triggered: whether a socket, timer or path starts it. programs: what it executes.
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

    @property
    def ports(self) -> set[int]:
        """The TCP ports that it listens on."""
        return ports_of(self.listens)

    @property
    def family(self) -> str:
        """The name that it shares with the other units of the same program."""
        return self.source or re.split(r"[@.]", self.name)[0]


def ports_of(listens: Iterable[str]) -> set[int]:
    """Return the TCP ports among some sockets."""
    return {int(socket.rpartition(":")[2]) for socket in listens if socket[0] not in "/@"}


def find(machine: Machine, database: PackageDatabase) -> list[FoundUnit]:
    """Return the units that are active or start at boot. Raises errors.Failed."""
    listed = _systemctl(machine, "list-units", "--plain", "--no-legend", "--full",
                        "--type=service,socket,timer,path", "--state=active,activating,reloading")
    names = {line.split()[0] for line in listed.splitlines() if line.strip()}
    # To list the unit files, systemd reads each of them, which takes seconds on a busy node.
    enabled = {name for directory in ENABLED for wants in machine.files.names(directory)
               if wants.endswith((".target.wants", ".target.requires"))
               for name in machine.files.names(f"{directory}/{wants}")
               if name.endswith(TYPES) and "@." not in name}
    held = listeners(machine)
    units = {}
    for shown in _show(machine, sorted(names | enabled)):
        name = shown["Id"]
        # A transient unit does not come back after a boot either.
        if shown["LoadState"] != "loaded" or shown["Transient"] == "yes":
            continue
        file = shown["SourcePath"] or shown["FragmentPath"]
        package = database.owner(file) or database.owner(os.path.realpath(file))
        stem = re.split(r"[@.]", name)[0]
        is_early = shown["DefaultDependencies"] == "no" or bool(_EARLY.search(shown["Before"]))
        units[name] = FoundUnit(
            name, file, package.name if package else "", package.source if package else "",
            of_system=is_early or (package.kind if package else kind_of(stem, stem)) != SITE,
            enabled=name in enabled,
            active=shown["ActiveState"] in ("active", "reloading"),
            daemon=shown["ActiveState"] in ("active", "reloading") and name.endswith(".service")
            and machine.cgroups.populated(shown.get("ControlGroup", "")),
            listens=held.get(name, []) if name.endswith(".service") else _of_socket(shown),
            triggers=shown.get("Triggers", "").split(), triggered=bool(shown.get("TriggeredBy")),
            oneshot=shown.get("Type") == "oneshot",
            programs=_programs(machine, shown.get("ExecStart", "")))
    return list(units.values())


def _programs(machine: Machine, commands: str) -> list[str]:
    """Return the executables in the value of ExecStart, and the scripts that they are given."""
    scripts = re.findall(r"argv\[\]=\S+(?: -[^\s;]*)* (/[^ ;]+)", commands)
    return [*re.findall(r"path=(/[^ ;]+)", commands),
            *(path for path in scripts if os.path.isfile(machine.root + path))]


def listeners(machine: Machine) -> dict[str, list[str]]:
    """Return the listening sockets of each unit or session; under "" those of systemd itself."""
    sockets = {listener.inode: f"[{listener.address}]:{listener.port}" if ":" in listener.address
               else f"{listener.address}:{listener.port}"
               for listener in machine.sockets.listeners() if listener.port < EPHEMERAL}
    sockets.update((inode, path) for path, inodes in machine.sockets.unix_listeners().items()
                   for inode in inodes if path.startswith("/"))
    held: dict[str, set[str]] = {}
    for pid, unit in processes(machine):
        try:
            inodes = machine.sockets.owned_inodes(pid)
        except errors.Failed:
            continue        # it has just executed a program that we may not look into
        held.setdefault(unit, set()).update(sockets[inode] for inode in inodes if inode in sockets)
    return {unit: sorted(names) for unit, names in held.items() if names}


def processes(machine: Machine) -> Iterator[tuple[int, str]]:
    """Yield each process with its service or session, "" if it has none."""
    for name in machine.files.names("/proc"):
        if name.isdigit():
            units = re.findall(r"[^/]+\.(?:service|scope)", machine.processes.cgroup_of(int(name)))
            yield int(name), units[-1] if units and units[-1] != "init.scope" else ""


def open_files(machine: Machine, pid: int) -> Iterator[tuple[str, bool]]:
    """Yield the paths that a process has open, each with whether it may write there."""
    directory = f"{machine.root}/proc/{pid}/fd"
    try:
        for descriptor in os.listdir(directory):
            link = f"{directory}/{descriptor}"
            path = os.readlink(link)
            if path.startswith("/") and not path.endswith(" (deleted)"):
                yield path, bool(os.lstat(link).st_mode & 0o200)
    except OSError:
        return      # the process or the descriptor is gone


def related(machine: Machine, database: PackageDatabase, units: Sequence[FoundUnit]) -> set[str]:
    """Return these units, what they start, and all other units of their packages."""
    sources = {unit.source for unit in units if unit.source}
    packaged = {os.path.basename(path) for path, owners in database.owners.items()
                if "/systemd/system/" in path and _UNIT_FILE.fullmatch(path)
                and database.packages[owners[0]].source in sources
                and not os.path.islink(machine.root + path)}
    return packaged.union(*({unit.name, *unit.triggers} for unit in units))


def _of_socket(shown: Mapping[str, str]) -> list[str]:
    """Return what a socket unit listens on."""
    return re.findall(r"(\S+:\d+|/\S+) \(Stream\)", shown.get("Listen", "")) \
        if shown["ActiveState"] == "active" else []


def _show(machine: Machine, names: Sequence[str]) -> Iterator[dict[str, str]]:
    """Yield the properties of each unit; the values of a repeated property are joined."""
    said = _systemctl(machine, "show", f"--property={_PROPERTIES}", "--", *names) if names else ""
    for block in filter(str.strip, said.split("\n\n")):
        shown: dict[str, str] = {}
        for line in block.splitlines():
            name, _, value = line.partition("=")
            shown[name] = f"{shown[name]} {value}" if name in shown else value
        yield shown


def _systemctl(machine: Machine, *arguments: str) -> str:
    return os.fsdecode(machine.children.run(["systemctl", *arguments], timeout=TIMEOUT).stdout)
