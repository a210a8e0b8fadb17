# SPDX-License-Identifier: GPL-2.0-or-later
"""Make new connections wait while the mail services move: a client repeats an unanswered SYN.

The tables only drop packets, so they open nothing. Their ports are in a set with a timeout, so the
kernel ends a hold even if no process is left to do it.
"""

from __future__ import annotations

import contextlib
from typing import Callable, Sequence

from mailha.cluster import quorum
from mailha.cluster.stonith import COROSYNC
from mailha.node.commands import ChildFailed, ChildMissing
from mailha.node.machine import Machine
from mailha.node.sockets import canonical

LIMIT = 55
"""The longest hold on the node with the address, in seconds. A promise: it ends within a minute."""

ADDRESS_TIMEOUT = 1800
"""Seconds to wait for the address. The old node may need minutes to stop its services."""

STOP_TABLE, START_TABLE = "inet mailha_hold_stop", "inet mailha_hold_start"

TIMEOUT = 5.0

QUIET_SECONDS = 4
"""The services count as stopped, or as staying, if Pacemaker has stopped nothing for this long."""


def during_stop(machine: Machine, addresses: Sequence[str], ports: Sequence[str]) -> bool:
    """Drop new connections, which the stopping server would accept and then reset.

    ports: numbers, or ranges such as "1-21".
    Returns False if nft is not installed. Raises errors.Failed.
    """
    # Before NAT, a container's port still has its public address and number.
    rules = ["type filter hook prerouting priority -150", "iif lo accept"]
    rules += [f"{_family(node)} saddr {node} accept" for node in _nodes(machine)]
    request = "tcp dport @ports tcp flags & (syn | ack) == syn"
    rules += [f"{_family(address)} daddr {address} {request} drop" for address in addresses]
    return _load(machine, STOP_TABLE, ports, rules)


def during_start(machine: Machine, addresses: Sequence[str], ports: Sequence[str]) -> bool:
    """Like during_stop(), but drop only refusals, so that a port serves as soon as it listens."""
    rules = ["type filter hook postrouting priority 300", "oif lo accept"]
    rules += [f"{_family(node)} daddr {node} accept" for node in _nodes(machine)]
    refusal = "tcp sport @ports tcp flags & (rst | ack) == rst | ack tcp sequence 0"
    rules += [f"{_family(address)} saddr {address} {refusal} drop" for address in addresses]
    return _load(machine, START_TABLE, ports, rules)


def renew_until_arrival(
    machine: Machine, addresses: Sequence[str], ports: Sequence[str], is_wanted: Callable[[], bool]
) -> None:
    """Let the time of during_start() count from the arrival of an address on this node.

    Raises errors.Failed if the hold has been released.
    """
    name = f"{START_TABLE} ports"
    while True:
        machine.clock.sleep(1)
        if not is_wanted() or machine.sockets.local_addresses().intersection(addresses):
            return
        _nft(machine, [f"flush set {name}", f"add element {name} {_elements(ports)}"])


def release(machine: Machine) -> None:
    """End any hold. Raises errors.Failed."""
    _nft(machine, _deletion(STOP_TABLE, START_TABLE))


def release_after_stops(machine: Machine, node: str) -> None:
    """End the hold of during_stop() when Pacemaker stops nothing more on this node.

    An agent is not told why it is stopped. If the administrator has disabled only this resource,
    the mail server keeps running, and must not stay locked.
    """
    deadline, quiet = machine.clock.monotonic() + LIMIT, 0
    while quiet < QUIET_SECONDS and machine.clock.monotonic() < deadline:
        machine.clock.sleep(1)
        quiet = 0 if _is_stopping(machine, node) else quiet + 1
    _nft(machine, _deletion(STOP_TABLE))


def _is_stopping(machine: Machine, node: str) -> bool:
    pending = f"//node_state[@uname='{node}']//lrm_rsc_op[@operation='stop'][@op-status='-1']"
    with contextlib.suppress(ChildFailed):  # no match, or no cluster
        machine.children.run(["cibadmin", "--query", "--xpath", pending], timeout=TIMEOUT)
        return True
    return False


def _nodes(machine: Machine) -> list[str]:
    """Return the addresses of the nodes, whose probes need a true answer."""
    links = quorum.link_addresses(machine.files.text(COROSYNC))
    return sorted(set(map(canonical, links)) - {""})


def _family(address: str) -> str:
    return "ip6" if ":" in address else "ip"


def _elements(ports: Sequence[str]) -> str:
    return "{ " + ", ".join(f"{port} timeout {LIMIT}s" for port in ports) + " }"


def _load(machine: Machine, table: str, ports: Sequence[str], rules: Sequence[str]) -> bool:
    lines = [*_deletion(STOP_TABLE, START_TABLE), f"table {table} {{"]
    lines += ["set ports {", "type inet_service; flags interval, timeout;"]
    lines += [f"elements = {_elements(ports)};", "}"]
    lines += ["chain hold {", *(f"{rule};" for rule in rules), "}", "}"]
    return _nft(machine, lines)


def _deletion(*tables: str) -> list[str]:
    # Declaring a table first makes its deletion succeed in any case.
    return [f"table {table}\ndelete table {table}" for table in tables]


def _nft(machine: Machine, lines: Sequence[str]) -> bool:
    script = "".join(f"{line}\n" for line in lines)
    try:
        machine.children.run(["nft", "-f", "-"], stdin=script.encode(), timeout=TIMEOUT)
    except ChildMissing:
        return False
    return True
