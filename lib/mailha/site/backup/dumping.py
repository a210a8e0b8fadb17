# SPDX-License-Identifier: GPL-2.0-or-later
"""Dump a database without filling the disk of the node."""

from __future__ import annotations

import os
from typing import Callable, Mapping, Sequence

from mailha.common import errors
from mailha.node import space
from mailha.node.commands import ENVIRONMENT, ChildResult, describe_exit
from mailha.node.machine import Machine
from mailha.site.backup.layout import QUERY_TIMEOUT, DatabaseDump

MIN_FREE_BYTES = 2 << 30
"""The space that a dump must leave free, in bytes, capped at a tenth of the file system."""

DumpRunner = Callable[[Sequence[str], Mapping[str, str]], ChildResult]
"""Runs a command with an environment."""


class ProgramEnded(errors.Failed):
    """A runner has ended its program, for example because it hung. The task itself may continue."""


class DumpFailed(errors.Failed):
    """One dump has failed, as opposed to the whole task. cause: why, in one line."""

    def __init__(self, reason: str, cause: str, remedy: str) -> None:
        super().__init__(reason, remedy=remedy)
        self.cause = errors.one_line(cause)


def dump(
    machine: Machine, database: DatabaseDump, run: DumpRunner, outcome: str, remedy: str
) -> bytes:
    """Write the dump, and return the program's output. Or leave no file and raise errors.Failed.

    outcome: what a failure means for the task, such as "no backup was made".
    remedy: what to do if the database's program fails.
    """
    directory, file = os.path.dirname(database.file), machine.root + database.file
    machine.files.remove(database.file)
    [disk] = space.measure(machine, [directory], QUERY_TIMEOUT)
    reserve = min(MIN_FREE_BYTES, (disk.used + disk.free) // 10)
    max_bytes = max(0, disk.free - reserve)
    environment = {**ENVIRONMENT, "HOME": os.path.expanduser("~root"), "file": file}
    command = ["prlimit", "--core=0", f"--fsize={max_bytes}", *database.command]
    failure = f"the dump of {database.name} failed, so {outcome}"
    try:
        try:
            result = run(command, environment)
        except ProgramEnded as error:
            raise DumpFailed(f"{failure}: {error.reason}", error.reason, remedy) from None
        if not max_bytes or os.path.exists(file) and os.path.getsize(file) >= max_bytes:
            raise DumpFailed(
                f"the dump of {database.name} would fill the disk that holds {directory}, which "
                f"has {space.format_size(disk.free)} free, so {outcome}",
                f"it would fill the disk that holds {directory}",
                remedy=f"make {os.path.dirname(directory)} a symlink to a larger local disk",
            )
        if result.code:
            output = result.stdout + result.stderr
            lines = output.decode("utf-8", "replace").strip().splitlines()
            cause = " ".join(lines[-3:]) or f"it {describe_exit(result.code)}"
            raise DumpFailed(f"{failure}: {cause}", cause, remedy)
    except BaseException:
        machine.files.remove(database.file)
        raise
    return result.stdout
