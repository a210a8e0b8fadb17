# SPDX-License-Identifier: GPL-2.0-or-later
"""The counters of a mail store, which a restore or a takeover must not turn back.

A client remembers the UIDs that it has seen. If a new message gets one of them, a POP3 client never
fetches it, and an IMAP client shows the old message from its cache. The protocols allow gaps, so
the clients keep their caches if a counter is raised. But Horde's IMAP library needs memory for each
UID in a gap, and Cyrus's squat search needs time, so a gap between UIDs must be small.
"""

from __future__ import annotations

import abc
import contextlib
import math
import os
import re
import stat
from typing import BinaryIO, Callable, Iterator, Mapping, NamedTuple, Sequence

from mailha.node.machine import Machine

MANUAL = "'Message numbers' in /usr/share/doc/mailha/docs/restore.md"

CLIENTS_NOTE = (
    "Mail programs that ask only for changes, such as mbsync and those that use QRESYNC or "
    "ActiveSync, will not show the messages that return. Their users must add the account again. "
    "A program may have the only copy of newer mail, so save its files before it connects. "
    f"See {MANUAL}."
)

MIN_GAP, GAP_PER_SECOND = 1_000_000, 10
"""The gap after a counter whose last value is unknown grows with the age of the backup.

So a later restore of the same backup continues above an earlier one.
"""

MIN_UID_GAP, BUSY_GAP = 10_000, 200_000
"""A folder skips uid_gap(), and as many UIDs as it has used, up to BUSY_GAP."""


class FolderCounters(NamedTuple):
    """The counters of one IMAP folder.

    validity: its UIDVALIDITY; 0 if the server will give it a new one.
    modseq: at least its HIGHESTMODSEQ, which counts the changes; 0 if the file has none.
    is_torn: True if the file has lost its latest changes, so that a client may know higher values.
        It is repaired when these counters are written.
    """

    validity: int
    next_uid: int
    modseq: int = 0
    is_torn: bool = False


class CounterFile(NamedTuple):
    """A kind of file that has the counters of a folder.

    Both functions take the path of the file, and the server must be stopped. They raise OSError,
    and ValueError if the file is damaged beyond repair, or has an unknown format.

    is_of_folder: False for a file that all folders of a user share.
    companion: the name of a file from which this one is made again if it is missing.
    """

    name: str
    read: Callable[[str], FolderCounters]
    write: Callable[[str, FolderCounters], None]
    is_of_folder: bool = True
    companion: str = ""


SqlRunner = Callable[[str], str]
"""Runs statements in a database server, and returns its output. Raises errors.Failed."""


class DatabaseCounters(abc.ABC):
    """The counters that a mail server keeps in a database. The methods raise errors.Failed."""

    product: str
    """The name of the mail server."""
    kind: str
    """The name of a row of mailha.products.dumps."""
    database: str = ""
    """The database to connect to, if the statements cannot select it."""
    own_server: str = ""
    """The service of the database server, if the mail server's agent starts that."""
    missing_text: str
    """A part of the error of a server that does not have this database."""
    has_folder_files: bool
    """True if further counters may be in a CounterFile."""
    step: str
    """The name of the step that raises them. The record of an unfinished restore stores it."""
    title: str
    """The title of that step."""
    harm: str = ""
    """What happens if they are not raised, beyond UIDs that are used twice."""

    def choose_servers(self, names: Sequence[str]) -> Sequence[str]:
        """Return those servers of this kind that may have the database."""
        return names

    @abc.abstractmethod
    def read(self, machine: Machine, run: SqlRunner) -> dict[str, int]:
        """Return the counters, by name."""

    @abc.abstractmethod
    def raise_all(
        self, machine: Machine, run: SqlRunner, seen: Mapping[str, int], age: float
    ) -> None:
        """Leave a gap after each counter of the restored database.

        seen: the result of read() before the restore, if it is known. age: that of the backup.
        """


def parse(output: str) -> dict[str, int]:
    """Return the counters that a database has printed, by name."""
    return {name: int(value) for name, value in re.findall(r"(?m)^(\w+)\t(\d+)$", output)}


def gap(age: float) -> int:
    """Return the gap in any counter but a UID, for a backup of this age, in seconds."""
    return MIN_GAP + GAP_PER_SECOND * max(0, int(age))


def uid_gap(age: float) -> int:
    """Return the least gap between UIDs. It grows ever more slowly, so an old backup is usable."""
    return MIN_UID_GAP + int(50 * math.sqrt(max(0, age)))


def skip(counter: int, distance: int) -> int:
    """Return a 32-bit counter after a gap. It keeps at least half of its remaining numbers."""
    limit = 1 << 31 if counter < 1 << 31 else 1 << 32  # some programs store it with a sign
    return counter + min(distance, (limit - counter) // 2)


def continued(
    restored: FolderCounters, present: FolderCounters | None, age: float
) -> FolderCounters:
    """Return the counters with which a restored folder continues.

    present: the counters before the restore, if they are known.
    age: that of the backup, for a gap in case they do not tell the last UID.
    """
    if not restored.validity or (present == restored and not restored.is_torn):
        return restored
    known = restored
    if present and present.validity == restored.validity and present.next_uid >= restored.next_uid:
        known = present._replace(modseq=max(present.modseq, restored.modseq))
        if not present.is_torn:
            # A client that sees the modseq of its last visit would not look for changes.
            return known._replace(modseq=known.modseq + 1)
    distance = uid_gap(age) + min(known.next_uid, BUSY_GAP)
    return FolderCounters(known.validity, skip(known.next_uid, distance), known.modseq + gap(age))


@contextlib.contextmanager
def opened(path: str, flags: int = os.O_RDONLY) -> Iterator[BinaryIO]:
    """Open a regular file in a user's directory, which may also have links and FIFOs."""
    with open(
        os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK), "r+b" if flags else "rb"
    ) as file:
        if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            raise ValueError("not a regular file")
        yield file
