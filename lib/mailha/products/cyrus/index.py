# SPDX-License-Identifier: GPL-2.0-or-later
"""cyrus.index of a mailbox: whether a power cut has closed it, and how its head is corrected.

A delivery appends a record and counts it in the head. After a power cut the new head may be on the
disk, and the new length of the file not. Then Cyrus refuses the whole mailbox for good ("Mailbox
has an invalid format"). The letter without a record was never acknowledged: its sender repeats it.
Seen after 12 of 140 power cuts with ext4, and after none of 140 with data=journal.
"""

from __future__ import annotations

import fcntl
import os
import struct
import zlib
from typing import NamedTuple

from mailha.common import errors

NAME = "cyrus.index"

HEADS = {12: 128, 13: 128, 14: 160, 15: 160, 16: 160, 17: 160, 18: 160, 19: 160}
"""Bytes of the head, by the minor version of the file: Cyrus 2.4 to 3.12. The last four are a
checksum, and what is used here has the same place in all of them (imap/mailbox.h)."""

_BEGIN = struct.Struct(">8x4I")
"""Minor version, where the records begin, bytes of a record, number of records."""

_COUNT = 20
"""Where the number of records stands."""

_RECORD = struct.Struct(">I28xI")
"""The UID of a letter and its flags."""

_EXPUNGED = 1 << 31 | 1 << 30
"""Flags of a letter whose file may be gone."""

_WHOLE_FILE = struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
"""struct flock for an exclusive lock."""


class IndexUnknown(errors.Failed):
    """An index that is damaged in another way, or of a release that is not known here."""


class Count(NamedTuple):
    """What the head counts, and what the file has."""

    version: int
    start: int
    size: int
    counted: int
    present: int

    @property
    def closed(self) -> bool:
        """Whether Cyrus refuses the mailbox, because the head counts more than there is."""
        return self.counted > self.present


def count(descriptor: int) -> Count | None:
    """Return what an open index counts and has, None if it has no head. Raises OSError."""
    begin = os.pread(descriptor, _BEGIN.size, 0)
    if len(begin) < _BEGIN.size:
        return None
    version, start, size, counted = _BEGIN.unpack(begin)
    if not size:
        return None
    return Count(version, start, size, counted,
                 max(0, os.fstat(descriptor).st_size - start) // size)


def is_closed(path: str) -> bool:
    """Tell whether an index counts more letters than it has. One that is gone does not."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        found = count(descriptor)
    except OSError:
        return False
    finally:
        os.close(descriptor)
    return found is not None and found.closed


def opens(descriptor: int) -> bool:
    """Tell whether Cyrus opens an index; one of an unknown version does. Raises OSError."""
    found = count(descriptor)
    return found is not None and not found.closed \
        and (found.version not in HEADS or _has_whole_head(descriptor, found))


def _has_whole_head(descriptor: int, found: Count) -> bool:
    """Tell whether the head of an index of a known version is as Cyrus has written it."""
    head = os.pread(descriptor, HEADS[found.version], 0)
    return len(head) == HEADS[found.version] and found.start >= len(head) \
        and found.size >= _RECORD.size and zlib.crc32(head[:-4]) == int.from_bytes(head[-4:], "big")


class LockedIndex:
    """An index that no program of Cyrus can read or change meanwhile.

    Cyrus locks it with fcntl(2), or with flock(2) if it was built so: both are taken. The first one
    belongs to the open file, so that this process may open the index once more, to copy it. To be
    used in a `with` statement. Raises OSError.
    """

    def __init__(self, path: str) -> None:
        self._descriptor = os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_CLOEXEC)
        fcntl.fcntl(self._descriptor, fcntl.F_OFD_SETLKW, _WHOLE_FILE)
        fcntl.flock(self._descriptor, fcntl.LOCK_EX)

    def __enter__(self) -> LockedIndex:
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self._descriptor)

    def closed(self) -> bool:
        """Tell whether it still counts more letters than it has."""
        found = count(self._descriptor)
        return found is not None and found.closed

    def letters(self) -> list[int]:
        """Return the UIDs of the letters that have a record and are not expunged.

        Raises IndexUnknown.
        """
        found = self._known()
        records = os.pread(self._descriptor, found.present * found.size, found.start)
        known = (_RECORD.unpack_from(records, place)
                 for place in range(0, len(records) - found.size + 1, found.size))
        return [uid for uid, flags in known if uid and not flags & _EXPUNGED]

    def correct(self) -> None:
        """Let the head count what the file has. Raises IndexUnknown, and changes nothing then."""
        found = self._known()
        head = bytearray(os.pread(self._descriptor, HEADS[found.version], 0))
        struct.pack_into(">I", head, _COUNT, found.present)
        struct.pack_into(">I", head, len(head) - 4, zlib.crc32(head[:-4]))
        os.pwrite(self._descriptor, head, 0)
        os.ftruncate(self._descriptor, found.start + found.present * found.size)
        os.fsync(self._descriptor)

    def _known(self) -> Count:
        """Return what it counts, if it is an index that is whole except for that."""
        found = count(self._descriptor)
        if found is None or found.version not in HEADS:
            raise IndexUnknown(f"its {NAME} has the version {found.version if found else 'none'}, "
                               "which mailha does not know", remedy="update mailha")
        if not _has_whole_head(self._descriptor, found):
            raise IndexUnknown(f"the head of its {NAME} is damaged",
                               remedy="restore this mailbox from a backup, or run reconstruct")
        return found
