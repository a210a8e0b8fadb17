# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep a restored site from the network, and its jobs from running, while the pair may be alive.

Otherwise fetchmail would take real mail, and cron would prune real backups. Each unit of the site
gets a drop-in in /etc, which survives a boot and a firewall's reload. SSH, the package manager and
the backup program are not affected.
"""

from __future__ import annotations

import os
import sys
from typing import Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.node import Node, local
from mailha.services import guards
from mailha.services.contents import ISOLATED, JOBS, RESTORED, Contents
from mailha.site.docker import engine
from mailha.site.places import matches
from mailha.steps import docker, units

DROP_IN = "zz-mailha-restore.conf"

_SEND = "import socket; socket.socket(type=socket.SOCK_DGRAM).sendto(b'', ('127.0.0.1', 9))"


def require_possible(node: Node) -> None:
    """Raise errors.Failed if systemd would silently ignore the drop-ins, as in some containers."""
    command = ["systemd-run", "--quiet", "--wait", "--collect", "--property=IPAddressDeny=any"]
    if node.succeeds([*command, sys.executable, "-c", _SEND]):
        raise errors.Failed(
            "the site cannot be isolated, because IPAddressDeny= has no effect on this machine",
            remedy="test the backup on a virtual machine; if the pair is lost, use --pair-is-gone",
        )


def hold(machine: Machine, site: Contents) -> None:
    """Stop all units of the site, and keep them from starting."""
    names = _names(site)
    machine.files.write_atomic(ISOLATED, b"")
    _write(machine, site, names, [])
    units.stop(local(machine), names)


def allow_local_use(machine: Machine, site: Contents, networks: Sequence[str]) -> None:
    """Let the services start, but not the jobs. networks: those of the containers."""
    _write(machine, site, [unit.name for unit in site.of_part(JOBS)], networks)


def end(machine: Machine) -> None:
    """Remove all drop-ins, including those for an earlier backup."""
    machine.files.write_atomic(RESTORED, b"")
    for path in matches(machine, f"{guards.DIRECTORY}/*.d/{DROP_IN}"):
        machine.files.remove(path)
    units.reload(local(machine))
    machine.files.remove(ISOLATED)


def _names(site: Contents) -> list[str]:
    return sorted({*site.guarded, *(unit.name for unit in site.units)})


def _write(machine: Machine, site: Contents, held: Sequence[str], networks: Sequence[str]) -> None:
    names = _names(site)
    if engine.is_mail_server(site):
        names.append(docker.EVERY_SCOPE)
    for name in names:
        text = "# Made by 'mailha restore', and removed by 'mailha restore --pair-is-gone'.\n"
        if name in held:
            text += "[Unit]\nConditionPathExists=!/\n"
        if name.endswith((".service", ".socket", ".scope")):
            text += f"[{name.rpartition('.')[2].title()}]\nIPAddressDeny=any\nIPAddressAllow=\n"
            text += f"IPAddressAllow={' '.join(['localhost', *networks])}\n"
        path = f"{guards.DIRECTORY}/{name}.d/{DROP_IN}"
        machine.files.make_directory(os.path.dirname(path))
        machine.files.write_atomic(path, text.encode())
    units.reload(local(machine))
