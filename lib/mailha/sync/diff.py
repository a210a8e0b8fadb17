# SPDX-License-Identifier: GPL-2.0-or-later
"""Compare this node with its peers without changing anything.

The first start of a resource sends all differences at once. A preview compares the nodes before
that start, with the settings that the resource would have.
"""

from __future__ import annotations

import difflib
import os
from typing import Any, Iterator, Mapping

from mailha.agent.values import Paths, Words
from mailha.cluster import cib
from mailha.common.errors import printable
from mailha.node.machine import Machine
from mailha.peering import peers
from mailha.sync import cluster, needed, node_identity, own_files, restoring
from mailha.sync.comparing import DIFFERS, FOREIGN, NEWER, ONLY_HERE, ONLY_THERE, WITHHELD
from mailha.sync.link import PeerLink, SyncRequest
from mailha.sync.scanning import DIRECTORY, EVERYTHING, FILE, Scanner, SyncEntry
from mailha.sync.selection import NOT_SELECTED, select
from mailha.sync.settings import SyncPlaces, SyncSettings

LARGEST_TEXT = 1 << 20
"""The largest file, in bytes, that is compared line by line."""

CIB_TIMEOUT = 2.0
"""Timeout for querying the cluster's floating addresses, in seconds."""


class SyncDiff:
    """A read-only comparison of one path, or of all files ("/"). Raises errors.MailhaError.

    scan: the local files at and below the path.
    """

    def __init__(self, machine: Machine, settings: SyncSettings, path: str) -> None:
        self.path = path
        self._machine = machine
        self._settings = settings
        self._selection = selection = own_files.for_sender(machine, select(machine, settings))
        identity = (None if selection.site
                    else node_identity.read_identity(machine, settings.floating))
        self.scan = Scanner(machine, selection, identity).scan([path])

    def peer_names(self) -> list[str]:
        """Return the nodes that the resource sends to."""
        names = self._settings.peers or [peer.node for peer in peers.peers(self._machine)]
        return [name for name in names if name != self._settings.node]

    def differences(self, node: str) -> list[dict[str, str]]:
        """Return how a peer differs; see mailha.sync.comparing. Raises errors.Failed."""
        request = SyncRequest(self._settings.resource, self._settings.node, self._selection,
                              whole=frozenset([self.path]))
        request.set_entries(self.scan)
        is_preview = not self._settings.generation
        if self.path == EVERYTHING and not is_preview:
            request.needed = sorted(needed.find(self._machine, self._selection, self.scan))
        link = PeerLink(self._machine, peers.find(self._machine, node))
        answer = link.compare(request, restoring.REPLY_TIMEOUT)
        differences = list(answer["differing"])
        for path in needed.unequal(self._machine, request, answer["digests"]):
            reason = f"{DIFFERS}, and is not sent: {NOT_SELECTED}; {needed.REMEDY}"
            differences.append({"path": path, "why": DIFFERS, "known": WITHHELD, "reason": reason})
        return differences

    def why_not_sent(self) -> str:
        """Return why the path is not sent, or "" if it is."""
        is_link = os.path.islink(self._machine.root + self.path)
        reasons = {**self.scan.withheld, **self.scan.left_out, **self.scan.unstable}
        return self._selection.why_not(self.path, link=is_link) or reasons.get(self.path, "")

    def has_details(self, difference: Mapping[str, str]) -> bool:
        """Return True if a difference is about the path itself, and details() can show it."""
        local = self.scan.entries.get(self.path)
        return difference["path"] == self.path and difference["why"] == DIFFERS \
            and local is not None and local.kind != DIRECTORY

    def details(self, node: str) -> list[str]:
        """Fetch the peer's version of the file, and return the lines of a diff."""
        machine, path = self._machine, self.path
        with restoring.fetched(machine, SyncPlaces(self._settings.resource), path, node) as top:
            remote = Scanner(machine, self._selection, below=top).scan([path]).entries[path]
            return list(_diff_lines(self.scan.entries[path], machine.root + path, remote,
                                    top + path, self._settings.node, node))


def floating_addresses(machine: Machine) -> tuple[str, ...]:
    """Return the floating addresses of the cluster. Raises errors.MailhaError."""
    return cluster.addresses(cib.read(machine, CIB_TIMEOUT))


def preview_settings(machine: Machine, resource: str, profile: str, include: str, exclude: str,
                     floating: tuple[str, ...]) -> SyncSettings:
    """Return the settings that a resource would have with these parameters.

    Raises Invalid if `include` or `exclude` cannot be parsed.
    """
    # A comparison stores nothing on the peer, so any resource name will do.
    return SyncSettings(
        resource or "preview", peers.node_name(machine), 0,
        profile="" if profile == cluster.NONE else profile,
        include=Paths(slash=True).parse(include) if include else (),
        exclude=Words(unique=False).parse(exclude) if exclude else (),
        floating=floating)


def planned_action(difference: Mapping[str, str]) -> str:
    """Return what starting the resource would do to a path on a peer.

    The result is "created", "replaced", "deleted", "left alone", "withheld" or "newer".
    """
    if difference["known"] in (WITHHELD, NEWER):
        return difference["known"]
    if difference["why"] != ONLY_THERE:
        return "created" if difference["why"] == ONLY_HERE else "replaced"
    return "left alone" if difference["known"] == FOREIGN else "deleted"


def _diff_lines(local: SyncEntry, local_file: str, remote: SyncEntry, remote_file: str,
                local_node: str, node: str) -> Iterator[str]:
    """Yield the differences between two versions of a path: first the metadata, then the text.

    local_file, remote_file: where the two versions can be read on this node.
    """
    formats: Any = {"attributes": lambda value: ", ".join(sorted(value)), "mode": "{:04o}".format}
    for name in ("kind", "mode", "owner", "group", "target", "attributes"):
        local_value, remote_value = (formats.get(name, str)(getattr(entry, name))
                                     for entry in (local, remote))
        if local_value != remote_value:
            yield (f"{remote.path}: {name} {printable(remote_value)!r} on {node}, "
                   f"{printable(local_value)!r} here")
    if local.digest == remote.digest or not local.kind == remote.kind == FILE:
        return
    texts = []
    for path in (remote_file, local_file):
        with open(path, "rb") as file:
            texts.append(file.read(LARGEST_TEXT + 1))
    if max(map(len, texts)) > LARGEST_TEXT or b"\0" in b"".join(texts):
        yield (f"{remote.path}: {remote.size} bytes on {node}, {local.size} bytes here; "
               "binary, or too large for a diff")
        return
    old_lines, new_lines = (text.decode("utf-8", "surrogateescape").splitlines() for text in texts)
    yield from (printable(line) for line in difflib.unified_diff(
        old_lines, new_lines, f"{remote.path} on {node}", f"{remote.path} on {local_node}",
        lineterm=""))
