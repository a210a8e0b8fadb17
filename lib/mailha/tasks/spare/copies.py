# SPDX-License-Identifier: GPL-2.0-or-later
"""The copies on the spare. Each is an extracted backup, and has a time in UTC as its name.

The pair writes only to MIRROR. When a transfer is complete, the mirror is renamed to "mirror-NAME",
which the pair cannot reach. store() then makes the finished copy NAME from it, and gives the mirror
back. The finished copies share unchanged files by hard links. The mirror shares none, because rsync
changes owners and modes in place.
"""

from __future__ import annotations

import calendar
import contextlib
import errno
import functools
import os
import re
import time
from typing import Collection, Iterator

from mailha.common import errors
from mailha.node import space
from mailha.node.files import sync_directory
from mailha.node.machine import Machine
from mailha.pair.copying import COPY_TIMEOUT, EXACT_COPY
from mailha.pair.node import local
from mailha.site.backup import layout
from mailha.site.records.spare import STATE_DIRECTORY
from mailha.sync.selection import ancestors
from mailha.tasks import description

DIRECTORY = "/var/backups/mailha-spare"
MIRROR = f"{DIRECTORY}/mirror"
SCRATCH = f"{DIRECTORY}/scratch"

LOCK = f"{STATE_DIRECTORY}/copies.lock"

RSYNC = ["rsync", *EXACT_COPY, "--modify-window=-1"]
"""Times are compared in nanoseconds, because an index can change twice within a second."""

KEPT_DAYS = 3
"""The first copy of each of so many days is kept, as well as the two newest copies."""

FULL_PERCENT = 90

MAX_LINKS = 60000
"""A file with more names is near the limit of ext4 and Btrfs."""

_TIME_FORMAT = "%Y-%m-%d-%H%M%S"
_NAME = r"\d{4}-\d\d-\d\d-\d{6}"


def finished(machine: Machine) -> list[str]:
    """Return the names of the finished copies, the oldest first."""
    return _names(machine, "")


def arrived(machine: Machine) -> list[str]:
    """Return the name of the complete copy that is still in the mirror, if there is one."""
    return _names(machine, "mirror-")


def _names(machine: Machine, prefix: str) -> list[str]:
    names = machine.files.names(DIRECTORY)
    return sorted(name[len(prefix) :] for name in names if re.fullmatch(prefix + _NAME, name))


@contextlib.contextmanager
def locked(machine: Machine) -> Iterator[None]:
    """Wait until no other process changes the copies."""
    while (lock := machine.files.lock(LOCK)) is None:
        machine.clock.sleep(1)
    try:
        yield
    finally:
        lock.release()


def open_mirror(machine: Machine) -> None:
    """Prepare a transfer. The description is deleted, because the pair sends it last."""
    for path in (MIRROR + parent for parent in sorted(ancestors([description.FILE]))):
        if os.path.islink(machine.root + path):
            machine.files.remove(path)
        machine.files.make_directory(path)
    machine.files.remove(MIRROR + description.FILE)


def give_up_arrived(machine: Machine) -> None:
    """Give the mirror back to the pair, although no finished copy was made from it."""
    for name in arrived(machine):
        _rename(machine, f"{MIRROR}-{name}", MIRROR)


def close_mirror(machine: Machine) -> None:
    """Make the mirror a complete copy. Raises errors.Failed."""
    description.read(Machine(machine.root + MIRROR))
    moment = machine.clock.wall()
    for newest in finished(machine)[-1:]:  # the clock may have been set back
        moment = max(moment, calendar.timegm(time.strptime(newest, _TIME_FORMAT)) + 1)
    _rename(machine, MIRROR, f"{MIRROR}-{time.strftime(_TIME_FORMAT, time.gmtime(moment))}")


