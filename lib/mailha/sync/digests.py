# SPDX-License-Identifier: GPL-2.0-or-later
"""Cache the digests of large files.

Without the cache, profile=site would read all of /usr/local twice a minute. A digest is valid until
the next boot, or until the file's inode, size or ctime changes.
"""

from __future__ import annotations

import json
import os
import time
from contextlib import suppress

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.sync.settings import RUN_DIRECTORY

FILE = f"{RUN_DIRECTORY}/.digests"
LARGEST = 64 << 20

MIN_SIZE = 64 << 10
"""The minimum size of a cached file, in bytes. Smaller files are always read."""

MIN_AGE = 5.0
"""How long a file must be unchanged before its digest is cached, in seconds.

Two writes in quick succession may leave the same ctime, so a digest that was cached between them
would be wrong but look valid.
"""


class DigestCache:
    """The digests for one scan. If the cache cannot be read or written, the scan is just slower."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._old: dict[str, str] = {}
        self._new: dict[str, str] = {}
        with suppress(OSError, ValueError, TypeError, errors.MailhaError):
            self._old = dict(json.loads(machine.files.read(FILE, LARGEST)))

    def get(self, status: os.stat_result) -> str:
        """Return the cached digest of a file, or "" if the file must be read."""
        return self._old.get(_key(status), "")

    def put(self, status: os.stat_result, digest: str) -> None:
        """Cache the digest of a file, if the file is large and has not changed recently."""
        if status.st_size >= MIN_SIZE and time.time() - status.st_ctime > MIN_AGE:
            self._new[_key(status)] = digest

    def save(self) -> None:
        """Replace the cache with the digests of this scan."""
        if self._new != self._old:
            with suppress(errors.MailhaError):
                self._machine.files.make_directory(RUN_DIRECTORY)
                self._machine.files.write_atomic(FILE, json.dumps(self._new).encode(), 0o600)


def _key(status: os.stat_result) -> str:
    return f"{status.st_dev} {status.st_ino} {status.st_size} {status.st_ctime_ns}"
