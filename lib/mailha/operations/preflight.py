# SPDX-License-Identifier: GPL-2.0-or-later
"""What setup refuses while the single server still runs and nothing has changed.

The rehearsal would find most of it, too, but only after clients have been locked out.
"""

from __future__ import annotations

import shlex
from typing import Sequence

import mailha
from mailha.common import errors
from mailha.site.inventory import Inventory
from mailha.site.model import Pair
from mailha.site.node import SiteNode, how_to_install
from mailha.steps import configuration, corosync

TOOLS = {"corosync": "corosync", "cibadmin": "pacemaker-cli-utils", "mailha": "mailha",
         "mkfs.ext4": "e2fsprogs", "lsblk": "util-linux", "ip": "iproute2", "rsync": "rsync",
         "ssh": "openssh-client", "ping": "iputils-ping"}
"""Programs that each machine needs, and Debian's packages with them."""


def require_tools(nodes: Sequence[SiteNode]) -> None:
    """Raise errors.Failed for a program that a node lacks, or for another release of mailha."""
    for node in nodes:
        missing = [TOOLS[program] for program in node.run(
            f"for program in {' '.join(TOOLS)}; do command -v $program >/dev/null || echo $program;"
            " done").split()]
        if not node.test("/usr/bin/python3 -I -c 'import lxml.etree'"):
            missing.append("python3-lxml")
        if missing:
            raise errors.Failed(f"{node.name} has no {', '.join(missing)}",
                                remedy=how_to_install(node, *missing))
        release = node.ask("mailha --version").rpartition(" ")[2]
        if release != mailha.__version__:
            raise errors.Failed(f"{node.name} has mailha {release or 'of no known release'}, and "
                                f"{nodes[0].name} {mailha.__version__}",
                                remedy="install the same release on both")


def require_unbound(pair: Pair, inventory: Inventory) -> None:
    """Raise errors.Failed for a listener or a setting that has an address of the active node.

    The standby has no such address, and clients come to the floating one.
    """
    own, others = ([str(card.interface.ip) for card in corosync.cards(node)
                    if str(card.interface.ip) != pair.site.ip] for node in pair.nodes)
    files = pair.active.call(configuration.bound_files, listed=pair.site.contents.to_json(),
                             others=others, running=[unit.source for unit in inventory.units],
                             timeout=configuration.SCAN)
    for unit in inventory.units:
        for socket in unit.listens:
            if socket.rpartition(":")[0] in own:
                where = f" (see {errors.listed(list(files))})" if files else ""
                raise errors.Failed(
                    f"{unit.name} listens on {socket}, an address of {pair.active.name} alone"
                    f"{where}", remedy="let it listen on all addresses, and restart it")
    if files:
        raise errors.Failed(
            f"{errors.listed(list(files))} {'has' if len(files) == 1 else 'have'} "
            f"{next(iter(files.values()))}, an address of {pair.active.name} alone",
            remedy="use 127.0.0.1 or all addresses there; in a list of trusted machines add "
                   f"{others[0]}; or say that the file belongs to the machine")


def require_network_mounts(pair: Pair, inventory: Inventory, stays: Sequence[str]) -> None:
    """Raise errors.Failed for a network mount that the standby lacks. stays: the machine's own."""
    for path in inventory.network:
        sources = [node.ask(f"findmnt --noheadings --output SOURCE --types noautofs --mountpoint "
                            f"{shlex.quote(path)}") for node in pair.nodes]
        if path not in stays and not sources[1]:
            raise errors.Failed(f"{pair.active.name} has {sources[0]} mounted at {path}, and "
                                f"{pair.standby.name} has not", remedy="mount it there, too, by "
                                "/etc/fstab; or say that it belongs to the machine")
