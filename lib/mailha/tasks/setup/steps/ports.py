# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep the ports that the single server's firewall closes closed at each address of the pair."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from mailha.check import ports as port_check
from mailha.check.fact_types import PortFacts
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.paths import MARKER
from mailha.services import contents
from mailha.site.addresses import closed_ports
from mailha.site.model.model import Pair
from mailha.steps import private_ports
from mailha.steps.state import Uncommitted


@remote
def _facts(machine: Machine, listed: str) -> dict[str, Any]:
    return asdict(port_check.collect(machine, contents.parse(listed), is_active=False))


class CompareFirewalls(Uncommitted):
    """Close the exposed ports, and report the differences that remain.

    may_close: False if the administrator has declined to close ports, or has accepted that they
        are unknown.
    """

    title = "compare the firewalls of the nodes"

    def __init__(self, pair: Pair, *, may_close: bool) -> None:
        super().__init__(pair.active, pair)
        self._may_close = may_close

    def apply(self) -> str:
        """Write and load the lists. Raises errors.Failed if a port cannot be closed."""
        remarks = []
        if self._may_close:
            by_node = private_ports.exposed(self.pair, self.node, is_single=True)
            for node, allowed in by_node.items():
                remarks.append(private_ports.close(self.pair, node, self.node, allowed))
        listed = self.site.contents.to_json()
        facts = {
            node.name: PortFacts(**node.call(_facts, listed=listed)) for node in self.pair.nodes
        }
        remarks += [
            f"warning: {finding.found}; {finding.remedy}" for finding in port_check.compare(facts)
        ]
        return "\n".join(remarks)


def reload(machine: Machine) -> str:
    """Apply this node's list, and describe the result. Raises errors.MailhaError."""
    closed_ports.load(machine, contents.read(machine).floating)
    if not machine.files.exists(closed_ports.LOADED):
        return f"{closed_ports.FILE} lists no port, so mailha closes none on this node."
    return f"{closed_ports.FILE} is in effect."


@remote
def remove(machine: Machine) -> bool:
    """Delete the table, and the list if setup has made it. Return True if there was a list."""
    closed_ports.unload(machine)
    if not machine.files.exists(closed_ports.FILE):
        return False
    if machine.files.read(closed_ports.FILE).startswith(MARKER.encode()):
        machine.files.remove(closed_ports.FILE)
    return True
