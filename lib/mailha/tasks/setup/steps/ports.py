# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep the ports that the single server's firewall closes closed at the floating address."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any, Sequence

from mailha.check import ports as port_check
from mailha.node import firewall, routes
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import CommandFailed, Node
from mailha.pair.paths import MARKER
from mailha.pair.software import install_hint
from mailha.services import contents, records
from mailha.site import closed_ports
from mailha.site.model import Pair
from mailha.steps import packages, private_ports
from mailha.steps.state import Uncommitted


@remote("ports.closed_today")
def _closed_today(machine: Machine, ip: str, ports: Sequence[int]) -> dict[str, list[str]]:
    addresses = routes.addresses_of(machine, routes.interface_for(machine, ip))
    return private_ports.find(machine, firewall.read(machine), addresses, ports)


@remote("ports.open_ports")
def _open_ports(machine: Machine, ip: str, ports: Sequence[int]) -> list[int]:
    closed = firewall.closed_ports(machine, firewall.read(machine), ip, ports)
    return [port for port in ports if port not in closed]


@remote("ports.facts")
def _facts(machine: Machine, listed: str) -> dict[str, Any]:
    return asdict(port_check.collect(machine, contents.parse(listed), is_active=False))


@remote("ports.addresses")
def _addresses(machine: Machine) -> list[str]:
    return sorted(
        address
        for address in machine.sockets.local_addresses()
        if not address.startswith(("127.", "::1", "fe80:"))
    )


def exposed(pair: Pair) -> dict[Node, dict[str, list[str]]]:
    """Return the ports that each node would newly open, with the clients that use them today.

    Raises CommandFailed if that is unknown.
    """
    filtered = private_ports.filtered(pair.site.contents)
    today = pair.active.call(_closed_today, ip=pair.site.ip, ports=filtered)
    if not today:
        return {}
    by_node = {}
    for node in pair.nodes:
        if ports := node.call(_open_ports, ip=pair.site.ip, ports=list(map(int, today))):
            by_node[node] = {port: today[port] for port in map(str, ports)}
    return by_node


class CompareFirewalls(Uncommitted):
    """Close the exposed ports, and report the differences that remain. This never stops setup.

    may_close: False if the administrator has declined to close ports.
    """

    title = "compare the firewalls of the nodes"

    def __init__(self, pair: Pair, *, may_close: bool) -> None:
        super().__init__(pair.active, pair)
        self._may_close = may_close

    def apply(self) -> str:
        """Write the lists. The start of the site loads them, in the rehearsal too."""
        remarks = []
        try:
            if self._may_close:
                for node, allowed in exposed(self.pair).items():
                    remarks.append(self._close(node, allowed))
        except CommandFailed as error:
            remarks.append(f"warning: setup closes no port: {error}")
        listed = self.site.contents.to_json()
        facts = {
            node.name: port_check.PortFacts(**node.call(_facts, listed=listed))
            for node in self.pair.nodes
        }
        remarks += [
            f"warning: {finding.found}; {finding.remedy}"
            for finding in port_check.find_problems(facts)
        ]
        return "\n".join(remarks)

    def _close(self, node: Node, allowed: dict[str, list[str]]) -> str:
        if node.exists(closed_ports.FILE):
            return f"{node.name} keeps its {closed_ports.FILE}"
        trusted = self.pair.active.call(_addresses) + self.pair.standby.call(_addresses)
        node.write(
            closed_ports.FILE, closed_ports.file_text({closed_ports.EVERY_PORT: trusted, **allowed})
        )
        ports = port_check.describe(list(allowed))
        try:
            if not node.has_program("nft"):
                node.call(packages.install_named, names=["nftables"], timeout=packages.TIMEOUT)
        except CommandFailed:
            hint = install_hint(node, "nftables")
            return f"warning: {node.name} cannot close {ports} without nft; {hint}"
        return f"{node.name} closes {ports} at the floating address: see {closed_ports.FILE} there"


def reload(machine: Machine) -> str:
    """Apply this node's list, and describe the result. Raises errors.MailhaError."""
    site = contents.read(machine)
    if records.is_active(machine, site.resource(contents.SERVICES)):
        closed_ports.load(machine, site.floating)
        result = "is in effect"
    else:
        result = "is valid, and takes effect when the site starts on this node"
    if not closed_ports.table(machine, site.floating):
        return f"{closed_ports.FILE} lists no port, so mailha closes none on this node."
    return f"{closed_ports.FILE} {result}."


@remote("ports.remove")
def remove(machine: Machine) -> bool:
    """Delete the table, and the list if setup has made it. Return True if there was a list."""
    closed_ports.unload(machine)
    if not machine.files.exists(closed_ports.FILE):
        return False
    if machine.files.read(closed_ports.FILE).startswith(MARKER.encode()):
        machine.files.remove(closed_ports.FILE)
    return True
