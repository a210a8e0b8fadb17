# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the processes that would keep writing to an original directory after the move.

An open file, a working directory and a container's mount all follow the rename to *.before-mailha,
which the administrator later deletes. No process is killed: it may be delivering a message.
"""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path
from typing import Iterator, Sequence

from mailha.common import errors
from mailha.node import mounts
from mailha.node.disks import REMOVED
from mailha.node.machine import Machine
from mailha.node.mounts import MountTable, is_within
from mailha.pair.calls import remote
from mailha.pair.node import Node
from mailha.pair.waiting import wait_until
from mailha.site.inventory import units
from mailha.site.inventory.places import MAILBOXES
from mailha.site.inventory.source_mounts import location, paths_to, trees
from mailha.sync.account_files import administrators

GRACE = 10.0
"""Seconds to wait for a job or a delivery to end."""

SEARCH_TIMEOUT = 300.0

_WORKS_IN, _HAS_OPEN, _HAS_MOUNTED = "works in", "has opened", "has mounted"

_LOGIN = re.compile(r"-?(\S*/)?((ba|da|z|k|t?c|fi)?sh( -[il]| --login)*|"
                    r"(sudo|su|doas|login|tmux:?|screen|SCREEN|script|mosh-server|less|tail|"
                    r"journalctl|watch|crm_mon|h?top)( .*)?)", re.DOTALL)
"""Matches the command line of an interactive shell, and of the programs around one."""

_MAILHA = re.compile(r"(^|[ /'\"])mailha ")


def require_none(node: Node, directories: Sequence[str], kept: Sequence[str]) -> str | None:
    """Raise errors.Failed if a process can write to the directories. Their units are stopped.

    A login does not count, because setup is often started from one. Returns a note about those.
    """
    writers: list[str] = []
    logins: list[str] = []

    def is_free() -> bool:
        rows = node.call(find, directories=directories, kept=kept, timeout=SEARCH_TIMEOUT)
        writers[:] = [text for text, is_tolerated in rows if not is_tolerated]
        logins[:] = [text for text, is_tolerated in rows if is_tolerated]
        return not writers

    if not wait_until(GRACE, is_free):
        raise errors.Failed(
            f"on {node.name}, {errors.join_names(writers)}; later writes there would not reach the "
            "mail disk", remedy="stop the process or assign the path to the machine, and run "
                                "'mailha setup' again")
    return f"note: {errors.join_names(logins)}, and will still see the old files; log in again " \
        "after the setup" if logins else None


@remote
def find(machine: Machine, directories: Sequence[str], kept: Sequence[str]
         ) -> list[tuple[str, bool]]:
    """Describe each process that holds one of the directories, with True if it is tolerated."""
    own_table = mounts.mounts(machine)
    moving = trees(own_table, directories, kept)
    homes = [f"/home/{name}" for name in administrators(machine)]
    rows = []
    for pid, unit in units.processes(machine):
        proc = Path(f"{machine.root}/proc/{pid}")
        # The process may end at any moment, and a kernel thread has no directories.
        with contextlib.suppress(OSError, errors.Failed):
            command = os.fsdecode((proc / "cmdline").read_bytes()).replace("\0", " ").strip()
            name = ", ".join(filter(None, [os.fsdecode((proc / "comm").read_bytes()[:-1]), unit]))
            held = []
            for verb, place in set(_held(machine, proc, own_table)):
                for path in paths_to(own_table, place, moving, kept):
                    held.append((_is_tolerated(verb, path, command, unit, homes), verb, path))
            if held:
                is_tolerated, verb, path = min(held)
                rows.append((errors.one_line(f"process {pid} ({name}) {verb} {path}"),
                             is_tolerated))
    return rows


def _is_tolerated(verb: str, path: str, command: str, unit: str, homes: Sequence[str]) -> bool:
    """Return True for the ordinary uses, by which no mail is written.

    homes: the home directories of the administrators.
    """
    if verb == _HAS_MOUNTED:
        return unit.startswith("snap.")     # each snap has /home and others, used or not
    if is_within(path, homes) and set(path.split("/")).isdisjoint(MAILBOXES):
        return True
    return verb == _WORKS_IN and bool(os.path.dirname(path) == "/home"
                                      or _LOGIN.fullmatch(command) or _MAILHA.search(command))


def _held(machine: Machine, proc: Path, own_table: MountTable) -> Iterator[tuple[str, str]]:
    """Yield each location that a process can write to without a lookup from this machine's root."""
    table = own_table
    if os.readlink(proc / "ns/mnt") != os.readlink(proc.parent / "self/ns/mnt"):
        # A process in a chroot has no complete table, and its links show the whole path.
        if os.readlink(proc / "root") == "/":
            table = mounts.mounts(machine, proc.name)
            yield from ((_HAS_MOUNTED, place) for place in _foreign_mounts(table, own_table))
    for verb, link in _links(proc):
        with contextlib.suppress(FileNotFoundError):
            path = os.readlink(link)
            if path.startswith("/") and not path.endswith(REMOVED):
                yield verb, location(table, path)


def _foreign_mounts(table: MountTable, own_table: MountTable) -> Iterator[str]:
    """Yield the locations that another namespace has mounted for writing.

    systemd's sandboxes mount directories onto themselves. They will see the mail disk there.
    """
    is_sandbox = location(table, "/") == location(own_table, "/")
    for mount in table.below("/"):
        place = location(table, mount.mount_point)
        if not (mount.read_only or mount.deleted
                or is_sandbox and place == location(own_table, mount.mount_point)):
            yield place


def _links(proc: Path) -> Iterator[tuple[str, Path]]:
    """Yield the links to the directories of a process, and to the files that it can write."""
    yield _WORKS_IN, proc / "cwd"
    yield _WORKS_IN, proc / "root"
    for info in (proc / "fdinfo").iterdir():
        with contextlib.suppress(OSError):
            flags = re.search(rb"^flags:\s*(\d+)", info.read_bytes(), re.MULTILINE)
            if flags and int(flags[1], 8) & (os.O_WRONLY | os.O_RDWR | os.O_DIRECTORY):
                yield _HAS_OPEN, proc / "fd" / info.name
    for start, end in re.findall(rb"^(\w+)-(\w+) .w.s ", (proc / "maps").read_bytes(),
                                 re.MULTILINE):
        yield _HAS_OPEN, proc / f"map_files/{int(start, 16):x}-{int(end, 16):x}"
