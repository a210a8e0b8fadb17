# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for the steps that give the standby its users, packages and configuration.

Each NAME.service in machine.inventory is a package, with its configuration in /etc/NAME.
"""

from __future__ import annotations

from mailha.peering import peers
from mailha.site.inventory.packages import SITE
from mailha.site.inventory.units import InventoryUnit

from fake_pair import openssh
from fake_pair.registry import on, program, remote, replaces, run_unchanged

run_unchanged("users.create", "configuration.activate", "queue_mounts.require_no_link_of_user")
run_unchanged("queue_mounts.read_label", "queue_mounts.write_label")
run_unchanged("sudo_rules.read", "sudo_rules.missing", "sudo_rules.install")


@on("new")
def create_root(machine):
    machine.write("/etc/passwd", "root:x:0:0::/root:/bin/sh\n")
    machine.write("/etc/group", "root:x:0:\n")


@program("groupadd")
def add_group(machine, command):
    line = f"{command.arguments[-1]}:x:{command.value('--gid')}:"
    return machine.execute("edit", "/etc/group", "append", line)


@program("useradd")
def add_user(machine, command):
    uid, home, shell = map(command.value, ("--uid", "--home-dir", "--shell"))
    line = f"{command.arguments[-1]}:x:{uid}:{uid}::{home}:{shell}"
    return machine.execute("edit", "/etc/passwd", "append", line)


def _packages(machine):
    return {unit.name.removesuffix(".service"): unit for unit in machine.inventory.units}


@remote("packages.list_software")
def list_software(machine, machine_sources):
    packages = {name: {"version": "1", "source": name, "kind": SITE} for name in _packages(machine)}
    return {"system": "debian 12 amd64", "manager": "apt", "packages": packages}


@remote("apt.simulate")
def simulate(machine, requests, files):
    versions = dict.fromkeys(requests, "1")
    return {"install": versions, "remove": [], "outdated": [], "unknown": [], "error": ""}


@remote("apt.install")
def install(machine, requests, **arguments):
    for name in requests:
        unit = _packages(machine.other)[name]
        machine.add_unit(unit.name, enabled=True)
        machine.inventory.units.append(InventoryUnit(unit.name, daemon=True, listens=unit.listens))


@remote("configuration.selected_paths")
def selected(machine, listed):
    paths = []
    for name in _packages(machine):
        paths += machine.glob(f"/etc/{name}/*")
    return paths


@remote("apt.running_units")
@remote("configuration.node_specific_files")
@remote("configuration.receive_accounts")
@remote("configuration.remote_servers")
@remote("skeleton.closed_parents")
@remote("skeleton.collect")
@remote("skeleton.link_targets")
@remote("skeleton.create")
def empty_list(machine, **arguments):
    return []


@replaces("mailha.site.inventory.units.of_site")
def no_further_units(machine, staying):
    return set()


@remote("apt.repositories")
@remote("named_paths.collect")
@remote("configuration.bound_files")
@remote("configuration.own_files")
@remote("host_names.own_names")
@remote("system_notes.collect")
def empty_table(machine, **arguments):
    return {}


@remote("apt.debconf_selections")
@remote("configuration.accounts")
@remote("configuration.make_way")
@remote("host_names.read")
@remote("host_names.record")
@remote("packages.add_repositories")
@remote("packages.lacks_repositories")
def nothing(machine, **arguments):
    return ""


@program("ldconfig")
@program("locale-gen", "--keep-existing")
@program("sshd", "-T")
@program("systemd-tmpfiles", "--create")
@program("useradd", "--help")
def succeed(machine, command):
    return 0


@program("mailha", "sync", "pair")
def pair_nodes(machine, command):
    if command.has("--list"):
        return machine.other.is_up and machine.other.files.exists(f"{peers.PEERS}/{machine.name}")
    if command.has("--login"):
        return openssh.pair_for_sync(machine, machine.other)
    return NotImplemented
