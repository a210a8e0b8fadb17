# SPDX-License-Identifier: GPL-2.0-or-later
"""The nftables table that keeps the servers which a rehearsal may use from connecting to the site.

IPAddressAllow= has no direction, and a name server or a database host may also relay mail, or be a
gateway that masquerades all clients. The table exists only in the kernel, so a reboot removes it.
"""

from __future__ import annotations

from mailha.common import errors
from mailha.pair.node import CommandFailed, Node
from mailha.services.contents import Contents
from mailha.site.docker import engine
from mailha.site.model.model import Pair
from mailha.site.observe import observation
from mailha.steps.private_ports import MACHINE_PORTS, require_nft
from mailha.steps.state import Uncommitted
from mailha.tasks.setup.steps.baseline import RehearsalResults

TABLE = "inet mailha_rehearsal"

# Declaring the table first makes its deletion succeed in any case.
_DELETE = f"table {TABLE}\ndelete table {TABLE}\n"


class PrepareLockout(Uncommitted):
    """Make sure that a node can load the table, while the single server still serves."""

    title = "prepare nft, which locks other servers out of the rehearsal"

    def __init__(self, node: Node, pair: Pair, findings: RehearsalResults) -> None:
        super().__init__(node, pair)
        self._findings = findings

    def done(self) -> bool:
        """Return True if the node needs no table."""
        return super().done() or not self._findings.has_exceptions

    def apply(self) -> None:
        """Install nft if it is missing. Its service is not started: it would flush all rules."""
        node = self.node
        require_nft(node, "the rehearsal needs nft, whose installation has failed")
        try:
            table = _table(self.site.contents, self._findings)
            node.run(["nft", "--check", "-f", "-"], stdin=table)
        except CommandFailed as error:
            raise errors.Failed(
                f"nft cannot lock clients out {error.reason}",
                remedy="boot a kernel with nftables, such as the distribution's standard kernel",
            ) from None


def close(node: Node, site: Contents, findings: RehearsalResults) -> None:
    """Load the table, unless systemd locks all other machines out. Raises errors.Failed."""
    if findings.has_exceptions:
        node.run(["nft", "-f", "-"], stdin=_DELETE + _table(site, findings))


def reopen(node: Node) -> None:
    """Delete the table, if there is one. Raises errors.Failed."""
    if node.has_program("nft") and node.succeeds(["nft", f"list table {TABLE}"]):
        node.run(["nft", "-f", "-"], stdin=_DELETE)


def _table(site: Contents, findings: RehearsalResults) -> str:
    numbers = (observation.public_ports(site) | engine.MAIL_PORTS).difference(MACHINE_PORTS)
    ports = f"tcp dport {{ {', '.join(map(str, sorted(numbers)))} }}"
    targets = {
        # Before NAT, Docker's published ports still have their public numbers.
        "prerouting": [f"fib daddr type local {ports}"],
        # After NAT, this matches any port that the firewall redirects to the site.
        "input": [ports],
        "forward": [f"{_family(network)} daddr {network}" for network in findings.networks],
    }
    lines = [f"table {TABLE} {{", "chain nodes_only {", "iif lo accept"]
    for source in (*findings.nodes, *findings.networks):
        lines.append(f"{_family(source)} saddr {source} accept")
    lines += ["tcp flags & (syn | ack) == syn counter drop", "}"]
    for hook, matches in targets.items():
        lines += [f"chain {hook} {{", f"type filter hook {hook} priority -140; policy accept;"]
        lines += [f"{match} jump nodes_only" for match in matches]
        lines.append("}")
    return "\n".join([*lines, "}", ""])


def _family(address: str) -> str:
    return "ip6" if ":" in address else "ip"
