# SPDX-License-Identifier: GPL-2.0-or-later
"""Remove the lock files that a crashed Dovecot has left in the mail directories.

A lock file contains "PID:HOST". Dovecot overrides it only if no process has that PID. After a
failover or a reboot the PID can belong to any daemon, and the mailbox then does not open for as
long as that daemon runs. Dovecot logs no error, and every monitor succeeds.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections import deque
from typing import Callable, Iterator, Sequence

from mailha.node.machine import Machine
from mailha.node.paths import access_in_child
from mailha.products.dovecot.profile import HOST_NAME
from mailha.products.postfix import ownership

SEARCH_TIME = 5.0
"""The time limit for the search, in seconds. Mail is down meanwhile."""

_SUFFIXES = (".lock", ".newlock")

_CONTENT = re.compile(rb"\d{1,10}:" + re.escape(HOST_NAME.encode()))
"""Only a Dovecot that the cluster has started writes this host name."""

_ANY_CONTENT = re.compile(rb"(\d{1,10}:[\w.-]+)?")
_OWN_NAMES = ("dovecot", ".dovecot", "subscriptions.")
"""A container has its own host name, so the file's name must show that the lock is Dovecot's."""

_MAILDIR_LOCK = "dovecot-uidlist.lock"
"""Its owner writes to it at once. It stays empty only if the power failed at that moment."""

_MAX_SIZE = 80

_MESSAGE_DIRECTORIES = ("cur", "new")
"""Directories of a Maildir that have many files and no lock."""

_QUEUE_DIRECTORIES = tuple(f"postfix/{name}" for name in ownership.MESSAGES)
"""A long queue on the same disk would use up the time for the search."""


def remove_stale(machine: Machine, directories: Sequence[str], timeout: float, *,
                 of_any_host: bool = False, is_skipped: Callable[[str], bool] = lambda path: False
                 ) -> tuple[list[str], bool]:
    """Remove Dovecot's lock files below the directories. Dovecot must not be running.

    timeout: the time for a disk to respond, in addition to SEARCH_TIME.
    of_any_host: True for a Dovecot in a container.
    is_skipped: returns True for a directory that must not be searched.

    Returns the removed files, and whether the search was complete. Raises errors.Failed.
    """
    def remove_all() -> bytes:
        deadline = machine.clock.monotonic() + SEARCH_TIME
        removed: list[str] = []
        for entry in _entries([machine.root + directory for directory in directories], is_skipped):
            if machine.clock.monotonic() > deadline:
                return os.fsencode("\0".join(["partial", *removed]))
            with contextlib.suppress(OSError):
                if _is_lock(entry, of_any_host):
                    os.unlink(entry.path)
                    removed.append(entry.path[len(machine.root):])
        return os.fsencode("\0".join(["complete", *removed]))

    extent, *files = os.fsdecode(access_in_child(
        machine, ", ".join(directories), remove_all, SEARCH_TIME + timeout)).split("\0")
    return files, extent == "complete"


def _entries(directories: Sequence[str], is_skipped: Callable[[str], bool]
             ) -> Iterator[os.DirEntry[str]]:
    """Yield the entries below the directories, without following symbolic links.

    The search is breadth first, so that every INBOX comes before the folders in it. A directory
    that is also visible through a bind mount is read once.
    """
    queue = deque(directories)
    seen = set()
    while queue:
        directory = queue.popleft()
        with contextlib.suppress(OSError):
            status = os.stat(directory)
            if (status.st_dev, status.st_ino) in seen:
                continue
            seen.add((status.st_dev, status.st_ino))
            with os.scandir(directory) as entries:
                for entry in entries:
                    yield entry
                    if entry.is_dir(follow_symlinks=False) and not is_skipped(entry.path) \
                            and entry.name not in _MESSAGE_DIRECTORIES \
                            and not entry.path.endswith(_QUEUE_DIRECTORIES):
                        queue.append(entry.path)


def _is_lock(entry: os.DirEntry[str], of_any_host: bool) -> bool:
    """Return True if the entry is a lock file of the cluster's Dovecot. Raises OSError."""
    if not entry.name.endswith(_SUFFIXES) or not entry.is_file(follow_symlinks=False):
        return False
    pattern = _ANY_CONTENT if of_any_host and entry.name.startswith(_OWN_NAMES) else _CONTENT
    with open(entry.path, "rb") as file:
        content = file.read(_MAX_SIZE)
    return bool(pattern.fullmatch(content)) or not content and entry.name == _MAILDIR_LOCK