def store(machine: Machine, needed: Collection[str]) -> None:
    """Make a finished copy from a closed mirror. needed: the copies that must not expire."""
    for name in arrived(machine):
        source = f"{MIRROR}-{name}"
        older = finished(machine)
        if name not in older:
            _delete(machine, SCRATCH)
            for old in sorted(set(older) - kept([*older, name]) - set(needed)):
                _rename(machine, f"{DIRECTORY}/{old}", SCRATCH)
                _delete(machine, SCRATCH)
            _delete_former_paths(machine, source)
            _copy_to_scratch(machine, source, older)
            _rename(machine, SCRATCH, f"{DIRECTORY}/{name}")
        _rename(machine, source, MIRROR)


def _copy_to_scratch(machine: Machine, source: str, older: list[str]) -> None:
    node = local(machine)
    scratch = machine.root + SCRATCH
    links = [f"--link-dest={machine.root}{DIRECTORY}/{newest}" for newest in older[-1:]]
    paths = ["--", f"{machine.root}{source}/", scratch]
    run = functools.partial(node.attempt, timeout=COPY_TIMEOUT, watched="storing the copy")
    reply = run([*RSYNC, *links, *paths])
    if os.strerror(errno.EMLINK) in reply.stderr:
        # An attachment can have thousands of names in each copy. This copy then gets its own file.
        crowded = ["-type", "f", "-links", f"+{MAX_LINKS}"]
        found = node.run(["find", scratch, *crowded, "-print0"], timeout=COPY_TIMEOUT)
        node.run(["xargs", "-0r", "rm"], stdin=found, timeout=COPY_TIMEOUT)
        reply = run([*RSYNC, "--delete", *paths])
    if reply.code:
        _delete(machine, SCRATCH)
        cause = errors.one_line(reply.stderr.partition("\n")[0])
        raise errors.Failed(f"cannot store the copy in {DIRECTORY}: {cause}")


def kept(names: Collection[str]) -> set[str]:
    """Return the copies that do not expire. Many new copies cannot displace those of past days."""
    first_of_day: dict[str, str] = {}
    for name in sorted(names):
        first_of_day.setdefault(name.rpartition("-")[0], name)
    return {*sorted(names)[-2:], *list(first_of_day.values())[-KEPT_DAYS:]}


def finish_for_good(machine: Machine) -> None:
    """No further copy will come. Use a closed mirror as it is, and make room on a full disk."""
    for name in set(arrived(machine)) - set(finished(machine)):
        _rename(machine, f"{MIRROR}-{name}", f"{DIRECTORY}/{name}")
    [disk] = space.measure(machine, [DIRECTORY], COPY_TIMEOUT)
    if disk.percent >= FULL_PERCENT:
        _delete(machine, SCRATCH, MIRROR)


def delete_all(machine: Machine) -> None:
    """Delete the mirror and all copies."""
    closed = [f"{MIRROR}-{name}" for name in arrived(machine)]
    _delete(machine, SCRATCH, MIRROR, *closed, *(f"{DIRECTORY}/{n}" for n in finished(machine)))


def _delete_former_paths(machine: Machine, mirror: str) -> None:
    """Delete what has left the site. rsync deletes only within the paths that it is given."""
    paths = {*description.read(Machine(machine.root + mirror)).paths, layout.DIRECTORY}
    parents = set(ancestors(paths))
    pending = [""]
    for directory in pending:
        for entry in list(os.scandir(machine.root + mirror + directory)):
            path = f"{directory}/{entry.name}"
            if path in paths:
                continue
            if path in parents and entry.is_dir(follow_symlinks=False):
                pending.append(path)
            else:
                _delete(machine, mirror + path)


def _rename(machine: Machine, old: str, new: str) -> None:
    """Rename a directory when all its files are on the disk."""
    local(machine).run(["sync", "-f", machine.root + DIRECTORY], timeout=COPY_TIMEOUT)
    os.rename(machine.root + old, machine.root + new)
    sync_directory(machine.root + DIRECTORY)


def _delete(machine: Machine, *paths: str) -> None:
    command = ["rm", "-rf", "--", *(machine.root + path for path in paths)]
    local(machine).run(command, timeout=COPY_TIMEOUT)
