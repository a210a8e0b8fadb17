# SPDX-License-Identifier: GPL-2.0-or-later
"""Replicate the entries in /etc/hosts, except those that describe a cluster node.

A name for the active node's address usually means the site, so the standby gets it with the
floating address. But a name that the other node has for this address means this machine.
"""

from __future__ import annotations

import json
import os
import re
from contextlib import suppress
from typing import Collection, Iterable

from mailha.node import cloud_init
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.services.contents import Contents

FILE = "/etc/hosts"
OF_PEER = "/var/lib/mailha/site/hosts-of-peer"
"""The other node's FILE, as setup has found it."""
COROSYNC = "/etc/corosync/corosync.conf"
PEERS = "/etc/mailha/sync/peers"
"""See mailha.peering.peers, which is too slow to import in each monitor."""

RESTORED = "# mailha adds the lines of the mail site again after each boot. Keep this line."
"""While FILE has this line, a missing entry was deleted on purpose, and not by cloud-init."""

_LOCAL_LABELS = ("localhost", "localhost4", "localhost6")
_MULTICAST = ("ff", *(f"{first}." for first in range(224, 240)))


def read(machine: Machine, path: str = FILE) -> str:
    """Return the text of a file, or "" if it cannot be read."""
    with suppress(OSError):
        return os.fsdecode(machine.files.read(path, 64 << 20))
    return ""


def addresses_of(node: str, text: str) -> set[str]:
    """Return the addresses that the text of FILE gives a node.

    The node's name followed by a domain counts only if the name itself is not listed, because
    mail.example.com may mean the site while mail means the machine.
    """
    exact, with_domain = set(), set()
    for line in text.split("\n"):
        for address, name in _entries(line.partition("#")[0].split()):
            if name == node.lower():
                exact.add(address)
            elif name.startswith(f"{node.lower()}."):
                with_domain.add(address)
    return exact or with_domain


def shared(machine: Machine, contents: Contents, text: str, base: Collection[str]) -> list[str]:
    """Return the lines to replicate. base: the lines that were last merged or exported."""
    redirection = _Redirection(machine, contents, base)
    lines = (_shared_fields(line, contents) for line in text.split("\n"))
    return [redirection.exported(fields) for fields in lines if fields]


def own_names(machine: Machine, contents: Contents, of_peer: str) -> dict[str, str]:
    """Return the further names of this node's addresses, each with its address on the standby."""
    redirection, names = _Redirection(machine, contents, of_peer.split("\n")), {}
    for line in read(machine).split("\n"):
        fields = _shared_fields(line, contents)
        if fields and canonical(fields[0]) in redirection.addresses:
            names.update(dict.fromkeys(fields[1:], redirection.exported(fields).split()[0]))
    return names


class _Redirection:
    """Decides in which lines the floating address replaces this node's own address."""

    def __init__(self, machine: Machine, contents: Contents, of_peer: Iterable[str]) -> None:
        self.addresses = _fixed_addresses(machine).difference(contents.more_addresses)
        self._contents = contents
        self._link_names = _link_names(machine)
        self._of_peer: set[tuple[str, str]] = set()
        for line in (*of_peer, *read(machine, OF_PEER).split("\n")):
            self._of_peer.update(_entries(line.partition("#")[0].split()))

    def is_link(self, fields: list[str]) -> bool:
        """Return True if a line has a name by which the nodes reach each other."""
        return any(name in self._link_names for _, name in _entries(fields))

    def exported(self, fields: list[str]) -> str:
        """Return a line as the other node gets it."""
        floating = ":" in fields[0] and self._contents.address6 or self._contents.address
        if floating and canonical(fields[0]) in self.addresses and not self.is_link(fields) \
                and self._of_peer.isdisjoint(_entries(fields)):
            return " ".join([floating, *fields[1:]])
        return " ".join(fields)


def merged(machine: Machine, contents: Contents, text: str, base: Collection[str],
           incoming: Collection[str]) -> str:
    """Return the contents of FILE after applying the changes between `base` and `incoming`."""
    added = [line for line in incoming if line not in base and _shared_fields(line, contents)]
    removed = {line for line in base if line not in incoming}
    if not added and not removed:
        return text
    redirection = _Redirection(machine, contents, base)
    added = [line for line in added if not redirection.is_link(line.split())]
    # A name may have one line for IPv4 and one for IPv6, so an added line replaces the name only
    # in lines of the same address family. The pairs are (is IPv6, name).
    replaced = {(":" in line.split()[0], name.lower())
                for line in added for name in line.split()[1:]}
    lines, present = [], set()
    for line in text.removesuffix("\n").split("\n") if text else []:
        fields = _shared_fields(line, contents)
        if fields and not redirection.is_link(fields):
            exported = redirection.exported(fields)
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


def restored(machine: Machine, text: str, known: Iterable[str]) -> str:
    """Return the contents of FILE with the known lines that cloud-init has dropped at boot.

    Otherwise this node would export them as deleted. A name in the template keeps its address.
    """
    # The header of each stock template names the setting.
    if RESTORED in text or not (cloud_init.SETTING in text or cloud_init.rewrites_hosts(machine)):
        return text
    present = {(":" in address, name) for address, name in _all_entries(text)}
    link_names = _link_names(machine)
    lines = [text.removesuffix("\n"), RESTORED]
    for line in known:
        address, *names = line.split()
        lost = [name for name in names if (":" in address, name.lower().rstrip(".")) not in present]
        if lost and link_names.isdisjoint(name for _, name in _all_entries(line)):
            lines.append(" ".join([address, *lost]))
    return "".join(f"{line}\n" for line in lines)


def names_lost_at_boot(machine: Machine) -> list[str]:
    """Return the names in FILE that cloud-init's template lacks, or has with another address."""
    if not cloud_init.rewrites_hosts(machine):
        return []
    kept = set(_all_entries(cloud_init.hosts_templates(machine)))
    # The template has variables for the machine's own names.
    own_addresses = {address for address, name in kept if name.startswith(("{{", "$"))}
    lost = set(_all_entries(read(machine))) - kept
    return sorted({name for address, name in lost if address not in own_addresses})


def _all_entries(text: str) -> list[tuple[str, str]]:
    entries = []
    for line in text.split("\n"):
        entries += _entries(line.partition("#")[0].split())
    return entries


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


def _entries(fields: list[str]) -> list[tuple[str, str]]:
    return [(canonical(fields[0]), name.lower().rstrip(".")) for name in fields[1:]]


def corosync_links(text: str) -> list[str]:
    """Like quorum.link_addresses(), for the monitor of site-services, which does not load it."""
    return re.findall(r"(?m)^\s*ring\d_addr\s*:\s*(\S+)", text)


def _link_names(machine: Machine) -> set[str]:
    """Return the names by which config-sync and Corosync reach the nodes."""
    names = corosync_links(read(machine, COROSYNC))
    for peer in machine.files.names(PEERS):
        with suppress(ValueError, KeyError, TypeError):         # the sender reports a damaged file
            names.append(str(json.loads(read(machine, f"{PEERS}/{peer}"))["address"]))
    return {name.lower().rstrip(".") for name in names}


def _fixed_addresses(machine: Machine) -> set[str]:
    return {address for address in machine.sockets.local_addresses()
            if not address.startswith("127.") and address not in ("::1", "0.0.0.0", "::")}
