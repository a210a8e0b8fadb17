# SPDX-License-Identifier: GPL-2.0-or-later
"""Copy all changed mbox files of each user as they were at one moment, while they are in use.

A message that moves is appended to one mbox, and then cut out of another. No file is new, and the
two can be in any directories. The copy loses the message if it has the first file from before the
move, and the second from after it.

So each round searches the site, and copies the changed files locally. A file is steady if no
message has left it since the search began: it has not changed, or it has only grown since the
previous round. If all files of a user are steady, they have each message that he had at that time.

The rounds end when that holds for all users at once, which also covers a move to a shared folder.
A large site is never so quiet. Each user then gets his own last steady round.
"""

from __future__ import annotations

import collections
import contextlib
import os
import re
import stat
import tempfile
from dataclasses import dataclass, field
from typing import Callable, NamedTuple

from mailha.node.machine import Machine
from mailha.products.counters import opened
from mailha.products.dumps.sqlite import CLOCK_TICK, SIDE_FILES
from mailha.sync import safe_paths
from mailha.tasks.spare import snapshot
from mailha.tasks.spare.changes import Changes
from mailha.tasks.spare.snapshot import Snapshot

COMMON_ROUNDS = 6
"""So many rounds try to find one moment for all users."""

MAX_ROUNDS = 30

_DOTLOCK = ".lock"

_MDBOX_FILE = re.compile(r"m\.\d+")
"""A message that leaves an mbox for an mdbox is appended to such a file."""

_BLOCK_SIZE = 1 << 20


class FileVersion(NamedTuple):
    """A file as it was read.

    time: when the reading began.
    copy: the local copy; "" if the file was too large for one, and has gone straight to the spare.
    """

    status: os.stat_result
    time: float
    copy: str


@dataclass
class OwnedFiles:
    """The paths of one owner's changed files in one round.

    mboxes: the files that have messages, or that had some when the search saw them.
    others: the empty files, which may be mboxes, and the files of an mdbox.
    """

    mboxes: list[str] = field(default_factory=list)
    others: list[str] = field(default_factory=list)


