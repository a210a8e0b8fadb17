# SPDX-License-Identifier: GPL-2.0-or-later
"""Compare the nodes' local SELinux settings, which config-sync does not copy.

A service may need one of them, and then fails only after a failover. But a setting may also serve
only its machine, so no finding stops a task. The rules are silent about a node without SELinux, and
about a node whose release does not report these facts.
"""

from __future__ import annotations

import itertools
import re
import shlex
from typing import Iterator, Mapping

from mailha.check.cluster import Situation
from mailha.check.fact_types import SelinuxFacts
from mailha.common.errors import join_names
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node import selinux
from mailha.node.machine import Machine
from mailha.node.selinux import DISABLED, ENFORCING
from mailha.services import contents

MANUAL = "/usr/share/doc/mailha/docs/selinux.md"


def collect(machine: Machine) -> SelinuxFacts:
    """Return the facts of this node. Raises errors.Failed and OSError."""
    facts = SelinuxFacts(selinux.mode(machine))
    if facts.mode != DISABLED:
        facts.settings = sorted(selinux.local_settings(machine))
        facts.booleans = selinux.booleans(machine)
        if machine.files.exists(contents.FILE):
            facts.exposed = _exposed_disks(machine, contents.read(machine).mounts)
    return facts


def _exposed_disks(machine: Machine, sources: Mapping[str, str]) -> list[str]:
    """Return the disks with a directory for whose two paths the policy has different labels."""
    paths = [*sources, *sources.values()]
    label = dict(zip(paths, selinux.default_labels(machine, *paths)))
    disks = set()
    for directory, source in sources.items():
        if label[source] not in ("", label[directory]):
            disks.add(source.removesuffix(directory))
    return sorted(disks)


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the differences between the nodes, and the labels that restorecon would spoil."""
    facts = {node: own.selinux for node, own in situation.facts.items()}
    known = {node: report for node, report in facts.items() if report.mode}
    for node, peer in itertools.permutations(known, 2):
        yield from _compare(node, known[node], peer, known[peer])
    for node, report in known.items():
        for disk in report.exposed:
            pattern = shlex.quote(re.escape(disk).replace(r"\-", "-") + "(/.*)?")
            yield Finding(
                catalog.SELINUX_RELABEL,
                WARNING if report.mode == ENFORCING else NOTE,
                f"the SELinux policy of {node} has the wrong labels for the files in {disk}",
                "After restorecon or an update of the policy, the services cannot read their data.",
                f"semanage fcontext -a -t '<<none>>' {pattern}",
                node,
            )


def _compare(node: str, own: SelinuxFacts, peer: str, other: SelinuxFacts) -> Iterator[Finding]:
    """Yield the reasons why a node may deny what its peer allows."""
    if own.mode == DISABLED:
        return
    level = WARNING if own.mode == ENFORCING else NOTE
    damage = f"A service that works on {peer} may be denied access on {node}."
    if other.mode not in (own.mode, ENFORCING):
        text = f"SELinux is {own.mode} on {node}, but {other.mode} on {peer}"
        remedy = f"use the same mode on both nodes: see {MANUAL}"
        yield Finding(catalog.SELINUX_DIFFERS, level, text, damage, remedy, node)
    missing = set(other.settings).difference(own.settings)
    for name in own.booleans.keys() & other.booleans.keys():
        if other.booleans[name] and not own.booleans[name]:
            missing.add(f"booleans: {name}=1")
    if missing:
        text = f"{node} lacks SELinux settings of {peer}: {join_names(sorted(missing))}"
        remedy = f"copy them with 'semanage export' and 'semanage import': see {MANUAL}"
        yield Finding(catalog.SELINUX_DIFFERS, level, text, damage, remedy, node)
