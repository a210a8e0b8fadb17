# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep a restored site from the network, and its jobs from running, while the pair may be alive.

Otherwise fetchmail would take real mail, and cron would prune real backups. Each unit that the
backup brings gets a drop-in in /etc, before its package is installed. That survives a boot and a
firewall's reload. SSH, the package manager and the backup program are not affected.
"""

from __future__ import annotations

import functools
import os
import sys
from typing import Collection, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.node import Node, local
from mailha.services import guards
from mailha.services.contents import ISOLATED, JOBS, RESTORED, UNREPAIRED, Contents
from mailha.site.addresses import lost_addresses
from mailha.site.docker import engine
from mailha.site.inventory import units as site_units
from mailha.site.inventory.packages import SITE, PackageDatabase
from mailha.site.inventory.places import matches
from mailha.steps import docker, units
from mailha.tasks.restore.extracted import ExtractedBackup
from mailha.tasks.unit import UNIT as TASK_UNIT

DROP_IN = "zz-mailha-restore.conf"

JOBS_DROP_IN = "zz-mailha-repair.conf"
"""Keeps a job from starting after the isolation, until the folders are repaired."""

_RC_LOCAL = "/etc/rc.local"

_SEND = "import socket; socket.socket(type=socket.SOCK_DGRAM).sendto(b'', ('127.0.0.1', 9))"


def require_possible(node: Node) -> None:
    """Raise errors.Failed if systemd would silently ignore the drop-ins, as in some containers."""
    command = ["systemd-run", "--quiet", "--wait", "--collect", "--property=IPAddressDeny=any"]
    if node.succeeds([*command, sys.executable, "-c", _SEND]):
        raise errors.Failed(
            "the site cannot be isolated, because IPAddressDeny= has no effect on this machine",
            remedy="test the backup on a virtual machine; if the pair is lost, use --pair-is-gone",
        )


def described_units(machine: Machine, backup: ExtractedBackup) -> set[str]:
    """Return the units that the backup gives to the site, whether or not they ran."""
    site = backup.site
    further = set(backup.facts.units) - _own_units(machine)
    site_unit_names = [unit.name for unit in site.units]
    return {*site.guarded, *site_unit_names, *further}


@functools.cache
def _own_units(machine: Machine) -> set[str]:
    """Return what this machine needs, even if the pair has an unused unit of the same name."""
    found = site_units.find(machine, PackageDatabase(machine))
    return {unit.name for unit in found if unit.of_system or unit.is_prerequisite}


def hold(machine: Machine, backup: ExtractedBackup) -> None:
    """Stop all units that the backup brings, and keep them from starting."""
    names = described_units(machine, backup) | _packaged_units(machine, backup)
    if backup.files.files.exists(_RC_LOCAL) and _RC_LOCAL not in backup.site.machine:
        names.add("rc-local.service")
    machine.files.write_atomic(ISOLATED, b"")
    _write(machine, backup.site, names, names)
    units.stop(local(machine), names)
    lost_addresses.remove(local(machine))


def allow_local_use(machine: Machine, backup: ExtractedBackup) -> None:
    """Let the services start, but neither the jobs nor the units that setup has not seen."""
    site = backup.site
    own = machine.sockets.local_addresses()
    lost = lost_addresses.keep(machine, [ip for ip in site.floating if ip not in own])
    jobs = [unit.name for unit in site.of_part(JOBS)]
    held = {*jobs, *backup.facts.new_units}
    allowed = [*backup.facts.networks, *sorted(lost)]
    _write(
        machine, site, described_units(machine, backup), held, allowed, needs_addresses=bool(lost)
    )


def confine_task(machine: Machine) -> None:
    """Isolate the rest of this run. A plugin of doveadm could write to the pair's search index."""
    allowed = " ".join(["127.0.0.0/8", "::1", *sorted(lost_addresses.listed(machine))])
    settings = ["IPAddressDeny=any", f"IPAddressAllow={allowed}"]
    local(machine).run(["systemctl", "set-property", "--runtime", TASK_UNIT, *settings])


def end(machine: Machine) -> None:
    """Remove all drop-ins, including those for an earlier backup."""
    machine.files.write_atomic(RESTORED, b"")
    for path in matches(machine, f"{guards.DIRECTORY}/*.d/{DROP_IN}"):
        machine.files.remove(path)
    units.reload(local(machine))
    machine.files.remove(ISOLATED)


def hold_jobs(machine: Machine, names: Collection[str]) -> None:
    """Keep some units from starting until release_jobs(), also at a boot. end() must follow."""
    text = f"# Made by 'mailha restore'.\n[Unit]\nConditionPathExists=!{UNREPAIRED}\n"
    if names:
        machine.files.write_atomic(UNREPAIRED, b"")
    for name in names:
        path = f"{guards.DIRECTORY}/{name}.d/{JOBS_DROP_IN}"
        machine.files.make_directory(os.path.dirname(path))
        machine.files.write_atomic(path, text.encode())


def release_jobs(machine: Machine) -> None:
    """Undo hold_jobs()."""
    if machine.files.exists(UNREPAIRED):
        for name in machine.files.names(guards.DIRECTORY):
            if name.endswith(".d"):
                machine.files.remove(f"{guards.DIRECTORY}/{name}/{JOBS_DROP_IN}")
        units.reload(local(machine))
        machine.files.remove(UNREPAIRED)


def _packaged_units(machine: Machine, backup: ExtractedBackup) -> set[str]:
    """Return the units of the site's packages here. A description need not list them."""
    packages = backup.facts.software.get("packages", {})
    installed = site_units.installed(machine, PackageDatabase(machine))
    sources = {name: package.source for name, package in installed.items() if package}
    of_site = {package["source"] for package in packages.values() if package["kind"] == SITE}
    of_site.difference_update(map(sources.get, backup.site.both))
    return {name for name, source in sources.items() if source in of_site} - _own_units(machine)


def _write(
    machine: Machine,
    site: Contents,
    names: Collection[str],
    held: Collection[str],
    allowed: Sequence[str] = (),
    needs_addresses: bool = False,
) -> None:
    unit_names = list(names)
    if engine.is_mail_server(site):
        unit_names.append(docker.EVERY_SCOPE)
    for name in unit_names:
        text = "# Made by 'mailha restore', and removed by 'mailha restore --pair-is-gone'.\n"
        if name in held:
            text += "[Unit]\nConditionPathExists=!/\n"
        elif needs_addresses:  # without that unit, the allowed addresses would lead to the pair
            text += f"[Unit]\nRequires={lost_addresses.UNIT}\nAfter={lost_addresses.UNIT}\n"
        if name.endswith((".service", ".socket", ".scope")):
            text += f"[{name.rpartition('.')[2].title()}]\nIPAddressDeny=any\nIPAddressAllow=\n"
            text += f"IPAddressAllow={' '.join(['localhost', *allowed])}\n"
        path = f"{guards.DIRECTORY}/{name}.d/{DROP_IN}"
        machine.files.make_directory(os.path.dirname(path))
        machine.files.write_atomic(path, text.encode())
    units.reload(local(machine))
