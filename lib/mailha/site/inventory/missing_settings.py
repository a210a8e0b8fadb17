# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the settings of mailha.products.programs that a site lacks. Nothing here changes a file."""

from __future__ import annotations

import os
import re

from mailha.cluster import quorum
from mailha.cluster.stonith import COROSYNC
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.node import NO_SUCH_PROGRAM, Node, local
from mailha.products import programs
from mailha.products.programs import Program
from mailha.services.contents import Contents

TIMEOUT = 10.0
"""Seconds for one program. After a change of main.cf, postconf waits for two of them."""


def find_missing(machine: Machine, site: Contents, row: Program) -> dict[str, list[str]]:
    """Return what one program lacks on the active node, by Setting.key. Raises errors.Failed."""
    if not row.settings:
        return {}
    corosync = os.fsdecode(machine.files.read(COROSYNC))
    links = quorum.link_addresses(corosync)
    nodes = " ".join(link for link in links if re.fullmatch(r"[\d.]+", link))
    return inspect(machine, row, site.address, nodes, site.address6)


def inspect(
    machine: Machine, row: Program, address: str = "", nodes: str = "", address6: str = ""
) -> dict[str, list[str]]:
    """Like find_missing(), with the values of programs.CONFIGURE_VARIABLES."""
    script = programs.CONFIGURE_VARIABLES + row.inspect
    output = local(machine).script(script, address, nodes, address6, timeout=TIMEOUT)
    names: dict[tuple[str, str], list[str]] = {}
    for key, file, name in re.findall(r"(?m)^(\S+) (/[^:\s]+):(\S+)$", output):
        names.setdefault((key, file), []).append(name)
    missing: dict[str, list[str]] = {}
    for (key, file), words in names.items():
        missing.setdefault(key, []).append(errors.printable(f"{file} lacks {', '.join(words)}"))
    return missing


def postfix_runs_commands(node: Node) -> bool:
    """Return True if the node's Postfix may deliver mail with a command. Raises errors.Failed."""
    return bool(node.script(programs.POSTFIX_COMMANDS, timeout=TIMEOUT))


def delivers_without_dovecot(node: Node) -> bool:
    """Return True if the node's MTA runs dovecot-lda without -d. Raises errors.Failed."""
    return bool(node.script(programs.LDA_WITHOUT_LOOKUP, timeout=TIMEOUT))


def origin(node: Node) -> str:
    """Return the domain that the site's Postfix appends to "root", or Postfix's default."""
    # On a site with Exim, postconf is missing or has no main.cf.
    domain = node.run(["postconf", "-xh", "myorigin"], accept=(0, 1, NO_SUCH_PROGRAM))
    if domain.startswith("/"):  # Debian allows the name of a file
        domain = (node.read(domain) or "").partition("\n")[0].strip()
    return domain or "$myhostname"


def has_relay_origin(node: Node, active: Node) -> bool:
    """Return True if a node has no relay for local mail, or the relay has the site's myorigin."""
    if not node.exists(programs.STANDBY_POSTFIX_FILE):
        return True
    result = node.attempt(["postconf", "-c", programs.STANDBY_POSTFIX, "-nh", "myorigin"])
    return result.code == 0 and result.stdout.strip() == origin(active)
