# SPDX-License-Identifier: GPL-2.0-or-later
"""Collect what one node has of the things that the mail service needs, and compare two nodes."""

from __future__ import annotations

from dataclasses import replace
from itertools import permutations
from typing import Collection, Iterable, Iterator, Mapping

from mailha.check.cluster import Situation
from mailha.check.fact_types import NeedsFacts
from mailha.check.needs import (accounts, interfaces, locales, lost_accounts, paths, programs,
                                resolver, sources, sudo)
from mailha.check.settled_paths import SettledPaths
from mailha.cluster.cib import Cib, all_resources
from mailha.cluster.constraints import on_same_node
from mailha.cluster.disks import filesystems
from mailha.findings.finding import Finding
from mailha.node.machine import Machine
from mailha.products.catalog import mail_servers
from mailha.services import contents, records
from mailha.site.inventory.packages import PackageReader


def collect(machine: Machine, cib: Cib, units: Iterable[str], files: Iterable[str]
            ) -> NeedsFacts | None:
    """Return the facts of this node; None without a mail server. Raises errors.Failed or OSError.

    units, files: the units and configuration files of the products in the cluster.
    """
    names: set[str] = set()
    for server in mail_servers(cib):
        names.update(on_same_node(cib, server.identifier))
    if not names:
        return None
    resources = [resource for resource in all_resources(cib)
                 if resource.identifier in names and not resource.is_stopped]
    service = sources.read(machine, cib, resources, units, files)
    return NeedsFacts(interfaces.collect(machine, resources), accounts.collect(machine, service),
                      programs.collect(machine, service), resolves=resolver.collect(machine),
                      locales=locales.collect(machine, service))


def add_site(machine: Machine, cib: Cib, facts: NeedsFacts, packages: PackageReader) -> None:
    """Add the facts of a pair that moves its whole site. Raises errors.Failed or OSError."""
    site = contents.read(machine)
    if any(unit.listens_on_any([resolver.PORT]) for unit in site.units):
        facts.resolves = None       # the name server moves with the mail
    facts.sudo_accounts = sudo.collect(machine, site)
    disks = [disk.value("directory").rstrip("/") for disk in filesystems(cib)]
    search = paths.PathSearch(machine, site, disks, packages)
    facts.paths = replace(search.named(), changed=search.changed())
    if facts.paths.digests and records.is_active(machine, site.resource(contents.SERVICES)):
        settled = SettledPaths(machine, cib)
        facts.paths.digests = {path: digest for path, digest in facts.paths.digests.items()
                               if path not in settled}


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the lost accounts, and what the active node of a pair uses and the standby lacks."""
    facts = {node: own.needs for node, own in situation.facts.items() if own.needs}
    yield from find_lost_accounts(facts)
    if situation.is_pair:
        yield from compare(facts, situation.active_nodes, situation.facts[situation.here].groups)


def find_lost_accounts(facts: Mapping[str, NeedsFacts]) -> Iterator[Finding]:
    """Yield the accounts that a node has lost while its services run with them."""
    for node, own in facts.items():
        for lost in own.accounts.lost:
            numbers = [other.accounts.ids[lost.table].get(lost.name) for other in facts.values()]
            yield lost_accounts.finding(lost, node, is_on_standby=lost.number in numbers)


def compare(facts: Mapping[str, NeedsFacts], active_nodes: Collection[str],
            compared_users: Collection[str]) -> Iterator[Finding]:
    """Yield what an active node uses and the other node lacks.

    compared_users: the users whose ids and groups other rules compare.
    """
    for active, standby in permutations(facts, 2):
        if active in active_nodes:
            used, present = facts[active], facts[standby]
            yield from interfaces.find_problems(used.interfaces, present.interfaces, standby)
            yield from accounts.find_problems(used.accounts, present.accounts, standby,
                                              compared_users)
            yield from programs.find_problems(used.programs, present.programs, active, standby)
            if used.locales and present.locales:
                yield from locales.find_problems(used.locales, present.locales, standby)
            if used.resolves and present.resolves is False:
                yield resolver.finding(active, standby)
            if used.sudo_accounts is not None and present.sudo_accounts is not None:
                yield from sudo.find_problems(used.sudo_accounts, present.sudo_accounts, active,
                                              standby)
