# SPDX-License-Identifier: GPL-2.0-or-later
"""All that the rules look at, and what Corosync says of its links."""

from __future__ import annotations

import functools
import re
from dataclasses import dataclass, field
from typing import Sequence

from mailha.check.node import Facts
from mailha.check.power import PowerReading
from mailha.cluster import quorum, stonith
from mailha.cluster.cib import Cib, boolean, property_values
from mailha.cluster.pacemaker import Status
from mailha.cluster.witness import Ballot
from mailha.node.machine import Machine
from mailha.site import service
from mailha.site.service import MailService

LINKS = ("/usr/sbin/corosync-cfgtool", "-s")


@dataclass
class Situation:
    """All that the rules look at.

    here: the name of this node. facts: what the nodes say of themselves, by name; those that could
    not be asked are missing. silent: those that should have answered, and did not. links: what
    Corosync says of its connections. fencing: what the guard would say of fencing, if it were asked
    now. strangers: who else has a floating address of this node, by address. tried: see
    mailha.check.fencing.TRIED. power: what the fencing devices say of the nodes. ballot: the
    present votes; None without a witness or a disk for sbd.
    """

    here: str
    cib: Cib
    status: Status
    facts: dict[str, Facts]
    silent: list[str] = field(default_factory=list)
    links: str = ""
    corosync: str = ""
    fencing: stonith.FencingVerdict = field(default_factory=lambda: stonith.FencingVerdict([]))
    strangers: dict[str, str] = field(default_factory=dict)
    tried: str = ""
    power: Sequence[PowerReading] = ()
    ballot: Ballot | None = None

    @functools.cached_property
    def service(self) -> MailService | None:
        """The mail service, None in a cluster without one."""
        return service.find(self.cib)

    @property
    def is_pair(self) -> bool:
        """Whether the commands for a pair work here: two nodes, and a mail server."""
        return self.service is not None and len(self.status.nodes) == 2

    @property
    def votes(self) -> quorum.Quorum:
        """How the nodes vote."""
        return quorum.parse_partial(self.corosync)


def is_on(cib: Cib, name: str) -> bool:
    """Tell whether a property of the cluster is, or may be, true."""
    return any(value and boolean(value) for value in property_values(cib, name))


def links(machine: Machine, timeout: float) -> str:
    """Return what Corosync says of its links. Raises errors.Failed."""
    answer = machine.children.run(LINKS, timeout=timeout, accept=(0, 1))
    return answer.stdout.decode("utf-8", "replace")


def broken_links(said: str) -> list[tuple[str, str]]:
    """Return number and trouble of each link that does not work, by corosync-cfgtool.

    Corosync 3 lists the nodes of each link ("nodeid:  2:  disconnected"), 2 says "FAULTY".
    """
    found = []
    link = ""
    for line in said.splitlines():
        head = re.match(r"(?:LINK|RING) ID (\d+)", line)
        if head:
            link = head[1]
        state = re.match(r"\s*nodeid:?\s+(\d+):?\s+(disconnected)", line)
        if state:
            found.append((link, f"node {state[1]} is {state[2]}"))
        elif "FAULTY" in line:
            found.append((link, "it is marked as faulty"))
    return found
