# SPDX-License-Identifier: GPL-2.0-or-later
"""Check that the standby still has the site's packages and paths, stopped units and free ports.

The active node is the measure. The rules are silent while the mail moves, and about a node whose
release does not report these facts.
"""

from __future__ import annotations

import shlex
from itertools import chain, permutations, product
from typing import Collection, Iterator

from mailha.check import settled_paths
from mailha.check.cluster import Situation
from mailha.check.companions import BY_SETUP
from mailha.check.fact_types import SiteFacts
from mailha.check.needs import paths
from mailha.check.node import Facts
from mailha.check.ports import describe
from mailha.common.errors import join_names
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.site.docker.engine import MAIL_PORTS


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the differences between the active node and the standby of a pair."""
    if not situation.is_pair:
        return
    active_nodes = situation.active_nodes
    for active, standby in permutations(situation.facts, 2):
        if active in active_nodes and standby not in active_nodes:
            used, present = situation.facts[active].site, situation.facts[standby].site
            if used.listed and not present.listed:  # the roles are still the same
                yield from compare(used, present, active, standby)
                remedy = settled_paths.how_to_copy(situation.cib, active)
                yield from _paths(
                    situation.facts[active], situation.facts[standby], standby, remedy
                )


def _paths(active: Facts, standby: Facts, name: str, how_to_copy: str) -> Iterator[Finding]:
    used = active.needs.paths if active.needs else None
    present = standby.needs.paths if standby.needs else None
    # During an update, config-sync pauses, and each release has its own paths.
    if used and present and not _is_updating(active.site, standby.site):
        yield from paths.find_problems(
            used, present, name, active.site.files, active.site.directories, how_to_copy
        )


def _is_updating(used: SiteFacts, present: SiteFacts) -> bool:
    common = used.installed.keys() & present.installed.keys() & set(used.listed)
    return not common or any(used.installed[name] != present.installed[name] for name in common)


def compare(used: SiteFacts, present: SiteFacts, active: str, standby: str) -> Iterator[Finding]:
    """Yield the differences. used, present: the facts of the active node and of the standby."""
    yield from _packages(used, present, active, standby)
    yield from find_taken_ports(used.sockets, present.sockets, standby)
    if present.outside:
        text = f"{standby} runs {join_names(present.outside)} outside the cluster"
        why = "On the standby it works on empty or old data, and its jobs run twice."
        yield Finding(catalog.RUNS_OUTSIDE, WARNING, text, why, BY_SETUP, standby)
    for unit, is_running in present.both.items():
        if used.both.get(unit) and not is_running:
            text = f"{unit} should run on both nodes, but is stopped on {standby}"
            why = "The cluster does not start it after a failover."
            remedy = f"systemctl enable --now {shlex.quote(unit)}"
            yield Finding(catalog.NEIGHBOUR, WARNING, text, why, remedy, standby)


def _packages(used: SiteFacts, present: SiteFacts, active: str, standby: str) -> Iterator[Finding]:
    # config-sync reports an unfinished update, which may also have renamed packages.
    if _is_updating(used, present):
        return
    missing = {*used.listed, *used.plugins} & (used.installed.keys() - present.installed.keys())
    if missing:
        text = f"{standby} lacks {_name_packages(missing)}, which the site has on {active}"
        why = "After a failover, a service may not start, or may refuse mail or logins."
        yield Finding(catalog.PACKAGE_MISSING, WARNING, text, why, BY_SETUP, standby)
    removed = set(used.listed) & (present.installed.keys() - used.installed.keys())
    if removed and not used.gone:
        text = f"{active} no longer has {_name_packages(removed)} of the site"
        why = "config-sync copies nothing while the listed packages differ."
        remedy = f"install it again; if the site does not need it: {BY_SETUP}"
        yield Finding(catalog.SITE_SERVICE, WARNING, text, why, remedy, active)


def _name_packages(names: Collection[str]) -> str:
    return f"the package{'s' if len(names) > 1 else ''} {join_names(sorted(names))}"


def find_taken_ports(
    of_site: dict[str, list[str]], of_standby: dict[str, list[str]], standby: str
) -> Iterator[Finding]:
    """Yield the standby's units that hold a port of the site. Each unit has its TCP sockets."""
    needed = list(chain.from_iterable(of_site.values()))
    for unit, sockets in of_standby.items():
        ports = set()
        for first, second in product(needed, sockets):
            if _collide(first, second):
                ports.add(int(first.rpartition(":")[2]))
        if not ports:
            continue
        if unit.endswith(".service"):
            remedy = f"systemctl disable --now {shlex.quote(unit)}     # or give it another port"
        else:
            remedy = "stop the program; 'ss -ltnp' and 'systemctl list-sockets' show it"
        yield Finding(
            catalog.MAIL_PORT_TAKEN if ports & MAIL_PORTS else catalog.PORT_TAKEN,
            WARNING,
            f"{unit or 'a program'} on {standby} uses {describe(sorted(ports))} of the site",
            "After a failover, the service that needs the port does not start.",
            remedy,
            standby,
        )


def _collide(first: str, second: str) -> bool:
    """Return True if two programs cannot listen on these two "ADDRESS:PORT"."""
    (address, port), (other, other_port) = first.rsplit(":", 1), second.rsplit(":", 1)
    if port != other_port:
        return False
    if address == other or "[::]" in (address, other):  # by default that includes IPv4
        return True
    return "0.0.0.0" in (address, other) and "[" not in address + other
