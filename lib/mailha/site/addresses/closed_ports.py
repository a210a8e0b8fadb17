# SPDX-License-Identifier: GPL-2.0-or-later
"""The ports that this node closes at all its addresses, in an nftables table of its own.

The table can only drop new connections to the listed ports, and opens nothing that another table
closes. It never drops SSH at a fixed address, nor a connection from the machine or the other node.
"""

from __future__ import annotations

import contextlib
import os
import re
from typing import Mapping, Sequence

from mailha.common import errors, text_files
from mailha.node import routes
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.sync.hosts import COROSYNC, corosync_links

FILE = "/etc/mailha/closed-ports"

LOADED = "/run/mailha/closed-ports"
"""Exists while the table is loaded, so that a node without FILE never needs nft."""

LAST_GOOD = "/var/lib/mailha/closed-ports"
"""The last valid text of FILE. It applies while FILE has an error."""

TABLE = "inet mailha"
EVERY_PORT = "*"
TIMEOUT = 10.0

EVERY_INTERFACE = "# interfaces: all"
"""A list with this line names the clients on the inner interfaces, such as those of a VPN.

Any other list would lock them out, and so applies only to the interfaces that face the outside.
"""

HEADER = f"""\
# Made by 'mailha setup': TCP ports that this node closes at all its addresses.
# Each line has a port, and the addresses or networks that may still connect to it.
# '{EVERY_PORT}' lists those that may use each port. After a change: mailha setup --load-ports
"""

# Declaring the table first makes its deletion succeed in any case.
DELETE = f"table {TABLE}\ndelete table {TABLE}\n"

_SSHD_CONFIG = "/etc/ssh/sshd_config"
_SSHD_PORT = re.compile(r"(?mi)^\s*(?:Port[\s=]+|ListenAddress[\s=]+(?:\[.*\]|[^\s:]+):)(\d+)")


def file_text(allowed: Mapping[str, Sequence[str]], begin: str = "") -> str:
    """Return the text of FILE.

    allowed: for each port, the clients that may still connect, on any interface.
    begin: the present text, which is kept.
    """
    lines = (begin or HEADER).splitlines()
    if EVERY_INTERFACE not in lines:
        lines.append(EVERY_INTERFACE)
    lines += [" ".join([port, *clients]) for port, clients in allowed.items()]
    return "".join(f"{line}\n" for line in lines)


def parse(text: str) -> dict[str, list[str]]:
    """Return the networks that may use each port, and EVERY_PORT. Raises errors.Failed."""
    allowed: dict[str, list[str]] = {}
    for number, line in enumerate(text.splitlines(), 1):
        port, *clients = line.partition("#")[0].split() or [EVERY_PORT]
        try:
            networks = [_network(client) for client in clients]
            if port != EVERY_PORT and not 0 < int(port) < 65536:
                raise ValueError(port)
        except ValueError:
            raise errors.Failed(f"line {number} of {FILE} is invalid", remedy="write one port, "
                                "and then any addresses or networks, in UTF-8") from None
        allowed.setdefault(port if port == EVERY_PORT else str(int(port)), []).extend(networks)
    return allowed


def listed(machine: Machine, version: int = 4) -> set[int]:
    """Return the ports that FILE closes to strangers in one IP version. Raises errors.Failed."""
    everyone = routes.EVERYONE[version]
    allowed = parse(_read(machine))
    trusted = allowed.pop(EVERY_PORT, [])
    return {int(port) for port in allowed if everyone not in trusted + allowed[port]}


def _read(machine: Machine) -> str:
    try:
        return text_files.decode(machine.files.read(FILE))
    except FileNotFoundError:
        return ""
    except OSError as error:
        raise errors.Failed(f"cannot read {FILE}: {error.strerror}") from None


def table(machine: Machine, floating: Sequence[str]) -> str:
    """Return the table for FILE, or "" if it lists no port. Raises errors.Failed."""
    return _table(machine, _read(machine), floating)


