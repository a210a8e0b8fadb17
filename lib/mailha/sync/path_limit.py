# SPDX-License-Identifier: GPL-2.0-or-later
"""Refuse a selection that is data rather than configuration. Only names are read."""

from __future__ import annotations

import os
from collections import Counter
from contextlib import suppress

from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.sync.selection import Selection

MAX_PATHS = 200_000
"""Both nodes read each file twice a minute, and keep its entry in memory."""


class TooManyPaths(errors.Failed):
    """The copied directories have more than MAX_PATHS entries, so nothing is sent."""


def require_few_paths(machine: Machine, selection: Selection) -> None:
    """Raise TooManyPaths, or errors.Failed if the mounts are unknown."""
    mount_points = mounts.mounts(machine).points()
    counts: Counter[str] = Counter()
    total = 0
    tops = {top for top in selection.directories if not os.path.islink(machine.root + top)}
    pending = sorted(tops)
    while pending:
        directory = pending.pop()
        size, subdirectories = _read(machine, directory)
        counts["/".join(directory.split("/")[:3])] += size
        total += size
        if total > MAX_PATHS:
            [(largest, count)] = counts.most_common(1)
            raise TooManyPaths(
                f"config-sync copies at most {MAX_PATHS} paths, and {largest} has {count} or more",
                remedy="move that data to the mail disk, or add its directory to 'exclude'",
            )
        for path in subdirectories:
            if path not in tops and path not in mount_points and not selection.why_not(path):
                pending.append(path)


def _read(machine: Machine, directory: str) -> tuple[int, list[str]]:
    """Return the number of entries, and the subdirectories. The scan reports any error."""
    size = 0
    subdirectories = []
    with suppress(OSError), os.scandir(machine.root + directory) as entries:
        for entry in entries:
            size += 1
            if entry.is_dir(follow_symlinks=False):
                subdirectories.append(f"{directory}/{entry.name}")
    return size, subdirectories
