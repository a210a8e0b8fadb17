# SPDX-License-Identifier: GPL-2.0-or-later
"""Change a restored database while its service is stopped."""

from __future__ import annotations

import os

from mailha.common import errors
from mailha.pair.copying import COPY_TIMEOUT
from mailha.pair.node import CommandFailed
from mailha.site.places import is_within
from mailha.steps import databases
from mailha.tasks.restore.extracted import OF_DISK, ExtractedBackup
from mailha.tasks.restore.record import DataPlace, Restore

_WITH_INPUT = 'file=$1; shift; exec "$@" <"$file"'


def load(restore: Restore, saved: ExtractedBackup, name: str) -> str:
    """Replace the files of a database, which was running, with its dump. Return warnings."""
    try:
        command, file = as_owner(restore, saved, name, "load"), saved.dump_file(name)
        output = restore.node.script(_WITH_INPUT, file, *command, timeout=COPY_TIMEOUT)
    except CommandFailed as error:
        raise errors.Failed(
            f"cannot load the dump of {name} {error.reason}",
            remedy=f"fix that; or restore with --ignore {name}, and load the dump yourself",
        ) from None
    return "\n".join(line for line in output.splitlines() if line.startswith("warning: "))


def as_owner(restore: Restore, saved: ExtractedBackup, name: str, action: str) -> list[str]:
    """Return the command for the action `load` or `change` of mailha.products.dumps.

    Raises CommandFailed unless all files of the database have come from the backup.
    """

    def require_restored(directory: str) -> None:
        if not any(_is_restored(place, directory) for place in restore.record.places):
            raise CommandFailed(f"because {directory} has not come from the backup")

    dump = saved.dump_file(name)
    return databases.as_owner(restore.machine, name, action, dump, require_restored)


def _is_restored(place: DataPlace, directory: str) -> bool:
    """Return True if a directory has only copies from the backup, and mailha's own files."""
    for path in place.spared:
        is_own = os.path.basename(path).startswith(OF_DISK)
        holds_foreign_path = is_within(path, [directory]) and not is_own
        if holds_foreign_path or is_within(directory, [path]):
            return False
    return is_within(directory, [place.path])