def _table(machine: Machine, text: str, floating: Sequence[str]) -> str:
    allowed = parse(text)
    trusted = allowed.pop(EVERY_PORT, []) + _nodes(machine)
    if not allowed:
        return ""
    rules = [f"{_family(network)} saddr {network} accept" for network in trusted]
    for port, networks in allowed.items():
        rules += [f"tcp dport {port} {_family(network)} saddr {network} accept"
                  for network in networks]
    rules += [f"{_family(address)} daddr {address} tcp dport {{ {', '.join(allowed)} }} "
              "fib daddr . iif type local counter drop" for address in floating]
    places = [""]
    if EVERY_INTERFACE not in text.splitlines():
        outside = sorted(routes.outside_interfaces(machine, floating))
        places = [f'iifname "{name}" ' for name in outside]
    if ports := ", ".join(sorted(allowed.keys() - ssh_ports(machine))):
        # "fib" spares what the machine only forwards, such as a container's outgoing connection.
        rules += [f"{place}tcp dport {{ {ports} }} fib daddr type local counter drop"
                  for place in places]
    # The chain runs before NAT. So it also closes a port that Docker publishes, and it spares a
    # connection that is redirected to a listed port.
    return "\n".join([f"table {TABLE} {{", "chain closed_ports {",
                      "type filter hook prerouting priority -140; policy accept;", "iif lo accept",
                      "tcp flags & (syn | ack) != syn accept", *rules, "}", "}", ""])


def _nodes(machine: Machine) -> list[str]:
    """Return the addresses of the cluster's links."""
    names = corosync_links(machine.files.text(COROSYNC))
    return list(filter(None, map(canonical, names)))


def ssh_ports(machine: Machine) -> set[str]:
    """Return the ports that SSH may use. Its files tell that also before it has started."""
    paths = [f"{_SSHD_CONFIG}.d/{name}" for name in machine.files.names(f"{_SSHD_CONFIG}.d")]
    texts = map(machine.files.text, [_SSHD_CONFIG, *paths])
    return {"22", *_SSHD_PORT.findall("\n".join(texts))}


def _network(text: str) -> str:
    """Return ADDRESS/BITS. Raises ValueError."""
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
    """Replace the table in one transaction. Raises errors.MailhaError.

    If FILE has an error, load LAST_GOOD or else the valid entries, and then raise the error.
    """
    text = ""
    try:
        text = _read(machine)
        parse(text)
    except errors.Failed:
        if substitute := _table(machine, machine.files.text(LAST_GOOD) or _valid(text), floating):
            _apply(machine, substitute)
        raise
    rules = _table(machine, text, floating)
    if not rules:
        unload(machine)
        return
    _apply(machine, rules)
    if machine.files.text(LAST_GOOD) != text:
        with contextlib.suppress(errors.Failed):    # a full disk: the ports are closed all the same
            machine.files.make_directory(os.path.dirname(LAST_GOOD))
            machine.files.write_atomic(LAST_GOOD, text.encode(errors="replace"))


def _valid(text: str) -> str:
    """Return a list without its invalid ports and clients."""
    lines = [line for line in text.splitlines() if line == EVERY_INTERFACE]
    for line in text.splitlines():
        port, *clients = line.partition("#")[0].split() or [EVERY_PORT]
        for entry in [port, *(f"{port} {client}" for client in clients)]:
            with contextlib.suppress(errors.Failed):
                parse(entry)
                lines.append(entry)
    return "\n".join(lines)


def _apply(machine: Machine, rules: str) -> None:
    machine.children.run(["nft", "-f", "-"], stdin=(DELETE + rules).encode(), timeout=TIMEOUT)
    machine.files.make_directory(os.path.dirname(LOADED))
    machine.files.write_atomic(LOADED, b"")


def unload(machine: Machine) -> None:
    """Delete the table, if it was loaded. Raises errors.MailhaError."""
    if machine.files.exists(LOADED):
        machine.children.run(["nft", "-f", "-"], stdin=DELETE.encode(), timeout=TIMEOUT)
        machine.files.remove(LOADED)
    if machine.files.exists(LAST_GOOD):
        machine.files.remove(LAST_GOOD)
