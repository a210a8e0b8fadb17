# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the files that the receiver would withhold if it were the sender.

A node withholds (does not send) a file that contains its own name or address. The current sender
has therefore never received such a file. If the sender lacks the file or has a different version,
nobody has changed anything, so the receiver must keep its own. The receiver makes this decision on
its own, so it works with a sender from any release.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Collection

from mailha.cluster import cib
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.sync import cluster, node_identity
from mailha.sync.scanning import Scanner
from mailha.sync.selection import Selection
from mailha.sync.settings import SyncPlaces

CIB_TIMEOUT = 2.0
"""Timeout for the CIB query, in seconds. After a timeout, every local address counts as fixed."""


def record_addresses(machine: Machine, places: SyncPlaces,
                     identity: node_identity.Identity) -> None:
    """Record this node's fixed addresses while it is the sender.

    Later, as the standby, it may lack some of them, for example just after a boot. It must still
    recognise the files that it withheld because of them.
    """
    if identity.addresses != _recorded_addresses(machine, places):
        with suppress(errors.Failed):       # a full disk must not stop the sender
            machine.files.write_atomic(places.addresses, "".join(
                f"{address}\n" for address in sorted(identity.addresses)).encode(), 0o600)


def _recorded_addresses(machine: Machine, places: SyncPlaces) -> set[str]:
    return set(machine.files.text(places.addresses).split())


def identifying_files(machine: Machine, places: SyncPlaces, selection: Selection,
                      paths: Collection[str]) -> dict[str, str]:
    """Return the paths that contain this node's name or a fixed address, each with the match.

    Raises errors.Failed.
    """
    def search(floating: Collection[str]) -> dict[str, str]:
        current = node_identity.read_identity(machine, floating)
        recorded = _recorded_addresses(machine, places).difference(map(canonical, floating))
        identity = node_identity.Identity(current.name, current.addresses | recorded)
        return Scanner(machine, selection, identity).scan(paths, deep=False).identifying

    if selection.site or not paths:
        return {}
    matches = search(())
    if not any(map(canonical, matches.values())):
        return matches
    # An address matched, but it may not be a fixed one: the standby may hold another group's
    # floating address, such as the database's. Search again without the floating addresses.
    try:
        floating = cluster.addresses(cib.read(machine, CIB_TIMEOUT))
    except errors.MailhaError:
        return matches
    return search(floating)
