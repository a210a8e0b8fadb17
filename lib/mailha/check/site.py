# SPDX-License-Identifier: GPL-2.0-or-later
"""Does the whole site still move with the mail? The inventory of setup is repeated.

Only the active node takes it: the site's directories are mounted there, and its services run there.
It is silent about what the administrator has declared the machine's, about logs and caches, and
about new files in a directory that moves.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from typing import Iterator, Mapping

from mailha.check.companions import BY_SETUP
from mailha.check.finding import NOTE, WARNING, Finding
from mailha.cluster.cib import Cib, every
from mailha.common.errors import listed
from mailha.node.machine import Machine
from mailha.products.catalog import in_cluster
from mailha.services import contents, records
from mailha.services.contents import MOUNTS_AGENT, SERVICES
from mailha.site import survey, unit_guards
from mailha.sync import node_identity


@dataclass
class SiteFacts:
    """What a node says about the site.

    digest: of its list of what moves, "" if it has none. unguarded: units that could start there
    without the cluster. units, directories, files: what is not the operating system and does not
    move. gone: units of the list that are removed or masked. bound: listeners on an address of this
    node alone.
    """

    digest: str = ""
    unguarded: list[str] = field(default_factory=list)
    units: list[str] = field(default_factory=list)
    directories: list[str] = field(default_factory=list)
    files: list[str] = field(default_factory=list)
    gone: list[str] = field(default_factory=list)
    bound: list[str] = field(default_factory=list)


def has_site(cib: Cib) -> bool:
    """Return whether a cluster has the resources of a whole site."""
    return any(resource.agent == MOUNTS_AGENT for resource in every(cib))


def collect(machine: Machine, cib: Cib, node: str) -> SiteFacts:
    """Return what this node says. Raises errors.Failed."""
    if not machine.files.exists(contents.FILE):
        return SiteFacts()
    site = contents.read(machine)
    facts = SiteFacts(hashlib.sha256(site.to_json().encode()).hexdigest()[:16],
                      sorted(unit_guards.missing(machine, site)))
    if not records.is_active(machine, site.resource(SERVICES)):
        return facts
    inventory = survey.take(machine, **survey.rule(site, cib, node)).inventory
    products = in_cluster(cib).values()
    known = {*(unit.name for unit in site.units),
             *(resource.type + suffix for resource in every(cib) for suffix in ("", ".service"))}
    # What a known timer or socket starts, or what has run once, is no new service.
    facts.units = [unit.name for unit in inventory.units if unit.name not in known
                   and (unit.enabled or not unit.triggered and (
                       unit.daemon or not unit.name.endswith(".service")))
                   and not any(product.runs_unit(unit.name) for product in products)]
    absent = known.intersection(site.guarded) - {unit.name for unit in inventory.units}
    facts.gone = [name for name, unit in machine.systemd.units(sorted(absent)).items()
                  if unit.load != "loaded"]
    facts.directories = inventory.directories
    facts.files = [path for path in inventory.files if path not in site.files]
    own = node_identity.gather(machine, site.floating).addresses
    facts.bound = [f"{unit.name} listens on {socket}" for unit in inventory.units
                   for socket in unit.listens if socket.rpartition(":")[0].strip("[]") in own]
    return facts


def examine(facts: Mapping[str, SiteFacts]) -> Iterator[Finding]:
    """Yield what would be missing after a failover. facts: by node."""
    if len({said.digest for said in facts.values()}) > 1:
        yield Finding("site-differs", WARNING, f"{contents.FILE} differs between "
                      f"{' and '.join(facts)}", "After a failover services or data are missing.",
                      BY_SETUP)
    for node, said in facts.items():
        if said.units:
            yield Finding("site-service", WARNING, f"{listed(said.units)} on {node} "
                          f"{'does' if len(said.units) == 1 else 'do'} not move with the mail",
                          "After a failover users miss what that does, or it has other data.",
                          BY_SETUP, node)
        if said.gone:
            yield Finding("site-service", WARNING, f"{listed(said.gone)} is removed or masked on "
                          f"{node}, and still in the list of what moves",
                          "The other node starts it after a failover.", BY_SETUP, node)
        if said.directories:
            yield Finding("site-data", WARNING, f"{listed(said.directories)} "
                          f"{'is' if len(said.directories) == 1 else 'are'} on the own disk of "
                          f"{node}",
                          "After a failover these data are missing or old.", BY_SETUP, node)
        if said.files:
            yield Finding("site-file", NOTE, f"{listed(said.files)} on {node} "
                          f"{'is' if len(said.files) == 1 else 'are'} not copied to the standby",
                          "A plugin or a patched program is missing after a failover.", BY_SETUP,
                          node)
        if said.bound:
            yield Finding("site-address", WARNING, f"{said.bound[0]}, an address of {node} alone",
                          "Clients come to the floating address, and after a failover the service "
                          "does not start.", "let it listen on all addresses", node)
        if said.unguarded:
            yield Finding("site-unguarded", WARNING, f"{listed(said.unguarded)} can be started on "
                          f"{node} without the cluster", "On the standby it would work on empty or "
                          "old data, and its jobs would run twice.", BY_SETUP, node)
