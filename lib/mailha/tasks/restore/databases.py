# SPDX-License-Identifier: GPL-2.0-or-later
"""Change a restored database while its service is stopped."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import stat
import tarfile
from typing import IO, Callable

from mailha.common import errors
from mailha.node.mounts import is_below, is_within
from mailha.pair.copying import COPY_TIMEOUT
from mailha.pair.node import CommandFailed
from mailha.products.dumps import sqlite
from mailha.steps import databases
from mailha.sync import safe_paths
from mailha.tasks.restore.extracted import OF_DISK, ExtractedBackup
from mailha.tasks.restore.record import DataPlace, Restore

_WITH_INPUT = 'file=$1; shift; exec "$@" <"$file"'


def load(restore: Restore, backup: ExtractedBackup, name: str) -> str:
    """Replace the files of a database, which was running, with its dump. Return warnings."""
    try:
        command = as_owner(restore, backup, name, "load")
        file = backup.dump_file(name)
        output = restore.node.script(_WITH_INPUT, file, *command, timeout=COPY_TIMEOUT)
    except CommandFailed as error:
        remedy = f"fix that; or restore with --ignore {name}, and load the dump yourself"
        if name in backup.facts.omitted:
            remedy = f"fix that; or correct the dump, and restore with --ignore {name}"
        problem = f"cannot load the dump of {name} {error.reason}"
        raise errors.Failed(problem, remedy=remedy) from None
    return "\n".join(line for line in output.splitlines() if line.startswith("warning: "))


def load_sqlite(
    backup: ExtractedBackup, top: str, copy: str, is_restored: Callable[[str], bool] = bool
) -> None:
    """Give the SQLite databases that were in use the content of their intact copies.

    top: a directory of the site, or "" for all.
    copy: the directory that has just got the files of `top` from the backup.
    is_restored: says whether the file at a path has come from the backup.
    """
    if not backup.sqlite_copies:
        return
    with tarfile.open(backup.sqlite_copies, "r:") as archive:
        for member in archive:
            path = f"/{member.name}"
            content = archive.extractfile(member)
            if not content:
                continue
            has_come_from_backup = is_below(path, top) and is_restored(path)
            if not has_come_from_backup:
                continue
            try:
                with safe_paths.parent(copy, path.removeprefix(top)) as (directory, name):
                    _overwrite_database(directory, name, content)
            except OSError as error:
                # The database was deleted or moved during the backup, or excluded from it.
                is_absent = error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)
                if not is_absent:
                    problem = f"cannot restore {errors.printable(path)}: {error.strerror}"
                    raise errors.Failed(problem) from None


def _overwrite_database(directory: int, name: str, content: IO[bytes]) -> None:
    """The file keeps its owner, its mode and its ACL."""
    is_regular_file = stat.S_ISREG(os.lstat(name, dir_fd=directory).st_mode)
    if not is_regular_file:
        return
    flags = os.O_WRONLY | os.O_TRUNC | os.O_NOFOLLOW | os.O_NONBLOCK
    with open(os.open(name, flags, dir_fd=directory), "wb") as file:
        shutil.copyfileobj(content, file, 1 << 20)
    # SQLite would apply the journal of the torn file to the intact one.
    side_files = {name + ending for ending in sqlite.SIDE_FILES}
    for side_file in side_files.intersection(os.listdir(directory)):
        with contextlib.suppress(IsADirectoryError):
            os.unlink(side_file, dir_fd=directory)


def as_owner(restore: Restore, backup: ExtractedBackup, name: str, action: str) -> list[str]:
    """Return the command for the action `load` or `change` of mailha.products.dumps.

    Raises CommandFailed unless all files of the database have come from the backup.
    """

    def require_restored(directory: str) -> None:
        has_come_from_backup = any(
            _is_restored(place, directory) for place in restore.record.places
        )
        if not has_come_from_backup:
            raise CommandFailed(f"because {directory} has not come from the backup")

    dump = backup.dump_file(name)
    return databases.as_owner(restore.machine, name, action, dump, require_restored)


def _is_restored(place: DataPlace, directory: str) -> bool:
    """Return True if a directory has only copies from the backup, and mailha's own files."""
    for path in place.spared:
        is_own = os.path.basename(path).startswith(OF_DISK)
        holds_foreign_path = is_within(path, [directory]) and not is_own
        is_spared = is_within(directory, [path])
        if holds_foreign_path or is_spared:
            return False
    return is_within(directory, [place.path])
