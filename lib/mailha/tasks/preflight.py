# SPDX-License-Identifier: GPL-2.0-or-later
"""The checks that setup runs while the single server is still up and nothing has changed.

The rehearsal (the trial run of the site on each node) would also find most of these problems, but
only after clients have been locked out.
"""

from __future__ import annotations

from typing import Sequence

import mailha
from mailha.common import errors
from mailha.node import libraries
from mailha.node.machine import Machine
from mailha.pair.node import Node, shell
from mailha.pair.releases import release_of
from mailha.pair.software import install_hint
from mailha.services.contents import FILE, ISOLATED, RESTORED, SINGLE_FILE, UNREPAIRED
from mailha.site.inventory.inventory import Inventory
from mailha.site.inventory.survey import MAILBOX_PORTS
from mailha.site.model.model import Pair
from mailha.site.records import spare
from mailha.steps import configuration, corosync

TOOLS = {
    "corosync": "corosync",
    "cibadmin": "pacemaker-cli-utils",
    "mailha": "mailha",
    "mkfs.ext4": "e2fsprogs",
    "lsblk": "util-linux",
    "ip": "iproute2",
    "rsync": "rsync",
    "ssh": "openssh-client",
    "ping": "iputils-ping",
}
"""The programs that each machine needs, and their Debian packages."""

INTERPRETER = """sed -n '1s/^#!//p' $(command -v mailha)"""
"""Prints mailha's own interpreter, which is in a virtual environment if pip has installed it."""

HAS_LXML = f"$({INTERPRETER}) -c 'import lxml.etree'"

_NOT_MOUNTED = 1


def own_python(node: Node) -> str:
    """Return the Python of mailha's virtual environment, or "" if it uses the distribution's."""
    python = node.script(INTERPRETER).partition(" ")[0]
    return "" if libraries.is_system_python(python) else python


def has_mail_server(machine: Machine) -> bool:
    """Return True if this machine has a mail server, other than an isolated one of a restore."""
    ports = {listener.port for listener in machine.sockets.listeners()}
    if ports & MAILBOX_PORTS and not machine.files.exists(ISOLATED):
        return True
    return any(map(machine.files.exists, (RESTORED, SINGLE_FILE, FILE)))


def require_not_isolated(nodes: Sequence[Node]) -> None:
    """Raise errors.Failed for a machine on which a backup is being tested."""
    for node in nodes:
        is_isolated = node.exists(ISOLATED)
        if is_isolated or node.exists(UNREPAIRED):
            state = "is still isolated" if is_isolated else "is not repaired yet"
            task = "spare" if node.exists(spare.STATE_DIRECTORY) else "restore"
            raise errors.Failed(
                f"{node.name} has a restored site that {state}",
                remedy=f"run 'mailha {task} --pair-is-gone' there, or install that machine again",
            )


def require_tools(nodes: Sequence[Node]) -> None:
    """Raise errors.Failed if a node lacks a program, or has a different release of mailha."""
    for node in nodes:
        missing = [package for program, package in TOOLS.items() if not node.has_program(program)]
        if not node.succeeds(shell(HAS_LXML)):
            if python := own_python(node):
                raise errors.Failed(
                    f"{node.name} is missing the Python library lxml",
                    remedy=f"on {node.name}, {libraries.remedy('lxml', python=python)}",
                )
            missing.append("python3-lxml")
        if missing:
            raise errors.Failed(
                f"{node.name} is missing {', '.join(missing)}", remedy=install_hint(node, *missing)
            )
        release = release_of(node)
        if release != mailha.__version__:
            raise errors.Failed(
                f"{node.name} has mailha {release or 'of an unknown release'}, but "
                f"{nodes[0].name} has {mailha.__version__}",
                remedy="install the same release on both nodes",
            )


def require_no_fixed_address(pair: Pair, inventory: Inventory) -> None:
    """Raise errors.Failed if a listener or a setting uses a fixed address of the active node.

    Such a service would not work after a failover, because the standby does not have that address.
    Clients could not reach it either, because they connect to the floating address.
    """
    active_addresses = _fixed_addresses(pair.active, pair.site.ips)
    standby_addresses = _fixed_addresses(pair.standby, pair.site.ips)
    files = pair.active.call(
        configuration.bound_files,
        listed=pair.site.contents.to_json(),
        others=standby_addresses,
        running=[unit.source for unit in inventory.units],
        timeout=configuration.SCAN_TIMEOUT,
    )
    for unit in inventory.units:
        for socket in unit.listens:
            if socket.rpartition(":")[0] in active_addresses:
                where = f" (see {errors.join_names(list(files))})" if files else ""
                raise errors.Failed(
                    f"{unit.name} listens on {socket}, an address that only {pair.active.name} has"
                    f"{where}",
                    remedy="configure it to listen on all addresses, and restart it; or let that "
                    "address float ('more-addresses')",
                )
    if files:
        raise errors.Failed(
            f"{errors.join_names(list(files))} {'contains' if len(files) == 1 else 'contain'} "
            f"{next(iter(files.values()))}, an address that only {pair.active.name} has",
            remedy="use 127.0.0.1 or all addresses instead. In a list of trusted hosts, add "
            f"{standby_addresses[0]}. Alternatively, answer that the file belongs to the "
            "machine, or let that address float ('more-addresses')",
        )


def _fixed_addresses(node: Node, floating: Sequence[str]) -> list[str]:
    addresses = [str(card.interface.ip) for card in corosync.cards(node)]
    return [address for address in addresses if address not in floating]


def require_network_mounts(pair: Pair, inventory: Inventory, stays: Sequence[str]) -> None:
    """Raise errors.Failed if a network mount is missing on the standby.

    stays: the paths that belong to the machine, and so need not be mounted on the standby.
    """
    for path in inventory.network:
        if path not in stays and not _mount_source(pair.standby, path):
            source = _mount_source(pair.active, path)
            raise errors.Failed(
                f"{source} is mounted at {path} on {pair.active.name}, but not on "
                f"{pair.standby.name}",
                remedy="either add it to /etc/fstab there and mount it, or answer that it belongs "
                "to the machine",
            )


def _mount_source(node: Node, path: str) -> str:
    """Return what is mounted at a path, or "" if nothing is."""
    command = ["findmnt", "--noheadings", "--output", "SOURCE", "--types", "noautofs"]
    return node.run([*command, "--mountpoint", path], accept=(0, _NOT_MOUNTED))
