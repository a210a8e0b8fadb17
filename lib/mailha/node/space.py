# SPDX-License-Identifier: GPL-2.0-or-later
"""Measure how full file systems are."""

from __future__ import annotations

import json
import math
import os
from dataclasses import asdict, dataclass
from typing import Sequence

from mailha.node import paths
from mailha.node.machine import Machine


@dataclass
class Space:
    """The usage of a file system, in bytes and inodes.

    free: the free bytes, excluding the space reserved for root.
    inodes: the total number of inodes; 0 if the file system has no fixed number.
    percent: the percentage used, as in df(1), of either bytes or inodes, whichever is higher.
    """

    path: str
    used: int
    free: int
    inodes: int
    free_inodes: int
    percent: int

    @property
    def lacks_inodes(self) -> bool:
        """True if the percentage of inodes used is higher than the percentage of blocks used."""
        return self.percent > _percent(self.used, self.free)


def measure(machine: Machine, directories: Sequence[str], timeout: float) -> list[Space]:
    """Return the usage of the file systems that hold the given directories.

    Each file system appears once, under the first of its directories.

    Raises mailha.node.paths.DiskTimedOut or ChildFailed.
    """
    def measure_all() -> bytes:
        spaces: dict[int, Space] = {}
        for directory in directories:
            if os.path.isdir(machine.root + directory):
                spaces.setdefault(os.stat(machine.root + directory).st_dev,
                                  _from_statvfs(directory, os.statvfs(machine.root + directory)))
        return json.dumps([asdict(space) for space in spaces.values()]).encode()

    return [Space(**members) for members in json.loads(
        paths.access_in_child(machine, ", ".join(directories), measure_all, timeout))]


def format_size(count: int) -> str:
    """Format a number of bytes, such as "20 MiB" or "1.5 TiB"."""
    power = 4 if count >= 1 << 40 else 3 if count >= 1 << 30 else 2
    value = count / 1024 ** power
    return f"{value:.{int(power > 2 and value < 10)}f} {'MGT'[power - 2]}iB"


def _from_statvfs(directory: str, usage: os.statvfs_result) -> Space:
    used = (usage.f_blocks - usage.f_bfree) * usage.f_frsize
    free = usage.f_bavail * usage.f_frsize
    return Space(directory, used, free, usage.f_files, usage.f_favail, max(
        _percent(used, free), _percent(usage.f_files - usage.f_ffree, usage.f_favail)))


def _percent(used: int, free: int) -> int:
    return math.ceil(100 * used / (used + free)) if used + free else 0
