# SPDX-License-Identifier: GPL-2.0-or-later
"""Report what firewalld allows only until its next reload.

Without --permanent, an opened port passes each test of setup, and closes weeks later. The rule is
silent about bans, and about the interfaces, which other programs add at run time. Podman does that
with a source, so sources alone are only a note.
"""

from __future__ import annotations

import os
from typing import Iterator

from mailha.check.cluster import Situation
from mailha.common.errors import join_names
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node import firewall
from mailha.node.machine import Machine

TIMEOUT = 10.0


def temporary_rules(machine: Machine) -> list[str]:
    """Return the rules that the permanent configuration lacks. Raises errors.Failed."""
    if not firewall.runs_firewalld(machine):
        return []
    return sorted(set(_allowed(machine)).difference(_allowed(machine, "--permanent")))


def _allowed(machine: Machine, *options: str) -> Iterator[str]:
    command = [firewall.FIREWALL_CMD, *options, "--list-all-zones"]
    output = machine.children.run(command, timeout=TIMEOUT).stdout
    zone = ""
    for line in filter(str.strip, os.fsdecode(output).splitlines()):
        key, *values = line.split()
        if line.startswith(key):
            zone = key
        elif key in ("services:", "ports:", "protocols:", "sources:"):
            for value in values:
                yield f"{key.removesuffix('s:')} {value} in zone {zone}"
        elif key == "rule" and "accept" in values:
            yield f"{line.strip()} in zone {zone}"


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a finding for each node with a result of temporary_rules()."""
    for node, facts in situation.facts.items():
        rules = facts.temporary_rules
        if rules:
            yield Finding(
                catalog.FIREWALL_TEMPORARY,
                NOTE if all(rule.startswith("source ") for rule in rules) else WARNING,
                f"firewalld on {node} allows {join_names(rules)} only until a reload",
                "A reload or a boot may lock out the clients, or the other node.",
                "repeat the firewall-cmd command with --permanent",
                node,
            )
