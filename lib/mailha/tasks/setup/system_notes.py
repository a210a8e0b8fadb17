# SPDX-License-Identifier: GPL-2.0-or-later
"""Report the findings of mailha.check.system before setup restarts a machine."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any, Sequence

from mailha.check import system
from mailha.check.fact_types import SystemFacts
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.site.model.model import Pair


def show(terminal: Terminal, pair: Pair) -> None:
    """Show each finding, and its remedy on a line of its own."""
    for node in pair.nodes:
        facts = SystemFacts(**node.call(_collect, floating=pair.site.contents.floating))
        for finding in system.findings(node.name, facts):
            terminal.say(f"note: {finding.found}. {finding.why} As root on {node.name}:")
            terminal.line(f"  {finding.remedy}")


@remote
def _collect(machine: Machine, floating: Sequence[str]) -> dict[str, Any]:
    return asdict(system.collect(machine, floating))
