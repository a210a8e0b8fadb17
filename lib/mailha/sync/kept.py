# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep copies of all overwritten and deleted files.

A copy of /etc/postfix/main.cf is named etc/postfix/main.cf~20261121T133501.123456Z~replaced. It is
a hard link to the old file if the file system allows that. It retains the old owner, mode and
attributes, and only root can enter its directory. The last word of the name is the reason why it
was kept; see DESCRIPTIONS.

If the active node deletes a file but fails before it can send the deletion, the new active node
later sends the file back. An empty copy ("undeleted") then tells the administrator about it.

The ten newest copies of each replaced or deleted path are kept. There is also an overall limit,
because a script may create files with new names every day. That limit never removes a copy that
needs review or is less than SAFE_DAYS days old.
"""

from __future__ import annotations

import calendar
import errno
import hashlib
import os
import re
import time
from collections import Counter
from typing import Iterable, Iterator, NamedTuple

from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.sync.safe_paths import clone, parent, sync_to_disk
from mailha.sync.settings import SyncPlaces

REPLACED, DELETED = "replaced", "deleted"
CONFLICT, UNSENT, UNDELETED = "conflict", "unsent", "undeleted"
NEEDS_REVIEW = (CONFLICT, UNSENT, UNDELETED)
"""The reasons that mean that a local change was overwritten, which the administrator must
review."""

DESCRIPTIONS = {REPLACED: "replaced", DELETED: "deleted",
                CONFLICT: "changed on the standby",
                UNSENT: "changed on the active node, but not sent before the failover",
                UNDELETED: "deleted on the active node, but not sent before the failover, so it is "
                           "back"}
"""The text for each reason. It describes a copy, or a file that still differs."""

REVIEW_COMMAND = "mailha sync kept --open"
"""Lists the copies that need review, and the commands that end the warning."""

OVERWRITTEN = "changes that were in use have been overwritten"
"""Part of the sender's reason while an UNSENT or UNDELETED copy needs review."""

MAX_PER_PATH = 10
MAX_UNREVIEWED_PER_PATH = 100
"""The maximum number of copies per path that await review. The newest are kept."""

MAX_BYTES = 1 << 30
MAX_COPIES = 20000
MAX_DAYS = 366
"""MAX_BYTES, MAX_COPIES and MAX_DAYS are the overall limits, for all paths together."""

SAFE_DAYS = 14
"""The overall limits do not remove a copy that is younger than this."""

RETENTION_TEXT = ("The ten newest copies of each path are kept. The overall limits are "
                  f"{MAX_COPIES} copies, {MAX_BYTES >> 20} MiB and {MAX_DAYS} days. These limits "
                  f"never remove a copy that is younger than {SAFE_DAYS} days or needs review.")

_NAME = re.compile(r"(?P<name>.*)~(?P<when>[0-9]{8}T[0-9]{6}\.[0-9]{6}Z)~"
                   rf"(?P<why>{'|'.join(DESCRIPTIONS)})", re.DOTALL)
_MAX_NAME_LENGTH = 255
_CANNOT_LINK = (errno.EXDEV, errno.EPERM, errno.EMLINK, errno.ENOTSUP)


class KeptCopy(NamedTuple):
    """A kept copy.

    path: the original path.
    when: the time at which the copy was made, in UTC.
    why: the reason why it was kept.
    place: the path of the copy.
    size: the size in bytes.
    """

    path: str
    when: str
    why: str
    place: str
    size: int


