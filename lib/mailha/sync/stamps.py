# SPDX-License-Identifier: GPL-2.0-or-later
"""A stamp proves that a new scan would have the same result, without reading any file.

It lists the paths that a scan has seen, with a digest of their inodes and ctimes. The kernel sets
a file's ctime at each change of its content or attributes, and a directory's at each change of its
names. No program can set it back. There are two gaps, and a scan that meets either gets no stamp:

* Two changes in quick succession may leave the same ctime.
* A process that has mapped a file can write to it without a new ctime.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import signal
import time
from typing import Iterable, NamedTuple

from mailha.sync.digests import MIN_AGE


class Stamp(NamedTuple):
    """The state of the files before a scan has read them.

    context: a digest of all else that the result depends on, such as the rules.
    """

    context: str
    paths: list[str]
    digest: str

    def holds(self, root: str, context: str) -> bool:
        """Return True if nothing has changed. root: the prefix of the paths."""
        if context != self.context:
            return False
        return digest_of([version_of(root + path) for path in self.paths]) == self.digest


class StampDraft:
    """Collects the stamp during a scan."""

    def __init__(self, context: str) -> None:
        self._context = context
        self._versions: dict[str, str] = {}
        self._is_reliable = True

    def add(self, path: str, status: os.stat_result | None) -> None:
        """Add a path before it is read. status: None if it does not exist."""
        self._versions.setdefault(path, _version(status) if status else "")
        if status and time.time() - status.st_ctime < MIN_AGE:
            self._is_reliable = False

    def exclude_writers(self, descriptor: int) -> None:
        """Give up the stamp if a regular file may be open for writing. Call this before reading.

        The kernel grants a read lease only on a file without writers. A later writer sets the ctime
        with its first write, even through a mapping.
        """
        if not self._is_reliable:
            return
        try:
            # The kernel signals a writer that comes meanwhile. Unlike SIGIO, SIGURG kills nobody.
            fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
        except OSError:
            self._is_reliable = False

    def finish(self) -> Stamp | None:
        """Return the stamp; None if it could miss a change."""
        if not self._is_reliable:
            return None
        return Stamp(self._context, list(self._versions), digest_of(self._versions.values()))


def version_of(path: str) -> str:
    """Return a text that changes with a path; "" if the path does not exist."""
    try:
        return _version(os.lstat(path))
    except FileNotFoundError:
        return ""
    except OSError as error:
        return str(error.strerror)


def _version(status: os.stat_result) -> str:
    return f"{status.st_dev} {status.st_ino} {status.st_ctime_ns}"


def digest_of(texts: Iterable[str]) -> str:
    """Return one digest of many texts."""
    return hashlib.sha256("\0".join(texts).encode("utf-8", "surrogateescape")).hexdigest()
