# SPDX-License-Identifier: GPL-2.0-or-later
"""Read and write the blocks of a disk, and check whether one without a signature contains data.

Encrypted data and lost partitions have no signature. So a disk counts as empty only after all of it
has been read.

dd is not used, because that of uutils fails with O_DIRECT.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import mmap
import os
import time
from typing import Iterator, NamedTuple

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.calls import remote

BLOCK_SIZE = 4096
"""A multiple of the sector size of every disk, in bytes."""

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


@remote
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


@remote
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


@remote
def read_block(machine: Machine, path: str, number: int = 0) -> str:
    """Return one block from the disk itself, in hexadecimal. Raises errors.Failed."""
    with _open_direct(path, os.O_RDONLY, BLOCK_SIZE) as (file, buffer):
        length = os.preadv(file, [buffer], number * BLOCK_SIZE)
        return buffer[:length].hex()


@remote
def is_claimed(machine: Machine, path: str) -> bool:
    """Return True if the kernel uses a disk or one of its partitions. Raises errors.Failed."""
    try:
        os.close(os.open(path, os.O_RDONLY | os.O_EXCL | os.O_CLOEXEC))
    except OSError as error:
        if error.errno == errno.EBUSY:
            return True
        raise errors.Failed(f"cannot open {path}: {error.strerror}") from None
    return False


@remote
def overwrite_start(machine: Machine, path: str, size: int, data: str = "") -> None:
    """Write `size` bytes to a disk: the hexadecimal data, and then zeros. Raises errors.Failed."""
    with _open_direct(path, os.O_WRONLY, size) as (file, buffer):
        buffer.write(bytes.fromhex(data))
        if os.pwrite(file, buffer, 0) < size:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        os.fsync(file)


@remote
def read_speed(machine: Machine, path: str, mebibytes: int) -> float | None:
    """Return the MiB/s at which the start of a disk is read; None if it cannot be read."""
    try:
        with _open_direct(path, os.O_RDONLY, 1 << 20) as (file, buffer):
            began = time.monotonic()
            length = sum(os.readv(file, [buffer]) for _ in range(mebibytes))
            return length / (1 << 20) / (time.monotonic() - began)
    except errors.Failed:
        return None


@contextlib.contextmanager
def _open_direct(path: str, mode: int, size: int) -> Iterator[tuple[int, mmap.mmap]]:
    """Yield a descriptor that bypasses the cache, and a buffer of zeros that is aligned for it."""
    try:
        file = os.open(path, mode | os.O_DIRECT | os.O_CLOEXEC)
        try:
            with mmap.mmap(-1, size) as buffer:
                yield file, buffer
        finally:
            os.close(file)
    except OSError as error:
        verb = "read" if mode == os.O_RDONLY else "write to"
        raise errors.Failed(f"cannot {verb} {path}: {error.strerror}") from None
