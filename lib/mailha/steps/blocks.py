# SPDX-License-Identifier: GPL-2.0-or-later
"""Check whether a disk without a known signature contains data.

Encrypted data and lost partitions have no signature. So a disk counts as empty only after all of it
has been read.
"""

from __future__ import annotations

import hashlib
import os
import time
from typing import NamedTuple

from mailha.node.machine import Machine
from mailha.pair.calls import remote

CHUNK_SIZE = 4 << 20
"""The size of one read, in bytes."""

SAMPLES = 256
"""The number of samples read first, spread over the disk. They usually find data in a second."""

SAMPLE_SIZE = 64 << 10
"""The size of one sample, in bytes."""


class BlockScan(NamedTuple):
    """The result of a scan.

    size: the size of the disk, in bytes.
    read: the number of bytes read.
    has_data: True if a nonzero byte was found.
    """

    size: int
    read: int
    has_data: bool


@remote("blocks.read")
def read(machine: Machine, path: str, seconds: float) -> BlockScan:
    """Run scan() on this node, and return its result."""
    return scan(path, seconds)


def scan(path: str, seconds: float) -> BlockScan:
    """Read samples across a disk, then read from its start until the time is up."""
    file = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        size = os.lseek(file, 0, os.SEEK_END)
        zeros = bytes(CHUNK_SIZE)

        def is_empty(offset: int, length: int) -> bool:
            # Bypass the cache, because another machine may have written to the disk.
            os.posix_fadvise(file, offset, length, os.POSIX_FADV_DONTNEED)
            data = os.pread(file, length, offset)
            os.posix_fadvise(file, offset, length, os.POSIX_FADV_DONTNEED)
            return data == zeros[:len(data)]

        for position in _sample_positions(size):
            if not is_empty(position, SAMPLE_SIZE):
                return BlockScan(size, 0, True)
        deadline = time.monotonic() + seconds
        offset = 0
        while offset < size and time.monotonic() < deadline:
            if not is_empty(offset, CHUNK_SIZE):
                return BlockScan(size, offset, True)
            offset += CHUNK_SIZE
        return BlockScan(size, min(offset, size), False)
    finally:
        os.close(file)


@remote("blocks.fingerprint")
def fingerprint(machine: Machine, path: str) -> str:
    """Return a hash of a disk's size, its start with the superblocks, and samples of the rest."""
    with open(path, "rb", buffering=0) as file:
        size = file.seek(0, os.SEEK_END)
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        digest = hashlib.sha256(b"%d " % size + os.pread(file.fileno(), CHUNK_SIZE, 0))
        for position in _sample_positions(size):
            digest.update(os.pread(file.fileno(), SAMPLE_SIZE, position))
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return digest.hexdigest()


def _sample_positions(size: int) -> list[int]:
    return [*range(0, size, max(SAMPLE_SIZE, size // SAMPLES)), max(0, size - SAMPLE_SIZE)]
