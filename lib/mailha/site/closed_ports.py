# SPDX-License-Identifier: GPL-2.0-or-later
"""The ports that this node closes at the floating addresses, in an nftables table of its own.

The table can only drop new connections to the listed ports. It opens nothing that another table
closes, and it does not affect the fixed addresses, which SSH, Corosync and DRBD use.
"""

from __future__ import annotations

import os
from typing import Mapping, Sequence

from mailha.common import errors, text_files
from mailha.node.machine import Machine
from mailha.node.sockets import canonical

FILE = "/etc/mailha/closed-ports"

LOADED = "/run/mailha/closed-ports"
"""Exists while the table is loaded, so that a node without FILE never needs nft."""

TABLE = "inet mailha"
EVERY_PORT = "*"
TIMEOUT = 10.0

HEADER = f"""\
# Made by 'mailha setup': TCP ports that this node closes at the floating addresses.
# Each line has a port, and the addresses or networks that may still connect to it.
# '{EVERY_PORT}' lists those that may use each port. After a change: mailha setup --load-ports
"""

# Declaring the table first makes its deletion succeed in any case.
DELETE = f"table {TABLE}\ndelete table {TABLE}\n"


def file_text(allowed: Mapping[str, Sequence[str]]) -> str:
    """Return the text of FILE. allowed: for each port, the clients that may still connect."""
    return HEADER + "".join(f"{' '.join([port, *clients])}\n" for port, clients in allowed.items())


def listed(machine: Machine) -> set[int]:
    """Return the ports in FILE. Raises errors.Failed."""
    ports, _ = _read(machine)
    return set(map(int, ports))


def _read(machine: Machine) -> tuple[set[str], list[str]]:
    """Return the ports in FILE, and the rules that admit their clients."""
    try:
        lines = text_files.decode(machine.files.read(FILE)).splitlines()
    except FileNotFoundError:
        return set(), []
    except OSError as error:
        raise errors.Failed(f"cannot read {FILE}: {error.strerror}") from None
    ports, rules = set(), []
    for number, line in enumerate(lines, 1):
        port, *clients = line.partition("#")[0].split() or [EVERY_PORT]
        try:
            networks = [_network(client) for client in clients]
            if port != EVERY_PORT and not 0 < int(port) < 65536:
                raise ValueError(port)
        except ValueError:
            raise errors.Failed(f"line {number} of {FILE} is invalid", remedy="write one port, "
                                "and then any addresses or networks") from None
        match = ""
        if port != EVERY_PORT:
            ports.add(str(int(port)))
            match = f"tcp dport {int(port)} "
        rules += [f"{match}{_family(network)} saddr {network} accept" for network in networks]
    return ports, rules


def table(machine: Machine, floating: Sequence[str]) -> str:
    """Return the table for FILE, or "" if it lists no port. Raises errors.Failed."""
    ports, rules = _read(machine)
    if not ports:
        return ""
    # "fib" spares what arrives on another interface, such as that of a VPN or a container.
    rules += [f"{_family(address)} daddr {address} tcp dport {{ {', '.join(sorted(ports))} }} "
              "fib daddr . iif type local counter drop" for address in floating]
    # The chain runs before NAT, so it spares a connection that is redirected to a listed port.
    return "\n".join([f"table {TABLE} {{", "chain closed_ports {",
                      "type filter hook prerouting priority -140; policy accept;", "iif lo accept",
                      "tcp flags & (syn | ack) != syn accept", *rules, "}", "}", ""])


def _network(text: str) -> str:
    """Return ADDRESS/BITS. Raises ValueError. The ipaddress module would slow each monitor."""
    host, slash, prefix = text.partition("/")
    address = canonical(host)
    width = 128 if ":" in host else 32
    bits = int(prefix) if slash else width
    if not address or not 0 <= bits <= width:
        raise ValueError(text)
    return f"{address}/{bits}"


def _family(address: str) -> str:
    return "ip6" if ":" in address else "ip"


def load(machine: Machine, floating: Sequence[str]) -> None:
    """Replace the table in one transaction; without an address, delete it.

    Raises errors.MailhaError.
    """
    text = table(machine, floating) if floating else ""
    if not text:
        unload(machine)
        return
    machine.children.run(["nft", "-f", "-"], stdin=(DELETE + text).encode(), timeout=TIMEOUT)
    machine.files.make_directory(os.path.dirname(LOADED))
    machine.files.write_atomic(LOADED, b"")


def unload(machine: Machine) -> None:
    """Delete the table, if it was loaded. Raises errors.MailhaError."""
    if machine.files.exists(LOADED):
        machine.children.run(["nft", "-f", "-"], stdin=DELETE.encode(), timeout=TIMEOUT)
        machine.files.remove(LOADED)
