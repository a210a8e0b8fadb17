# SPDX-License-Identifier: GPL-2.0-or-later
"""The files that the configuration uses, but that are not sent.

The peer must have each of them. If a file is not sent only because of its location, the peer must
also have the same content: an old table of users bounces mail. A file that a rule excludes may
differ, and so may programs, the files of packages, and what a service writes.
"""

from __future__ import annotations

import hashlib
import os
import stat
from typing import Iterable, Mapping

from mailha.node.machine import Machine
from mailha.sync.link import SyncRequest
from mailha.sync.scanning import LARGEST_FILE, SYMLINK, Scan
from mailha.sync.selection import NOT_SELECTED, Selection, outside_targets

REMEDY = "add it to 'include', or to 'exclude' if the nodes must differ"
IF_MISSING = "add it to 'include', or create the node's own version if the nodes must differ"

_OUTPUT_SUFFIXES = (".log", ".pid", ".lock")


def find(machine: Machine, selection: Selection, scan: Scan) -> dict[str, str]:
    """Return the files that are not sent, each with the file or link that leads to it.

    A configuration can name a link by a relative path or a pattern, so each link that is sent
    counts. In a site, mailha.check.needs.paths makes this comparison.
    """
    if selection.site:
        return {}
    links = [path for path, entry in scan.entries.items() if entry.kind == SYMLINK]
    targets = outside_targets(machine, links)
    users = {target: link for target, link in targets.items() if digest(machine, target)}
    users.update(selection.references)
    return {path: user for path, user in users.items() if why_not_sent(selection, scan, path)}


def why_not_sent(selection: Selection, scan: Scan, path: str) -> str:
    """Return why a path is not sent, or "" if it is."""
    return scan.withheld.get(path) or selection.why_not(path)


def describe(machine: Machine, selection: Selection, paths: Iterable[str]) -> list[dict[str, str]]:
    """Return the path and the digest of each file that must be equal on all nodes."""
    described = []
    for path in paths:
        if selection.why_not(path) == NOT_SELECTED and (content := digest(machine, path)):
            described.append({"path": path, "digest": content})
    return described


def unequal(
    machine: Machine, request: SyncRequest, of_peer: Iterable[Mapping[str, str]]
) -> list[str]:
    """Return the needed files that a peer has with another content.

    of_peer: its result of describe().
    """
    there = {file["path"]: file["digest"] for file in of_peer}
    paths = [path for path in request.needed if path in there]
    return [path for path in paths if digest(machine, path) not in ("", there[path])]


def digest(machine: Machine, path: str) -> str:
    """Return the digest of a file that an administrator maintains; "" for anything else."""
    real = os.path.realpath(machine.root + path).removeprefix(machine.root)
    is_packaged = real.startswith(("/usr/", "/bin/", "/sbin/", "/lib")) and "/local/" not in real
    if is_packaged or real.endswith(_OUTPUT_SUFFIXES):
        return ""
    try:
        status = os.lstat(machine.root + real)
        is_written_by_service = real.startswith("/var/") and status.st_uid != os.geteuid()
        if not stat.S_ISREG(status.st_mode) or is_written_by_service:
            return ""
        flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
        with open(os.open(machine.root + real, flags), "rb") as file:
            content = file.read(LARGEST_FILE) if status.st_size <= LARGEST_FILE else None
    except OSError:
        return ""
    if content is None or content.startswith(b"\x7fELF"):
        return ""
    return hashlib.sha256(content).hexdigest()
