# SPDX-License-Identifier: GPL-2.0-or-later
"""The directories in which a restore works. Users own many of them, so no link is followed."""

from __future__ import annotations

import contextlib
import os
import stat
from typing import Iterator

from mailha.common import errors
from mailha.sync import safe_paths
from mailha.tasks.restore.extracted import BEFORE, LOST_AND_FOUND
from mailha.tasks.restore.record import RestoreRecord


def own_name(record: RestoreRecord, disk: str, name: str) -> str:
    """Return the path of one of the restore's own directories, relative to its disk."""
    for place in record.places:
        if place.disk == disk and place.is_database_disk:
            return f"{LOST_AND_FOUND}/{name}"
    return name


def aside(record: RestoreRecord, disk: str, prefix: str = BEFORE) -> str:
    """Return the directory to which the data of a disk move, relative to that disk."""
    return own_name(record, disk, prefix + record.date)


def existing(disk: str, name: str) -> list[str]:
    """Return the results of own_name() that exist on a disk, for a caller without the record."""
    candidates = (name, f"{LOST_AND_FOUND}/{name}")
    return [path for path in candidates if os.path.lexists(os.path.join(disk, path))]


@contextlib.contextmanager
def opened(top: str, path: str = "") -> Iterator[str]:
    """Yield a name for the directory at top + path that no user can redirect. Raises OSError."""
    with safe_paths.parent(top, f"{path}/.") as (directory, _):
        yield f"/proc/{os.getpid()}/fd/{directory}"


@contextlib.contextmanager
def own(disk: str, name: str, mode: int = 0o700) -> Iterator[str]:
    """Create a directory of root on a disk, and yield it as opened() does."""
    path = os.path.join(disk, name)
    is_in_lost_and_found = os.path.dirname(name) != ""
    if is_in_lost_and_found and not os.path.lexists(os.path.dirname(path)):
        # XFS has no lost+found. MariaDB's dump fails if it neither ignores nor can read that.
        with safe_paths.parent(disk, LOST_AND_FOUND) as (top, _):
            safe_paths.clone(disk, top, LOST_AND_FOUND)
    with safe_paths.parent(disk, name) as (parent, last):
        with contextlib.suppress(FileExistsError):
            os.mkdir(last, mode, dir_fd=parent)
        status = os.lstat(last, dir_fd=parent)
    is_directory_of_root = status.st_uid == os.geteuid() and stat.S_ISDIR(status.st_mode)
    if not is_directory_of_root:
        raise errors.Failed(f"{path} is not a directory of root", remedy="rename it")
    with opened(disk, f"/{name}") as directory:
        is_same_directory = os.path.samestat(status, os.stat(directory))
        if not is_same_directory:
            raise errors.Failed(f"a user has just replaced {path}", remedy="rename it")
        yield directory
