# SPDX-License-Identifier: GPL-2.0-or-later
"""Report a program on the standby that holds a port of the site, in a cluster made by hand.

A pair with a site list has the same rule in mailha.check.standby. The rule is silent about a unit
that the cluster runs, and about systemd's own sockets, which it may hand to the site's service.
"""

from __future__ import annotations

from itertools import permutations
from typing import Iterator

from mailha.check import standby, used_files
from mailha.check.cluster import Situation
from mailha.check.fact_types import ListenerFacts
from mailha.cluster.cib import Cib
from mailha.findings.finding import Finding
from mailha.node.machine import Machine
from mailha.products.catalog import mail_servers
from mailha.site.inventory import units
from mailha.site.inventory.packages import matcher
from mailha.site.model.model import has_site


def collect(machine: Machine, cib: Cib) -> ListenerFacts:
    """Return the TCP listeners of this node. Raises errors.Failed."""
    facts = ListenerFacts()
    if has_site(cib) or not mail_servers(cib):
        return facts
    is_of_site = matcher(used_files.unit_patterns(machine, cib))
    for unit, sockets in units.listeners(machine).items():
        # Pacemaker's unit may also hold a clone, which runs on both nodes.
        if unit and unit != used_files.PACEMAKER:
            side = facts.of_site if is_of_site(unit) else facts.of_others
            side[unit] = [socket for socket in sockets if not socket.startswith("/")]
    return facts


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a finding for each unit that would be in the way after a failover."""
    service = situation.service
    if not situation.is_pair or service is None or service.is_changing(situation.status):
        return
    for active, node in permutations(situation.facts, 2):
        if active in situation.active_nodes and node not in situation.active_nodes:
            needed = situation.facts[active].listeners.of_site
            running = situation.facts[node].listeners.of_others
            others = {unit: running[unit] for unit in running if unit not in needed}
            yield from standby.find_taken_ports(needed, others, node)
