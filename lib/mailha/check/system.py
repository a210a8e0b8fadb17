# SPDX-License-Identifier: GPL-2.0-or-later
"""What works now, but not after the system's next boot or upgrade."""

from __future__ import annotations

from typing import Iterator, Sequence

from mailha.check.cluster import Situation
from mailha.check.fact_types import SystemFacts
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node import cloud_init, networkd
from mailha.node.machine import Machine
from mailha.site.hardware import kernel_modules
from mailha.sync import hosts


def collect(machine: Machine, floating: Sequence[str]) -> SystemFacts:
    """Return the facts of this node. Raises errors.Failed and OSError."""
    return SystemFacts(
        networkd.networks_that_drop(machine, floating),
        hosts.names_lost_at_boot(machine),
        kernel_modules.boot_problems(machine),
    )


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the findings of all nodes."""
    for node, facts in situation.facts.items():
        yield from findings(node, facts.system)


def findings(node: str, facts: SystemFacts) -> Iterator[Finding]:
    """Yield the findings of one node. Setup shows them too."""
    for network in facts.networks:
        yield Finding(
            catalog.ADDRESS_NOT_KEPT,
            NOTE,
            f"a restart of systemd-networkd on {node} removes the floating address",
            "An automatic upgrade of systemd then interrupts the mail.",
            networkd.remedy(network),
            node,
        )
    if facts.host_names:
        yield Finding(
            catalog.HOSTS_REWRITTEN,
            NOTE,
            f"cloud-init removes {errors.join_names(facts.host_names)} from {hosts.FILE} when "
            f"{node} boots ({cloud_init.SETTING})",
            "Only lines that config-sync has copied come back, when the mail starts there.",
            f"add the lines to the template for {hosts.FILE} in {cloud_init.TEMPLATES}",
            node,
        )
    for problem, remedy in facts.modules.items():
        yield Finding(
            catalog.MODULE_MISSING,
            WARNING,
            f"{problem} on {node}",
            f"After its next boot, {node} cannot take over.",
            remedy,
            node,
        )
