# SPDX-License-Identifier: GPL-2.0-or-later
"""Report changed files using inotify(7), which is called through ctypes.

Events are only a way to notice changes before the next full comparison. A changed file is reported
by its path. Any other event (a directory was created, deleted or renamed, or the queue overflowed)
is reported as EVERYTHING, which starts a full comparison. That comparison also finds changes that
generate no event, such as a write through mmap or a hard link.

A changed directory is also reported by its path with a final "/". It counts as unsent until that
comparison has ended, because its files cause no events before the comparison watches it.
"""

from __future__ import annotations

import ctypes
import errno
import os
import struct
from typing import Callable, Iterable, Iterator

from mailha.common import errors
from mailha.sync.scanning import EVERYTHING

# As in <sys/inotify.h>.
IN_ATTRIB, IN_CLOSE_WRITE, IN_MOVED_FROM, IN_MOVED_TO, IN_CREATE, IN_DELETE = (
    0x4, 0x8, 0x40, 0x80, 0x100, 0x200)
IN_OPEN, IN_UNMOUNT, IN_Q_OVERFLOW, IN_IGNORED, IN_ISDIR = 0x20, 0x2000, 0x4000, 0x8000, 0x40000000
IN_ONLYDIR, IN_DONT_FOLLOW, IN_EXCL_UNLINK = 0x1000000, 0x2000000, 0x4000000

_WATCH_MASK = (IN_ATTRIB | IN_CLOSE_WRITE | IN_MOVED_FROM | IN_MOVED_TO | IN_CREATE | IN_DELETE
               | IN_ONLYDIR | IN_DONT_FOLLOW | IN_EXCL_UNLINK)
_EVENT = struct.Struct("iIII")
_BUFFER_SIZE = 1 << 20

ANY_DIRECTORY = "/*/"
"""Stands for the changes whose events the kernel has dropped."""


class DirectoryWatcher:
    """Watches directories.

    prefix: prepended to every path that is passed to the kernel.
    mask: the events to report.
    trouble: why some directories are not being watched, and the remedy; "" if all are watched.
    Raises errors.Failed if no inotify instance is available.
    """

    def __init__(self, prefix: str = "", mask: int = _WATCH_MASK) -> None:
        self._prefix, self._mask = prefix, mask
        self._directories: dict[int, str] = {}
        self._is_selected: Callable[[str], bool] = bool
        self.trouble = ""
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._descriptor: int = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._descriptor < 0:
            code = ctypes.get_errno()
            raise errors.Failed(f"cannot watch for changes: {os.strerror(code)}",
                                remedy="increase the fs.inotify.max_user_instances sysctl"
                                if code == errno.EMFILE else "")

    def fileno(self) -> int:
        """Return the descriptor that becomes readable when an event arrives."""
        return self._descriptor

    def close(self) -> None:
        """Close the inotify descriptor."""
        os.close(self._descriptor)

    def watch(self, roots: Iterable[str], is_selected: Callable[[str], bool]) -> None:
        """Watch the given paths recursively, remove all other watches, and update `trouble`.

        A single file is watched through its directory. Call this before reading the files, so that
        no change is missed.

        is_selected: returns True for the paths of interest.
        """
        self.trouble, self._is_selected = "", is_selected
        watches = {}
        for directory in self._directories_below(roots):
            watch: int = self._libc.inotify_add_watch(
                self._descriptor, os.fsencode(self._prefix + directory), self._mask)
            if watch >= 0:
                watches[watch] = directory.rstrip("/")
            elif ctypes.get_errno() in (errno.ENOSPC, errno.ENOMEM):
                self.trouble = (f"cannot watch {directory} for changes: the inotify watch limit is "
                                "reached; increase the fs.inotify.max_user_watches sysctl")
        for watch in self._directories.keys() - watches.keys():
            self._libc.inotify_rm_watch(self._descriptor, watch)
        self._directories = watches

    def _directories_below(self, roots: Iterable[str]) -> Iterator[str]:
        for root in roots:
            top = self._prefix + root
            if os.path.islink(top) or not os.path.isdir(top):
                yield os.path.dirname(root)
                continue
            for directory, names, _ in os.walk(top):
                path = directory[len(self._prefix):]
                names[:] = [name for name in names if self._is_selected(f"{path}/{name}")]
                yield path

    def read(self) -> set[str]:
        """Return the paths that have changed since the last call. May include EVERYTHING."""
        changes: set[str] = set()
        try:
            data = os.read(self._descriptor, _BUFFER_SIZE)
        except BlockingIOError:
            return changes
        offset = 0
        while offset < len(data):
            watch, mask, _, length = _EVENT.unpack_from(data, offset)
            offset += _EVENT.size + length
            name = os.fsdecode(data[offset - length:offset].rstrip(b"\0"))
            directory = self._directories.get(watch)
            if mask & IN_Q_OVERFLOW:
                changes.update((ANY_DIRECTORY, EVERYTHING))
            elif mask & IN_UNMOUNT:
                changes.add(EVERYTHING)
            elif directory is not None and not mask & IN_IGNORED:
                path = f"{directory}/{name}" if name else directory
                if not self._is_selected(path):
                    continue
                is_file = name and not mask & IN_ISDIR
                changes.update([path] if is_file else [f"{path}/", EVERYTHING])
        return changes
