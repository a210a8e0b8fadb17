# SPDX-License-Identifier: GPL-2.0-or-later
"""The parents of the site's directories on the mail disk, which must not be too open.

A user who cannot enter /root must not read /root/project through /var/lib/mailha-disk/root.
"""

from __future__ import annotations

import glob
import os
import stat
from typing import Iterator, Mapping

from mailha.node import mounts, parents
from mailha.node.files import pack, unpack
from mailha.node.machine import Machine
from mailha.pair.calls import remote

TIMEOUT = 5.0

_SET_ASIDE = "/.*-restore-*"
"""Matches the directories at the top of a disk to which `mailha restore` has moved data."""


def _asides(disk: str) -> Iterator[str]:
    for path in sorted(glob.glob(glob.escape(disk) + _SET_ASIDE)):
        status = os.lstat(path)
        # The top of an older mail disk may belong to the mail user.
        if stat.S_ISDIR(status.st_mode) and status.st_uid == os.geteuid():
            yield path


def _too_open(machine: Machine, sources: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    for directory, source in sources.items():
        asides = _asides(machine.root + source.removesuffix(directory))
        for copy in (machine.root + source, *(aside + directory for aside in asides)):
            yield from parents.too_open(machine.root + directory, copy)


@remote
def find(machine: Machine, sources: Mapping[str, str]) -> list[str]:
    """Return the parents that are too open, if the disk is in use. sources: see Contents.mounts."""
    table, mounted = mounts.mounts(machine), {}
    for directory, source in sources.items():
        if table.at(directory) and table.find(directory).device == table.find(source).device:
            mounted[directory] = source

    def compare_parents() -> bytes:
        return pack(parent.removeprefix(machine.root) for _, parent in _too_open(machine, mounted))

    if not mounted:
        return []
    return sorted(set(unpack(machine.children.bounded(compare_parents, timeout=TIMEOUT))))


@remote
def close(machine: Machine, sources: Mapping[str, str]) -> None:
    """Close the parents that are too open. Raises errors.Failed."""
    for model, parent in _too_open(machine, sources):
        parents.close(model, parent)
