# SPDX-License-Identifier: GPL-2.0-or-later
"""Flaws that a look at the configuration finds, before any fault is simulated."""

from __future__ import annotations

import re
import shlex
from typing import Iterator, Sequence

from mailha.common.errors import listed
from mailha.prove import fence_devices, missing_constraints
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.verdict import DATA, DOUBLED, HINT, IGNORED, LEFT_OVER, SERVICE, Hazard
from mailha.prove.world import Double, World


def check(configuration: ProvedConfiguration, start: World, ignored: Sequence[str]
          ) -> Iterator[Hazard]:
    """Return all that is found.

    start: the cluster with all nodes healthy, and at rest. ignored: what Pacemaker passes over.
    """
    for text in ignored:
        yield Hazard(SERVICE, IGNORED, f"Pacemaker ignores {text}",
                     "correct it; 'crm_verify -V -x FILE' shows it, too", about=frozenset(
                         configuration.resources.keys() & set(re.findall(r"[\w.-]+", text))))
    yield from _twice(configuration, start)
    yield from missing_constraints.check(configuration)
    if configuration.fencing:
        yield from fence_devices.check(configuration)
    for (name, node), constraint in sorted(configuration.forbidden.items()):
        if constraint.startswith(("cli-ban-", "cli-standby-")):
            yield Hazard(SERVICE, LEFT_OVER, f"{name} never goes to {node}: a command that moved "
                         f"it has left the constraint {constraint}", _clear(name),
                         about=frozenset((name,)))
    for wish in configuration.model.elements("rsc_location"):
        name, node = wish.get("rsc", ""), wish.get("node", "")
        if str(wish.get("id")).startswith("cli-prefer-") \
                and (name, node) not in configuration.forbidden:
            yield Hazard(HINT, LEFT_OVER, f"{name} always returns to {node}: a command "
                         f"that moved it has left the constraint {wish.get('id')}", _clear(name),
                         about=frozenset((name,)))


def _clear(resource: str) -> str:
    return f'"crm_resource --clear --resource {shlex.quote(resource)}"'


def _twice(configuration: ProvedConfiguration, start: World) -> Iterator[Hazard]:
    """Find disks and addresses that two nodes have while all is well."""
    found: dict[str, list[Double]] = {}
    for double in start.known:
        name = configuration.resources[double.name].exclusive or double.name
        found.setdefault(name, []).append(double)
    for what, doubles in found.items():
        names = frozenset(name for each in doubles for name in each.both)
        nodes = sorted({node for each in doubles for node in (each.old, each.new)})
        story = f"With all nodes healthy, {listed(nodes)} {'all' if len(nodes) > 2 else 'both'} " \
            f"have {what} ({listed(sorted(names))})"
        if any(configuration.resources[name].holds_data for name in names):
            yield Hazard(DATA, DOUBLED, f"{story}: they write to the same data",
                         "one resource for it, that is no clone; or a file system for clusters, "
                         "such as GFS2, with fencing", "it is the same disk on each node", names)
        else:
            yield Hazard(SERVICE, DOUBLED, f"{story}, and users reach now one, now the other",
                         "one resource for it, that is no clone", about=names)
