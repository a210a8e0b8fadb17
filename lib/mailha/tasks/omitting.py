# SPDX-License-Identifier: GPL-2.0-or-later
"""Save a database once: leave out the files that a restore would replace with its dump.

In any doubt, the files are saved too. That costs only space.
"""

from __future__ import annotations

import os
import re
from typing import Collection, Sequence

from mailha.common import errors
from mailha.node import mounts
from mailha.node.commands import ENVIRONMENT, describe_exit
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.products import dumps
from mailha.products.database_servers import is_database
from mailha.products.dumps import raw_files
from mailha.services.clients import LIST_NAME
from mailha.site.backup import layout
from mailha.site.backup.dumping import DumpRunner
from mailha.site.backup.layout import DatabaseDump
from mailha.steps.databases import locate
from mailha.tasks.description import Description, OmittedFiles

_KINDS = {"mariadb", "postgresql"}

_VANISHED = re.compile(r"(/\S*/)?du: cannot (access|read directory) .*: No such file or directory")


class UnknownSize(errors.Failed):
    """du has failed. Unlike an error of the DumpRunner itself, this need not end a backup."""


def data_directories(
    machine: Machine, databases: Sequence[DatabaseDump], points: Collection[str]
) -> dict[str, str]:
    """Return the directory of each database into which a restore could load its dump."""
    restored = list(filter(layout.has_data, points))
    directories = {}
    for database in databases:
        kind = dumps.kind_of(database.name)
        if kind is None or kind.name not in _KINDS:
            continue
        try:
            [directory] = locate(machine, database.name)
        except (errors.MailhaError, ValueError):  # InnoDB's files may have further directories
            continue
        is_restored = is_within(directory, restored) and not mounts.mounts(machine).below(directory)
        if is_restored and is_database(machine.root + directory):
            directories[database.name] = directory
    return directories


def origin(machine: Machine, database: DatabaseDump) -> str:
    """Return the directory of the server from which a finished dump has come."""
    return machine.files.text(dumps.origin_file(database.file)).rstrip("\n")


def find(machine: Machine, database: DatabaseDump, directory: str, run: DumpRunner) -> OmittedFiles:
    """Return the files that a finished dump replaces. directory: from data_directories()."""
    nothing, kind = OmittedFiles(directory, [], 0), dumps.kind_of(database.name)
    if kind is None or origin(machine, database) != directory:
        return nothing
    search = ["grep", "-aE", raw_files.HEADINGS, machine.root + database.file]
    result = run(search, {**ENVIRONMENT, "LC_ALL": "C"})
    if result.code:
        return nothing
    headings = os.fsdecode(result.stdout).splitlines()
    try:
        names = raw_files.replaced(kind.name, machine.root + directory, headings)
    except OSError:
        return nothing
    paths = [f"{machine.root}{directory}/{name}" for name in names]
    try:
        return OmittedFiles(directory, names, size_of(paths, run))
    except UnknownSize:  # a restore could not check whether it has room for the database
        return nothing


def size_of(paths: Sequence[str], run: DumpRunner) -> int:
    """Return the bytes that some paths take. A file may vanish meanwhile. Raises UnknownSize."""
    if not paths:
        return 0
    result = run(["du", "-scB1", "--", *paths], ENVIRONMENT)
    messages = os.fsdecode(result.stderr).splitlines()
    faults = [message for message in messages if not _VANISHED.fullmatch(message)]
    is_harmless = result.code == 1 and bool(messages) and not faults
    if result.code != 0 and not is_harmless:
        cause = f": {errors.printable(faults[0])}" if faults else ""
        raise UnknownSize(
            f"cannot measure the files of a database: du {describe_exit(result.code)}{cause}",
            remedy="fix the cause, and run the command again",
        )
    return int(result.stdout.split()[-2])


def replace_path(machine: Machine, described: Description, omitted: OmittedFiles) -> bool:
    """Give a backup program the rest of a data directory in its place. Return False if it stays.

    The archive then lacks the directory itself. A restore knows only the owner and the mode, and
    only those of a mount point. So the directory must be one, and one of the paths.
    """
    directory = omitted.directory
    rest = []
    for name in sorted(set(machine.files.names(directory)).difference(omitted.names)):
        if name.endswith(".index"):  # binary logs come and go, and a missing path is an error
            return False
        if LIST_NAME not in name:
            rest.append(f"{directory}/{name}")
    is_recognisable = any(f"{directory}/{name}" in rest for name in raw_files.KEPT)
    if not is_recognisable or _has_acl(machine.root + directory):
        return False
    position = described.paths.index(directory)
    described.paths = [*described.paths[:position], *rest, *described.paths[position + 1 :]]
    return True


def _has_acl(directory: str) -> bool:
    try:
        return any("acl" in name for name in os.listxattr(directory))
    except OSError:
        return False