class MboxSnapshot:
    """Adds the mbox files to the copies of a Snapshot, which are below `target`.

    send: sends a file from the site straight to the spare.
    taken: the files that were added.
    unsettled: the directories with the files of those owners who had no steady round.
    """

    def __init__(
        self, machine: Machine, base: Snapshot, target: str, send: Callable[[str], None]
    ) -> None:
        self._clock = machine.clock
        self._base = base
        self._target = os.path.realpath(target)
        self._send = send
        self._scratch = ""
        self._copies_made = 0
        self._newest: dict[str, FileVersion] = {}
        self._accepted: dict[str, FileVersion] = {}
        self._mboxes: dict[int, set[str]] = collections.defaultdict(set)
        self._settled_owners: set[int] = set()
        self.taken: list[str] = []
        self.unsettled: set[str] = set()

    def take(self, search: Callable[[], Changes]) -> None:
        """Run the rounds. search: returns all that the spare may lack. Raises errors.Failed."""
        with tempfile.TemporaryDirectory(dir=os.path.dirname(self._target)) as self._scratch:
            for number in range(1, MAX_ROUNDS + 1):
                round_start = self._clock.wall() - CLOCK_TICK
                restless = self._run_round(search(), round_start)
                if number > 1:
                    # Most empty files are no mbox. If one was, this search has found the messages.
                    restless &= self._mboxes.keys()
                is_settled = self._settled_owners >= self._mboxes.keys()
                has_common_moment = not restless
                own_moments_suffice = is_settled and number >= COMMON_ROUNDS
                if has_common_moment or own_moments_suffice:
                    break
                self._clock.sleep(CLOCK_TICK)
            self._add_to_target()
        for owner in self._mboxes.keys() - self._settled_owners:
            self.unsettled.update(map(os.path.dirname, self._mboxes[owner]))

    def _run_round(self, found: Changes, round_start: float) -> set[int]:
        """Accept the files of each steady owner. Return the other owners."""
        restless = set()
        for owner, files in self._by_owner(found).items():
            if files.mboxes:
                self._mboxes[owner].update(files.mboxes)
            if owner not in self._mboxes:
                if any(self._was_emptied(path, round_start) for path in files.others):
                    restless.add(owner)
                continue
            paths = sorted({*self._mboxes[owner], *files.others})
            # Each file is read, also after one that is not steady: the next round compares it.
            verdicts = [self._read(path, owner, round_start) for path in paths]
            if all(verdicts):
                self._accept(paths)
                self._settled_owners.add(owner)
            else:
                restless.add(owner)
        return restless

    def _by_owner(self, found: Changes) -> dict[int, OwnedFiles]:
        owned: dict[int, OwnedFiles] = collections.defaultdict(OwnedFiles)
        for owner in self._mboxes:
            owned[owner] = OwnedFiles()
        for path, size in found.sizes.items():
            self._base.poll_if_due()
            parent, name = os.path.split(path)
            # The next passes find a file that was renamed meanwhile.
            with contextlib.suppress(OSError), self._base.opened(parent) as directory:
                is_mbox = snapshot.is_mbox(directory, path)
                status = os.lstat(f"{directory}/{name}")
                may_be_emptied = status.st_size == 0 and not name.endswith((_DOTLOCK, *SIDE_FILES))
                was_just_emptied = may_be_emptied and size > 0
                if is_mbox or was_just_emptied:
                    owned[_owner(path, status)].mboxes.append(path)
                elif may_be_emptied or _MDBOX_FILE.fullmatch(name):
                    owned[_owner(path, status)].others.append(path)
        return owned

    def _was_emptied(self, path: str, round_start: float) -> bool:
        """Return True for an empty file that has changed during the round."""
        with contextlib.suppress(OSError):
            status = os.lstat(path)
            return status.st_size == 0 and status.st_ctime >= round_start
        return False

    def _read(self, path: str, owner: int, round_start: float) -> bool:
        """Read a file, unless its newest version is still current. Return True if it is steady."""
        self._base.poll_if_due()
        parent, name = os.path.split(path)
        try:
            with self._base.opened(parent) as directory:
                return self._read_from(f"{directory}/{name}", path, owner, round_start)
        except (FileNotFoundError, NotADirectoryError):
            self._mboxes[owner].discard(path)
            self._replace_newest(path, None)
            return False  # the next search finds its new name
        except OSError:
            return False

    def _read_from(self, source: str, path: str, owner: int, round_start: float) -> bool:
        now = self._clock.wall()
        status = os.lstat(source)
        if not stat.S_ISREG(status.st_mode):
            raise FileNotFoundError(path)
        if os.path.lexists(source + _DOTLOCK):
            return False  # it may be half rewritten
        is_unchanged = status.st_ctime < round_start
        previous = self._newest.get(path)
        if status.st_size == 0:
            # The spare keeps the old messages, as it keeps a file that is deleted during the copy.
            self._replace_newest(path, None)
            return is_unchanged
        if previous and _is_current(previous, status):
            return is_unchanged
        self._base.create(os.path.dirname(path))
        is_too_large_to_copy = status.st_size > min(snapshot.MAX_SIZE, self._base.room)
        if is_too_large_to_copy:
            self._settled_owners.discard(owner)
            self._send(path)
            version = FileVersion(status, now, "")
        else:
            version = FileVersion(status, now, self._copy(source, status.st_size))
        is_steady = is_unchanged or _has_grown(previous, version)
        self._replace_newest(path, version)
        has_changed_while_read = _stamp(os.lstat(source)) != _stamp(status)
        if has_changed_while_read:
            self._replace_newest(path, None)
            return False
        return is_steady

    def _copy(self, source: str, size: int) -> str:
        self._copies_made += 1
        copy = f"{self._scratch}/{self._copies_made}"
        snapshot.clone(source, copy)
        self._base.room -= size
        return copy

    def _replace_newest(self, path: str, version: FileVersion | None) -> None:
        previous = self._newest.pop(path, None)
        if version:
            self._newest[path] = version
        self._drop(path, previous)

    def _accept(self, paths: list[str]) -> None:
        for path in self._newest.keys() & paths:
            previous = self._accepted.get(path)
            self._accepted[path] = self._newest[path]
            self._drop(path, previous)

    def _drop(self, path: str, version: FileVersion | None) -> None:
        """Delete a local copy, unless it is still needed."""
        if version is None or not version.copy:
            return
        is_needed = version in (self._newest.get(path), self._accepted.get(path))
        if not is_needed:
            os.unlink(version.copy)
            self._base.room += version.status.st_size

    def _add_to_target(self) -> None:
        for path, version in self._accepted.items():
            if not version.copy:
                continue
            try:
                with safe_paths.parent("", self._target + path) as (directory, name):
                    os.replace(version.copy, name, dst_dir_fd=directory)
                self.taken.append(path)
            except OSError:  # the path was a directory at another moment
                self.unsettled.add(os.path.dirname(path))


def _owner(path: str, status: os.stat_result) -> int:
    """Return the user of a file. Virtual users with one uid count as one user."""
    return status.st_uid


def _stamp(status: os.stat_result) -> tuple[int, ...]:
    """Mail programs set the mtime of an mbox back, but they cannot set its ctime."""
    return status.st_ino, status.st_size, status.st_ctime_ns


def _is_current(version: FileVersion, status: os.stat_result) -> bool:
    was_at_rest = status.st_ctime < version.time - CLOCK_TICK
    return was_at_rest and _stamp(version.status) == _stamp(status)


def _has_grown(old: FileVersion | None, new: FileVersion) -> bool:
    """Return True if the new copy is the old one with more text at its end."""
    if old is None or not old.copy or not new.copy:
        return False
    if new.status.st_size <= old.status.st_size:
        return False
    with contextlib.suppress(ValueError), opened(old.copy) as start, opened(new.copy) as whole:
        while block := start.read(_BLOCK_SIZE):
            if block != whole.read(len(block)):
                return False
        return True
    return False
