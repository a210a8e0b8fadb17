# SPDX-License-Identifier: GPL-2.0-or-later
"""Find out whether a firewall has flushed the rules that lead clients to the containers.

The rules are read, because a connection proves nothing: the node's own connections do not pass the
chain FORWARD, and they also fail if the suite has banned the node.
"""

from __future__ import annotations

import os
import re

from mailha.node.machine import Machine
from mailha.services.contents import Contents

TIMEOUT = 3.0

_DROPS_THE_REST = r"(?m)^-P FORWARD DROP|^-A FORWARD -j (DROP|REJECT)"


def families(site: Contents) -> list[str]:
    """Return the address families in which the site has clients, as nft names them."""
    return ["ip", "ip6"] if site.address6 else ["ip"]


def find_missing(machine: Machine, family: str) -> str:
    """Return "NAT" or "FORWARD" if clients are cut off for lack of those rules, or "".

    A running container must publish a port. Raises errors.Failed if the rules cannot be read.
    """
    nat = _rules(machine, family, "nat")
    if "-j DNAT" not in nat or not re.search(r"(?m)^-A PREROUTING .*-j DOCKER$", nat):
        # Docker 29 can use nftables without iptables.
        tables = machine.children.run(["nft", "list tables"], timeout=TIMEOUT).stdout
        return "" if f"table {family} docker-bridges".encode() in tables else "NAT"
    forward = _rules(machine, family, "filter", "FORWARD")
    if not re.search(_DROPS_THE_REST, forward):
        return ""
    has_jump = re.search(r"(?m)-j DOCKER(-FORWARD)?$", forward)
    if has_jump and "-j ACCEPT" in _rules(machine, family, "filter", "DOCKER"):
        return ""
    return "FORWARD"


def _rules(machine: Machine, family: str, table: str, *chain: str) -> str:
    command = [f"{family}tables", "--wait", "--table", table, "--list-rules", *chain]
    return os.fsdecode(machine.children.run(command, timeout=TIMEOUT).stdout)
