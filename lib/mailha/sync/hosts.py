# SPDX-License-Identifier: GPL-2.0-or-later
"""Replicate the entries in /etc/hosts, except those that describe a cluster node."""

from __future__ import annotations

from typing import Collection

from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.services.contents import Contents

FILE = "/etc/hosts"

_LOCAL_LABELS = ("localhost", "localhost4", "localhost6")
_MULTICAST = ("ff", *(f"{first}." for first in range(224, 240)))


def shared(machine: Machine, contents: Contents, text: str) -> list[str]:
    """Return the lines to replicate, with the floating address in place of this node's address."""
    fixed_addresses = _fixed_addresses(machine)
    lines = (_shared_fields(line, contents) for line in text.split("\n"))
    return [_exported(fields, fixed_addresses, contents) for fields in lines if fields]


def merged(machine: Machine, contents: Contents, text: str, base: Collection[str],
           incoming: Collection[str]) -> str:
    """Return the contents of FILE after applying the changes between `base` and `incoming`."""
    added = [line for line in incoming if line not in base and _shared_fields(line, contents)]
    removed = {line for line in base if line not in incoming}
    if not added and not removed:
        return text
    fixed_addresses = _fixed_addresses(machine)
    # A name may have one line for IPv4 and one for IPv6, so an added line replaces the name only
    # in lines of the same address family. The pairs are (is IPv6, name).
    replaced = {(":" in line.split()[0], name.lower())
                for line in added for name in line.split()[1:]}
    lines, present = [], set()
    for line in text.removesuffix("\n").split("\n") if text else []:
        fields = _shared_fields(line, contents)
        if fields:
            exported = _exported(fields, fixed_addresses, contents)
            if " ".join(fields) in incoming or (exported in incoming and exported in base):
                present.add(" ".join(fields))
            else:
                names = [name for name in fields[1:]
                         if (":" in fields[0], name.lower()) not in replaced]
                if exported in removed or not names:
                    continue
                if names != fields[1:]:
                    line = " ".join([fields[0], *names])
        lines.append(line)
    lines += [line for line in added if line not in present]
    return "".join(f"{line}\n" for line in lines)


def _shared_fields(line: str, contents: Contents) -> list[str]:
    """Return the address and names on a line, or [] for a comment or a node-specific line."""
    fields = line.partition("#")[0].split()
    if len(fields) < 2 or fields[0].lower().startswith(_MULTICAST):
        return []
    nodes = [node.lower().partition(".")[0] for node in contents.nodes]
    prefixes = ("ip6-", "ipv6-", *(f"{node}-" for node in nodes))
    for name in fields[1:]:
        label = name.lower().partition(".")[0]
        if label in nodes or label in _LOCAL_LABELS or label.startswith(prefixes):
            return []
    return fields


def _exported(fields: list[str], fixed_addresses: Collection[str], contents: Contents) -> str:
    """Return a line as it is exported: the floating address replaces this node's own address."""
    floating = ":" in fields[0] and contents.address6 or contents.address
    address = floating if floating and canonical(fields[0]) in fixed_addresses else fields[0]
    return " ".join([address, *fields[1:]])


def _fixed_addresses(machine: Machine) -> set[str]:
    return {address for address in machine.sockets.local_addresses()
            if not address.startswith("127.") and address not in ("::1", "0.0.0.0", "::")}
