# SPDX-License-Identifier: GPL-2.0-or-later
"""Previous copies of everything that was overwritten or deleted.

A copy of /etc/postfix/main.cf is called etc/postfix/main.cf~20261121T133501.123456Z~replaced. It is
the old file itself under a second name where the file system allows it, with its owner, mode and
attributes, in a directory that is root's alone. The last word tells why it was kept, see WORDS.
Where a deletion was not sent, the file has come back, and the copy is an empty file that says so.

Of what was only replaced or deleted the ten newest of each path stay. A script that makes files
with new names each day makes paths without end, so there is a limit for all copies together, too.
What somebody still has to look at never goes for that, and neither does what is younger than
SAFE_DAYS.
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
from mailha.sync.safe_paths import clone, parent, write_out
from mailha.sync.settings import Places

REPLACED, DELETED = "replaced", "deleted"
CONFLICT, UNSENT, UNDELETED = "conflict", "unsent", "undeleted"
OPEN = (CONFLICT, UNSENT, UNDELETED)
"""The reasons that an administrator has to see."""

WORDS = {REPLACED: "replaced", DELETED: "deleted",
         CONFLICT: "changed on the standby node",
         UNSENT: "changed on the active node, and not sent before the failover",
         UNDELETED: "deleted on the active node, and not sent before the failover: it is back"}
"""What people read for each of them, be it of a copy or of a file that still differs."""

GENERATIONS = 10
MOST_OPEN = 100
"""Copies of one path that an administrator has to see; of a path that flaps, the newest."""

MOST_BYTES = 1 << 30
MOST_COPIES = 20000
LONGEST_DAYS = 366
SAFE_DAYS = 14

RULE = (f"Of each path the newest ten are kept; of all together {MOST_COPIES} copies or "
        f"{MOST_BYTES >> 20} MiB, for {LONGEST_DAYS} days. What is younger than {SAFE_DAYS} days, "
        "or waits for somebody to look at it, is never removed for that.")

_NAME = re.compile(r"(?P<name>.*)~(?P<when>[0-9]{8}T[0-9]{6}\.[0-9]{6}Z)~"
                   rf"(?P<why>{'|'.join(WORDS)})", re.DOTALL)
_LONGEST = 255
_ELSEWHERE = (errno.EXDEV, errno.EPERM, errno.EMLINK, errno.ENOTSUP)


class Copy(NamedTuple):
    """A kept copy. path: of the original. when: UTC. why. place: where the copy is. size: bytes."""

    path: str
    when: str
    why: str
    place: str
    size: int


class Kept:
    """The kept copies of a resource on this node. Hold the lock to change them."""

    def __init__(self, machine: Machine, places: Places) -> None:
        self._machine = machine
        self._root = machine.root
        self._directory = places.kept
        self._latest: dict[str, dict[str, str]] = {}

    def keep(self, path: str, why: str) -> str:
        """Keep what is at a path now and return the place of the copy.

        For UNDELETED nothing is there, and it is noted that there was nothing. Raises
        errors.Failed; then it may not be overwritten.
        """
        above, _, name = path.rpartition("/")
        short = _short(name)
        self._machine.files.make_directory(self._directory + above, 0o700)
        # Later than the one before, whatever became of the clock: the oldest by name goes first.
        latest = self._latest_in(above)
        last = latest.get(short, "")
        moment = self._machine.clock.wall()
        while _when(moment) <= last:
            moment = max(moment, _seconds(last)) + 2e-6
        latest[short] = _when(moment)
        place = f"{self._directory}{above}/{short}~{latest[short]}~{why}"
        try:
            # Our own directory may be a link to a larger disk; what it holds is root's alone.
            with parent(self._root + self._directory, place[len(self._directory):]) as (
                    copies, called):
                if why == UNDELETED:
                    os.close(os.open(called, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600,
                                     dir_fd=copies))
                    return place
                with parent(self._root, path) as (directory, name):
                    try:
                        os.link(name, called, src_dir_fd=directory, dst_dir_fd=copies,
                                follow_symlinks=False)
                    except OSError as error:
                        if error.errno not in _ELSEWHERE:
                            raise
                        clone(f"/proc/self/fd/{directory}/{name}", copies, called)
                        write_out(self._root + self._directory, [place[len(self._directory):]])
        except OSError as error:
            raise failure("keep a copy as", place, error) from None
        return place

    def remove(self, places: Iterable[str]) -> None:
        """Remove copies, and directories that held nothing else."""
        for place in places:
            try:
                os.unlink(self._root + place)
                while os.path.dirname(place) != self._directory:
                    place = os.path.dirname(place)
                    os.rmdir(self._root + place)
            except OSError:
                pass        # one copy too many harms nobody; a directory that holds more stays

    def listing(self, path: str = "") -> list[Copy]:
        """Return the copies of a path, of everything without one, the newest first."""
        above, _, name = path.rpartition("/")
        found = (copy for copy in self._in(above) if copy.path == f"{above}/{_short(name)}") \
            if path else self._below("")
        return sorted(found, key=lambda copy: copy.when, reverse=True)

    def seen(self, copies: Iterable[Copy]) -> None:
        """Note that an administrator has seen copies: from now on they are some among others.

        Raises errors.Failed.
        """
        for copy in copies:
            try:
                if copy.why == UNDELETED:
                    os.unlink(self._root + copy.place)      # there is nothing to come back to
                else:
                    os.rename(self._root + copy.place,
                              self._root + copy.place[:-len(copy.why)] + REPLACED)
            except OSError as error:
                raise failure("rename", copy.place, error) from None

    def thin_out(self, copies: Iterable[Copy]) -> str:
        """Remove what is too much; return why that is not enough, or "".

        copies: all of them, the newest first.
        """
        counts: Counter[tuple[str, bool]] = Counter()
        gone: list[Copy] = []
        stay: list[Copy] = []
        for copy in copies:
            kind = copy.path, copy.why in OPEN
            counts[kind] += 1
            too_many = counts[kind] > (MOST_OPEN if copy.why in OPEN else GENERATIONS)
            (gone if too_many else stay).append(copy)
        number, size = len(stay), sum(copy.size for copy in stay)
        now = self._machine.clock.wall()
        oldest, safe = _when(now - LONGEST_DAYS * 86400), _when(now - SAFE_DAYS * 86400)
        old = [copy for copy in reversed(stay) if copy.when < safe and copy.why not in OPEN]
        for copy in old:
            if copy.when < oldest or number > MOST_COPIES or size > MOST_BYTES:
                gone.append(copy)
                number, size = number - 1, size - copy.size
        self.remove(copy.place for copy in gone)
        if number > MOST_COPIES or size > MOST_BYTES:
            return (f"{number} copies of {size >> 20} MiB are kept, more than {MOST_COPIES} or "
                    f"{MOST_BYTES >> 20} MiB, and all are younger than {SAFE_DAYS} days or not "
                    "seen yet; see 'mailha sync kept' there")
        return ""

    def _latest_in(self, above: str) -> dict[str, str]:
        """Return when the newest copy of each name in a directory was made."""
        if above not in self._latest:
            names = map(_NAME.fullmatch, self._machine.files.names(self._directory + above))
            self._latest[above] = {found["name"]: found["when"] for found in names if found}
        return self._latest[above]

    def _below(self, above: str) -> Iterator[Copy]:
        top = len(self._root + self._directory)
        for directory, _, _ in os.walk(self._root + self._directory + above):
            yield from self._in(directory[top:])

    def _in(self, above: str) -> Iterator[Copy]:
        """Yield the copies of what lies in one directory."""
        for called in self._machine.files.names(self._directory + above):
            found = _NAME.fullmatch(called)
            if found:
                place = f"{self._directory}{above}/{called}"
                try:
                    size = os.lstat(self._root + place).st_size
                except OSError:
                    continue
                yield Copy(f"{above}/{found['name']}", found["when"], found["why"], place, size)


def _when(moment: float) -> str:
    """Return a moment, in seconds since 1970, as it stands in the name of a copy."""
    second, fraction = divmod(round(moment * 1e6), 10 ** 6)
    return f"{time.strftime('%Y%m%dT%H%M%S', time.gmtime(second))}.{fraction:06d}Z"


def _seconds(when: str) -> float:
    return calendar.timegm(time.strptime(when[:15], "%Y%m%dT%H%M%S")) + float(when[15:-1])


def _short(name: str) -> str:
    """Return the name as it begins a copy's; a long one is cut, with a digest of the whole."""
    data = os.fsencode(name)
    if len(data) <= _LONGEST - 40:
        return name
    return os.fsdecode(data[:180]) + "~" + hashlib.sha256(data).hexdigest()[:16]
