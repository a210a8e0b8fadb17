# SPDX-License-Identifier: GPL-2.0-or-later
"""The directory of attachment files: attachments/<0..9>/<0..19>/<number>[.gz] (measured).

The stand-in keeps every whole message in such a file, so that a lost file is a lost message.
"""

from __future__ import annotations

import gzip
from pathlib import Path

_FIRST_LEVEL = 10
_SECOND_LEVEL = 20

_LARGEST_UNCOMPRESSED = 4096
"""Kopano compresses only a file that is larger (measured)."""


class Attachments:
    """The attachment files in one directory. Every method may raise OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def prepare(self) -> None:
        """Create any of the 210 directories that are missing, and try to write.

        They are created even if the right disk is not mounted (measured). The server then runs, and
        old mail has no attachments.
        """
        for first in range(_FIRST_LEVEL):
            for second in range(_SECOND_LEVEL):
                path = self._directory / str(first) / str(second)
                if not path.is_dir():
                    path.mkdir(parents=True, exist_ok=True)
        probe = self._directory / ".write-test"
        probe.write_bytes(b"")
        probe.unlink()

    def path(self, number: int) -> Path:
        """Return file ``number``, without the suffix that it has if it is compressed."""
        first, second = number % _FIRST_LEVEL, number // _FIRST_LEVEL % _SECOND_LEVEL
        return self._directory / str(first) / str(second) / str(number)

    def store(self, number: int, content: bytes) -> None:
        """Write file ``number`` without a sync, as Kopano does (measured).

        So a power failure within half a minute loses the text of a message whose database row is
        durable, unless the file system or directory is synchronous. An older file of that number
        stays if it has the other name.
        """
        if len(content) > _LARGEST_UNCOMPRESSED:
            self.path(number).with_suffix(".gz").write_bytes(gzip.compress(content, 6))
        else:
            self.path(number).write_bytes(content)

    def fetch(self, number: int) -> bytes:
        """Return the content of file ``number``; empty if it never reached the disk.

        If both names exist, Kopano reads the compressed file (measured).
        """
        try:
            return gzip.decompress(self.path(number).with_suffix(".gz").read_bytes())
        except FileNotFoundError:
            return self.path(number).read_bytes()
        except (EOFError, gzip.BadGzipFile):
            return b""
