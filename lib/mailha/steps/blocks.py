# SPDX-License-Identifier: GPL-2.0-or-later
"""What is on a disk that has no known signature: encrypted data and lost partitions have none.

Only a disk that has been read as a whole is called empty.
"""

from __future__ import annotations

import os
import time
from typing import NamedTuple

from mailha.node.machine import Machine
from mailha.site.node import remote

CHUNK = 4 << 20
"""Bytes of one reading."""

PLACES = 256
"""Places all over the disk that are looked at first: most of what is there shows in a second."""

PIECE = 64 << 10
"""Bytes that are read at each."""


class Blocks(NamedTuple):
    """What a look at a disk has shown. size, read: bytes. found: whether any of them is not 0."""

    size: int
    read: int
    found: bool


@remote
def read(machine: Machine, path: str, seconds: float) -> Blocks:
    """Return look() on this node."""
    return look(path, seconds)


def look(path: str, seconds: float) -> Blocks:
    """Read some places all over a disk, and then from its beginning for so long at most."""
    file = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        size = os.lseek(file, 0, os.SEEK_END)
        zeros = bytes(CHUNK)

        def is_empty(offset: int, length: int) -> bool:
            # Another machine may have written since the kernel has last read it.
            os.posix_fadvise(file, offset, length, os.POSIX_FADV_DONTNEED)
            data = os.pread(file, length, offset)
            os.posix_fadvise(file, offset, length, os.POSIX_FADV_DONTNEED)
            return data == zeros[:len(data)]

        for place in {0, max(0, size - PIECE), *range(0, size, max(PIECE, size // PLACES))}:
            if not is_empty(place, PIECE):
                return Blocks(size, 0, True)
        deadline = time.monotonic() + seconds
        offset = 0
        while offset < size and time.monotonic() < deadline:
            if not is_empty(offset, CHUNK):
                return Blocks(size, offset, True)
            offset += CHUNK
        return Blocks(size, min(offset, size), False)
    finally:
        os.close(file)
