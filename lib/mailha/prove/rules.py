# SPDX-License-Identifier: GPL-2.0-or-later
"""Static checks of the configuration, which need no simulated fault."""

from __future__ import annotations

import re
import shlex
from typing import Iterator, Sequence

from mailha.common.errors import join_names
from mailha.prove import fence_devices, missing_constraints
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.verdict import DATA, DOUBLED, HINT, IGNORED, LEFT_OVER, SERVICE, Hazard
from mailha.prove.world import DoubleStart, World


def check(configuration: ProvedConfiguration, start: World, ignored: Sequence[str]
          ) -> Iterator[Hazard]:
    """Yield all problems that exist in the configuration even without a fault.

    start: the idle cluster with all nodes healthy.
    ignored: the parts of the configuration that Pacemaker ignores.
    """
    for text in ignored:
        yield Hazard(SERVICE, IGNORED, f"Pacemaker ignores {text}",
                     "correct it; 'crm_verify -V -x FILE' shows it, too", about=frozenset(
                         configuration.resources.keys() & set(re.findall(r"[\w.-]+", text))))
    yield from _find_active_twice(configuration, start)
    yield from missing_constraints.check(configuration)
    if configuration.may_fence:
        yield from fence_devices.check(configuration)
    for (name, node), constraint in sorted(configuration.forbidden.items()):
        if constraint.startswith(("cli-ban-", "cli-standby-")):
            yield Hazard(SERVICE, LEFT_OVER, f"{name} never runs on {node}: a manual move "
                         f"has left the constraint {constraint}", _clear_command(name),
                         about=frozenset((name,)))
    for location in configuration.model.elements("rsc_location"):
        name, node = location.get("rsc", ""), location.get("node", "")
        if str(location.get("id")).startswith("cli-prefer-") \
                and (name, node) not in configuration.forbidden:
            yield Hazard(HINT, LEFT_OVER, f"{name} always returns to {node}: a manual move "
                         f"has left the constraint {location.get('id')}", _clear_command(name),
                         about=frozenset((name,)))


def _clear_command(resource: str) -> str:
    return f'"crm_resource --clear --resource {shlex.quote(resource)}"'


def _find_active_twice(configuration: ProvedConfiguration, start: World) -> Iterator[Hazard]:
    """Find disks and addresses that are active on two nodes in the healthy cluster."""
    by_subject: dict[str, list[DoubleStart]] = {}
    for double in start.doubled_at_start:
        name = configuration.resources[double.name].exclusive or double.name
        by_subject.setdefault(name, []).append(double)
    for subject, doubles in by_subject.items():
        names = frozenset(name for double in doubles for name in double.both)
        nodes = sorted({node for double in doubles for node in (double.old, double.new)})
        story = f"With all nodes healthy, {join_names(nodes)} " \
            f"{'all' if len(nodes) > 2 else 'both'} use {subject} ({join_names(sorted(names))})"
        if any(configuration.resources[name].holds_data for name in names):
            yield Hazard(DATA, DOUBLED, f"{story}: they write to the same data",
                         "a single resource that is not cloned, or a cluster file system such as "
                         "GFS2, with fencing", "it is the same disk on each node", names)
        else:
            yield Hazard(SERVICE, DOUBLED, f"{story}, so users reach either node at random",
                         "a single resource that is not cloned", about=names)