class KeptCopies:
    """The kept copies of a resource on this node. Hold generation.locked() to change them."""

    def __init__(self, machine: Machine, places: SyncPlaces) -> None:
        self._machine = machine
        self._root = machine.root
        self._directory = places.kept
        self._latest: dict[str, dict[str, str]] = {}

    def keep(self, path: str, why: str) -> str:
        """Keep a copy of a file, and return the path of the copy.

        For UNDELETED the file does not exist, and an empty copy records that fact.
        Raises errors.Failed, in which case the caller must not overwrite the file.
        """
        folder, _, name = path.rpartition("/")
        short_name = _shorten(name)
        self._machine.files.make_directory(self._directory + folder, 0o700)
        # Copies expire in name order, so the timestamp must increase even if the clock jumps back.
        latest = self._latest_in(folder)
        last = latest.get(short_name, "")
        timestamp = self._machine.clock.wall()
        while _timestamp(timestamp) <= last:
            timestamp = max(timestamp, _parse_timestamp(last)) + 2e-6
        latest[short_name] = _timestamp(timestamp)
        place = f"{self._directory}{folder}/{short_name}~{latest[short_name]}~{why}"
        try:
            # The directory of the copies may be a symbolic link to a larger disk. It is safe to
            # follow that one link, because only root can have created it.
            with parent(self._root + self._directory, place[len(self._directory):]) as (
                    copies, copy_name):
                if why == UNDELETED:
                    os.close(os.open(copy_name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600,
                                     dir_fd=copies))
                    return place
                with parent(self._root, path) as (directory, name):
                    try:
                        os.link(name, copy_name, src_dir_fd=directory, dst_dir_fd=copies,
                                follow_symlinks=False)
                    except OSError as error:
                        if error.errno not in _CANNOT_LINK:
                            raise
                        clone(f"/proc/self/fd/{directory}/{name}", copies, copy_name)
                        sync_to_disk(self._root + self._directory, [place[len(self._directory):]])
        except OSError as error:
            raise failure("keep a copy as", place, error) from None
        return place

    def remove(self, places: Iterable[str]) -> None:
        """Remove copies, and the directories that become empty."""
        for place in places:
            try:
                os.unlink(self._root + place)
                while os.path.dirname(place) != self._directory:
                    place = os.path.dirname(place)
                    os.rmdir(self._root + place)
            except OSError:
                pass        # an extra copy is harmless, and a directory that is not empty stays

    def listing(self, path: str = "") -> list[KeptCopy]:
        """Return the copies of a path, newest first. If the path is "", return all copies."""
        folder, _, name = path.rpartition("/")
        copies = (copy for copy in self._copies_in(folder)
                  if copy.path == f"{folder}/{_shorten(name)}") \
            if path else self._copies_below("")
        return sorted(copies, key=lambda copy: copy.when, reverse=True)

    def mark_seen(self, copies: Iterable[KeptCopy]) -> None:
        """Mark copies as reviewed, so that they expire like other copies. Raises errors.Failed."""
        for copy in copies:
            try:
                if copy.why == UNDELETED:
                    os.unlink(self._root + copy.place)      # it has no content to restore
                else:
                    os.rename(self._root + copy.place,
                              self._root + copy.place[:-len(copy.why)] + REPLACED)
            except OSError as error:
                raise failure("rename", copy.place, error) from None

    def expire(self, copies: Iterable[KeptCopy]) -> str:
        """Remove the copies that exceed the limits. Return a warning if too many remain, or "".

        copies: all copies, newest first.
        """
        counts: Counter[tuple[str, bool]] = Counter()
        expired: list[KeptCopy] = []
        remaining: list[KeptCopy] = []
        for copy in copies:
            kind = copy.path, copy.why in NEEDS_REVIEW
            counts[kind] += 1
            too_many = counts[kind] > (MAX_UNREVIEWED_PER_PATH if copy.why in NEEDS_REVIEW
                                       else MAX_PER_PATH)
            (expired if too_many else remaining).append(copy)
        number, size = len(remaining), sum(copy.size for copy in remaining)
        now = self._machine.clock.wall()
        expiry_limit = _timestamp(now - MAX_DAYS * 86400)
        safe_limit = _timestamp(now - SAFE_DAYS * 86400)
        old = [copy for copy in reversed(remaining)
               if copy.when < safe_limit and copy.why not in NEEDS_REVIEW]
        for copy in old:
            if copy.when < expiry_limit or number > MAX_COPIES or size > MAX_BYTES:
                expired.append(copy)
                number, size = number - 1, size - copy.size
        self.remove(copy.place for copy in expired)
        if number > MAX_COPIES or size > MAX_BYTES:
            return (f"{number} kept copies ({size >> 20} MiB) exceed the limit of {MAX_COPIES} "
                    f"copies or {MAX_BYTES >> 20} MiB, but all are younger than {SAFE_DAYS} days "
                    "or need review; run 'mailha sync kept' on that node")
        return ""

    def _latest_in(self, folder: str) -> dict[str, str]:
        """Return the time of the newest copy of each name in a directory."""
        if folder not in self._latest:
            names = map(_NAME.fullmatch, self._machine.files.names(self._directory + folder))
            self._latest[folder] = {match["name"]: match["when"] for match in names if match}
        return self._latest[folder]

    def _copies_below(self, folder: str) -> Iterator[KeptCopy]:
        top = len(self._root + self._directory)
        for directory, _, _ in os.walk(self._root + self._directory + folder):
            yield from self._copies_in(directory[top:])

    def _copies_in(self, folder: str) -> Iterator[KeptCopy]:
        """Yield the copies of the files in one directory."""
        for copy_name in self._machine.files.names(self._directory + folder):
            match = _NAME.fullmatch(copy_name)
            if match:
                place = f"{self._directory}{folder}/{copy_name}"
                try:
                    size = os.lstat(self._root + place).st_size
                except OSError:
                    continue
                yield KeptCopy(f"{folder}/{match['name']}", match["when"], match["why"], place,
                               size)


def review_advice(node: str) -> str:
    """Return how to end the warning about the copies that a node keeps."""
    return (f"To use a copy, run 'mailha sync restore PATH --on {node}' on the active node; add "
            f"'--to FILE' to only read it. Then run 'mailha sync kept --all-seen' on {node}, which "
            "ends the warning.")


def format_time(when: str) -> str:
    """Format the UTC timestamp in the name of a kept copy."""
    return f"{when[:4]}-{when[4:6]}-{when[6:8]} {when[9:11]}:{when[11:13]}:{when[13:15]} UTC"


def _timestamp(timestamp: float) -> str:
    """Format a Unix time for the name of a copy."""
    second, fraction = divmod(round(timestamp * 1e6), 10 ** 6)
    return f"{time.strftime('%Y%m%dT%H%M%S', time.gmtime(second))}.{fraction:06d}Z"


def _parse_timestamp(when: str) -> float:
    return calendar.timegm(time.strptime(when[:15], "%Y%m%dT%H%M%S")) + float(when[15:-1])


def _shorten(name: str) -> str:
    """Return the first part of a copy's name. A long name is truncated and a digest appended."""
    data = os.fsencode(name)
    if len(data) <= _MAX_NAME_LENGTH - 40:
        return name
    return os.fsdecode(data[:180]) + "~" + hashlib.sha256(data).hexdigest()[:16]
