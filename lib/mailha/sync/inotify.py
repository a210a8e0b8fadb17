# SPDX-License-Identifier: GPL-2.0-or-later
"""Which files have changed, as the kernel reports it: inotify(7), called by ctypes.

Events only save the wait for the next comparison. So a changed file is named, and of everything
else (a directory that came, went or was renamed, a queue that overflowed) only EVERYTHING is said:
compare all. What makes no event, such as a write through a mapping or a hard link, the next
comparison finds as well.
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
IN_UNMOUNT, IN_Q_OVERFLOW, IN_IGNORED, IN_ISDIR = 0x2000, 0x4000, 0x8000, 0x40000000
IN_ONLYDIR, IN_DONT_FOLLOW, IN_EXCL_UNLINK = 0x1000000, 0x2000000, 0x4000000

_WATCHED = (IN_ATTRIB | IN_CLOSE_WRITE | IN_MOVED_FROM | IN_MOVED_TO | IN_CREATE | IN_DELETE
            | IN_ONLYDIR | IN_DONT_FOLLOW | IN_EXCL_UNLINK)
_EVENT = struct.Struct("iIII")
_BUFFER = 1 << 20


class Watching:
    """Watches directories. Raises errors.Failed if the kernel has no room for another watcher.

    prefix: what is put before every path on the way to the kernel. trouble: why some directories
    are not watched, with the remedy; "" if all are.
    """

    def __init__(self, prefix: str = "") -> None:
        self._prefix = prefix
        self._directories: dict[int, str] = {}
        self._enters: Callable[[str], bool] = bool
        self.trouble = ""
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._descriptor: int = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._descriptor < 0:
            number = ctypes.get_errno()
            raise errors.Failed(f"cannot watch for changes: {os.strerror(number)}",
                                remedy="raise the sysctl fs.inotify.max_user_instances"
                                if number == errno.EMFILE else "")

    def fileno(self) -> int:
        """Return the descriptor that becomes readable when there is something to read."""
        return self._descriptor

    def close(self) -> None:
        """End it."""
        os.close(self._descriptor)

    def watch(self, roots: Iterable[str], enters: Callable[[str], bool]) -> None:
        """Watch the directories among some paths with all below them, and nothing else any more.

        Of a single file its directory is watched. enters: tells which paths count. Call it before
        what is there is read, so that no change falls between. Sets trouble.
        """
        self.trouble, self._enters = "", enters
        found = {}
        for directory in self._below(roots):
            number: int = self._libc.inotify_add_watch(
                self._descriptor, os.fsencode(self._prefix + directory), _WATCHED)
            if number >= 0:
                found[number] = directory.rstrip("/")
            elif ctypes.get_errno() in (errno.ENOSPC, errno.ENOMEM):
                self.trouble = (f"cannot watch {directory} for changes: this user may not watch "
                                "more; raise the sysctl fs.inotify.max_user_watches")
        for number in self._directories.keys() - found.keys():
            self._libc.inotify_rm_watch(self._descriptor, number)
        self._directories = found

    def _below(self, roots: Iterable[str]) -> Iterator[str]:
        for root in roots:
            top = self._prefix + root
            if os.path.islink(top) or not os.path.isdir(top):
                yield os.path.dirname(root)
                continue
            for directory, names, _ in os.walk(top):
                path = directory[len(self._prefix):]
                names[:] = [name for name in names if self._enters(f"{path}/{name}")]
                yield path

    def read(self) -> set[str]:
        """Return the files that have changed since the last time, or EVERYTHING among them."""
        changes: set[str] = set()
        try:
            data = os.read(self._descriptor, _BUFFER)
        except BlockingIOError:
            return changes
        offset = 0
        while offset < len(data):
            number, mask, _, length = _EVENT.unpack_from(data, offset)
            offset += _EVENT.size + length
            name = os.fsdecode(data[offset - length:offset].rstrip(b"\0"))
            directory = self._directories.get(number)
            if mask & (IN_Q_OVERFLOW | IN_UNMOUNT):
                changes.add(EVERYTHING)
            elif directory is not None and not mask & IN_IGNORED:
                path = f"{directory}/{name}" if name else directory
                if self._enters(path):
                    changes.add(path if name and not mask & IN_ISDIR else EVERYTHING)
        return changes
