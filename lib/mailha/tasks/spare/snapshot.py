# SPDX-License-Identifier: GPL-2.0-or-later
"""Copy the changed files of each directory as they were at one moment, while they are in use.

An index, its log and its cache make sense only together, and so do a database and its journal. A
program can recover them from any single moment, as it does after a power cut. rsync needs too long
for that, but a local copy needs milliseconds. It is repeated until no file has changed meanwhile.
No lock is taken, so no program waits.

The mbox files are left to mailha.tasks.spare.mboxes, because they belong together across
directories.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
from typing import Callable, Iterable, Iterator, Sequence

from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.products.counters import opened
from mailha.products.database_servers import is_database
from mailha.products.dumps.sqlite import CLOCK_TICK, SIDE_FILES
from mailha.sync import safe_paths
from mailha.sync.selection import ancestors

PATIENCE = 10.0
"""Seconds in which a directory must hold still once."""

MAX_SIZE = 1 << 30
"""The most bytes that are copied from one directory."""

_POLL_INTERVAL = 2.0

_MBOX_START = b"From "

_Files = dict[str, os.stat_result]


class Snapshot:
    """The copies below the directory `target`, at their usual paths.

    tops: the paths of the site. No link below them is followed.
    since: the files that have not changed after that time are on the spare already.
    poll: raises if the copy must be aborted.
    room: the bytes that further copies may take.
    taken, unsettled: the directories that were copied, and those that could not be.
    """

    def __init__(
        self,
        machine: Machine,
        tops: Sequence[str],
        target: str,
        since: float,
        poll: Callable[[], None],
    ) -> None:
        self._clock = machine.clock
        self._tops = tops
        self._target = os.path.realpath(target)
        self._since = since
        self._poll = poll
        self._polled_at = machine.clock.monotonic()
        self.room = shutil.disk_usage(target).free // 2
        self.taken: list[str] = []
        self.unsettled: list[str] = []

    def take(self, directories: Iterable[str]) -> None:
        """Copy the changed files of some directories."""
        # A list of folders, or a store of messages, lies above the folders. It must not be older.
        for path in sorted(directories, key=lambda path: (-path.count("/"), path)):
            has_dump = any(map(is_database, [path, *ancestors([path])]))
            if has_dump or not is_within(path, self._tops):
                continue
            try:
                has_settled = self._take(path)
            except (FileNotFoundError, NotADirectoryError):
                continue  # the later passes find a directory that was renamed
            except OSError:
                has_settled = False
            if has_settled:
                self.taken.append(path)
            else:
                self.unsettled.append(path)

    def _take(self, path: str) -> bool:
        deadline = self._clock.monotonic() + PATIENCE
        copied: _Files = {}
        with self.opened(path) as source, contextlib.ExitStack() as on_failure:
            self.create(path)
            on_failure.callback(_delete, self._target + path, copied)
            while self._clock.monotonic() < deadline:
                self.poll_if_due()
                quiet_since = self._clock.wall() - CLOCK_TICK
                before = self._list(source, path)
                wanted = self._wanted(before)
                size = sum(status.st_size for status in wanted.values())
                if size > min(MAX_SIZE, self.room):
                    break
                is_quiet = all(_last_change(status) < quiet_since for status in wanted.values())
                if is_quiet:
                    _update(source, self._target + path, copied, wanted)
                    if _has_held_still(before, self._list(source, path)):
                        self.room -= size
                        on_failure.pop_all()
                        return True
                self._clock.sleep(CLOCK_TICK / 4)
        return False

    def _list(self, source: str, path: str) -> _Files:
        """Return the files of a directory, without the changed ones that may be an mbox."""
        files = _list_files(source)
        for name, status in list(files.items()):
            has_changed = status.st_ctime > self._since
            if not has_changed or name.endswith(SIDE_FILES):
                continue
            may_be_mbox = status.st_size == 0 or is_mbox(source, f"{path}/{name}")
            if may_be_mbox:
                del files[name]
        return files

    def _wanted(self, files: _Files) -> _Files:
        """Return the changed files, and each side file: the spare deletes those that it lacks."""
        wanted = {}
        for name, status in files.items():
            if status.st_ctime > self._since or name.endswith(SIDE_FILES):
                wanted[name] = status
        return wanted

    @contextlib.contextmanager
    def opened(self, path: str) -> Iterator[str]:
        """Yield a name for a directory of the site, or above it, that no user can redirect."""
        top = min((top for top in self._tops if is_within(path, [top])), default=path)
        with safe_paths.parent(top, f"{path.removeprefix(top)}/.") as (directory, _):
            yield f"/proc/self/fd/{directory}"

    def create(self, path: str) -> None:
        """Create a directory and its parents. rsync gives their owners and modes to the spare."""
        for part in sorted({path, *ancestors([path])} - {""}):
            if not os.path.isdir(self._target + part):
                with self.opened(part) as source:
                    clone(f"{source}/.", self._target + part)

    def poll_if_due(self) -> None:
        """Raise if the copy must be aborted."""
        if self._clock.monotonic() - self._polled_at >= _POLL_INTERVAL:
            self._poll()
            self._polled_at = self._clock.monotonic()


def is_mbox(directory: str, path: str) -> bool:
    """Return True if a file is an mbox with messages. directory: its parent, from opened()."""
    parent, name = os.path.split(path)
    if parent.endswith(("/cur", "/new", "/tmp")) and os.path.isdir(f"{directory}/../cur"):
        return False  # procmail also begins the messages of a Maildir with that line
    with contextlib.suppress(FileNotFoundError, ValueError), opened(f"{directory}/{name}") as file:
        return file.read(len(_MBOX_START)) == _MBOX_START
    return False


def _list_files(directory: str) -> _Files:
    files = {}
    for name in os.listdir(directory):
        with contextlib.suppress(FileNotFoundError):
            status = os.lstat(f"{directory}/{name}")
            if stat.S_ISREG(status.st_mode):
                files[name] = status
    return files


def _last_change(status: os.stat_result) -> float:
    """A program can set the mtime to the future."""
    return min(status.st_mtime, status.st_ctime)


def _version(status: os.stat_result | None) -> tuple[int, ...]:
    return (status.st_ino, status.st_size, status.st_mtime_ns) if status else ()


def _has_held_still(before: _Files, after: _Files) -> bool:
    """Return True if no file was changed or replaced. Messages may have come and gone."""
    for name in {*before, *after}:
        is_in_both = name in before and name in after
        is_compared = is_in_both or name.endswith(SIDE_FILES)
        if is_compared and _version(before.get(name)) != _version(after.get(name)):
            return False
    return True


def _update(source: str, target: str, copied: _Files, wanted: _Files) -> None:
    """Make the copies in `target`, which `copied` lists, those of the wanted files."""
    outdated = []
    for name, status in copied.items():
        is_current = _version(status) == _version(wanted.get(name))
        if not is_current:
            outdated.append(name)
    _delete(target, outdated)
    for name in outdated:
        del copied[name]
    for name in wanted.keys() - copied.keys():
        with contextlib.suppress(FileNotFoundError):
            clone(f"{source}/{name}", f"{target}/{name}")
            copied[name] = wanted[name]


def clone(source: str, target: str) -> None:
    """Copy a file or an empty directory with its attributes. Raises OSError."""
    with safe_paths.parent("", target) as (directory, name):
        safe_paths.clone(source, directory, name)


def _delete(directory: str, names: Iterable[str]) -> None:
    for name in names:
        os.unlink(f"{directory}/{name}")
