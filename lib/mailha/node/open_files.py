# SPDX-License-Identifier: GPL-2.0-or-later
"""The files that a process has open or mapped. Only /proc is read, so a dead disk does no harm.

A process that has ended, or that the caller may not inspect, has no files.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from typing import Iterator, NamedTuple

from mailha.node.machine import Machine

_DELETED = " (deleted)"


class OpenFile(NamedTuple):
    """A file, directory or device of a process.

    path: as the process sees it, which matters if it has mounts of its own.
    is_code: the process executes it.
    """

    path: str
    is_written: bool
    is_deleted: bool
    is_code: bool = False


def of_descriptors(machine: Machine, pid: int) -> Iterator[OpenFile]:
    """Yield the files that a process has open."""
    directory = f"{machine.root}/proc/{pid}/fd"
    descriptors = []
    with suppress(OSError):
        descriptors = os.listdir(directory)
    for descriptor in descriptors:
        with suppress(OSError):  # it has just been closed
            link = f"{directory}/{descriptor}"
            target = os.readlink(link)
            if target.startswith("/"):
                yield _open_file(target, is_written=bool(os.lstat(link).st_mode & stat.S_IWUSR))


def of_memory(machine: Machine, pid: int) -> Iterator[OpenFile]:
    """Yield the files that a process has mapped, once for each mapping."""
    lines = []
    with suppress(OSError), open(f"{machine.root}/proc/{pid}/maps", "rb") as maps:
        lines = os.fsdecode(maps.read()).split("\n")
    for line in lines:
        fields = line.split(maxsplit=5)
        if len(fields) == 6 and fields[5].startswith("/"):
            permissions = fields[1]
            # A write to a private mapping does not reach the file.
            is_written = "w" in permissions and "s" in permissions
            yield _open_file(fields[5], is_written=is_written, is_code="x" in permissions)


def _open_file(target: str, *, is_written: bool, is_code: bool = False) -> OpenFile:
    return OpenFile(target.removesuffix(_DELETED), is_written, target.endswith(_DELETED), is_code)
