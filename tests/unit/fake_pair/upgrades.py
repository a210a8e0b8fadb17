# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for `mailha update`. A machine has them as its attribute `apt`."""

from __future__ import annotations

from dataclasses import dataclass, field

from fake_pair.registry import notify, on, program, script

from mailha.sync.pause import Pause
from mailha.sync.settings import SyncPlaces
from mailha.tasks.update import installing, upgrades


@dataclass
class FakeApt:
    """The packages of a machine. Each one is its own source package.

    installed, offered: the versions by package.
    failing_on_standby: the packages whose script needs a running service.
    roles: the state of the node when it last installed a package.
    """

    installed: dict[str, str] = field(default_factory=dict)
    offered: dict[str, str] = field(default_factory=dict)
    failing_on_standby: set[str] = field(default_factory=set)
    unconfigured: set[str] = field(default_factory=set)
    roles: dict[str, str] = field(default_factory=dict)


@on("new")
def add_apt(machine):
    machine.apt = FakeApt()


@program("dpkg", "--print-architecture")
def architecture(machine, command):
    return "amd64\n"


@program("dpkg-query", "--show", "--showformat", upgrades._FORMAT)
def list_packages(machine, command):
    lines = []
    for name, version in machine.apt.installed.items():
        state = "half-configured" if name in machine.apt.unconfigured else "installed"
        lines.append(f"{state} {name} {name} {version}\n")
    return "".join(lines)


@program("apt-get", "-o", "APT::Update::Error-Mode=any", "update")
@program("mailha", "update", "--help")
def succeed(machine, command):
    return 0


@program("apt-cache", "policy", "base-files")
def policy(machine, command):
    return f"Candidate: {machine.apt.offered.get('base-files')}\n"


def _removed(machine, command):
    apt = machine.apt
    return sorted(apt.installed.keys() - apt.offered.keys()) if command.has("dist-upgrade") else []


def _requested(machine, command):
    offered = {}
    for name, version in machine.apt.offered.items():
        is_new = machine.apt.installed[name] != version
        if command.has(f"{name}={version}") or (command.has("upgrade", "dist-upgrade") and is_new):
            offered[name] = version
    return offered


@program(*upgrades._APT)
def simulate(machine, command):
    assert command.has("--simulate", "--download-only")
    versions = _requested(machine, command)
    lines = [f"Inst {name} ({version} Debian)\n" for name, version in versions.items()]
    return "".join(lines + [f"Remv {name} [1]\n" for name in _removed(machine, command)])


@script(installing._INSTALL)
def install(machine, command):
    apt, cluster = machine.apt, machine.pair.cluster
    role = "out of service" if machine.name in cluster.standby else "standby"
    if cluster.active == machine.name:
        role = "active"
    if command.arguments[0] == "yes":
        machine.write(upgrades.REBOOT_FLAG, "")
    for name, version in _requested(machine, command).items():
        apt.installed[name], apt.roles[name] = version, role
        apt.unconfigured.discard(name)
        if name in apt.failing_on_standby and role != "active":
            apt.unconfigured.add(name)
            machine.write(installing.LOG, f"dpkg: error processing package {name}\n")
    for name in _removed(machine, command):
        del apt.installed[name]
    if command.has("dist-upgrade"):
        notify(("full upgrade",), machine)
    return not apt.unconfigured


@program("mailha", "sync", "pause")
def pause(machine, command):
    Pause(machine, SyncPlaces(command.arguments[-1])).begin(command.value("--reason"))


@program("mailha", "sync", "resume")
def resume(machine, command):
    Pause(machine, SyncPlaces(command.arguments[-1])).end()
