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
import math
import os
import re
import time
from typing import Collection, Iterator

from mailha.common import errors
from mailha.node import space
from mailha.node.files import sync_directory
from mailha.node.machine import Machine, wait_for_lock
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
    names = []
    for entry in machine.files.names(DIRECTORY):
        if re.fullmatch(prefix + _NAME, entry):
            names.append(entry.removeprefix(prefix))
    return sorted(names)


@contextlib.contextmanager
def locked(machine: Machine) -> Iterator[None]:
    """Wait until no other process changes the copies."""
    with wait_for_lock(machine, LOCK, math.inf, lambda: errors.Failed(f"{LOCK} is locked")):
        yield


def open_mirror(machine: Machine) -> None:
    """Prepare a transfer. The description is deleted, because the pair sends it last."""
    for parent in sorted(ancestors([description.FILE])):
        path = MIRROR + parent
        may_lead_out_of_mirror = os.path.islink(machine.root + path)
        if may_lead_out_of_mirror:
            machine.files.remove(path)
        machine.files.make_directory(path)
    machine.files.remove(MIRROR + description.FILE)


def give_up_arrived(machine: Machine) -> None:
    """Give the mirror back to the pair, although no finished copy was made from it."""
    for name in arrived(machine):
        _rename(machine, f"{MIRROR}-{name}", MIRROR)


def close_mirror(machine: Machine) -> None:
    """Make the mirror a complete copy. Raises errors.Failed."""
    description.read(Machine(machine.root + MIRROR))  # only a complete transfer has brought one
    moment = machine.clock.wall()
    names = finished(machine)
    if names:
        # The new name must sort last, even if the clock has been set back.
        newest_moment = calendar.timegm(time.strptime(names[-1], _TIME_FORMAT))
        moment = max(moment, newest_moment + 1)
    name = time.strftime(_TIME_FORMAT, time.gmtime(moment))
    _rename(machine, MIRROR, f"{MIRROR}-{name}")


def store(machine: Machine, needed: Collection[str]) -> None:
    """Make a finished copy from a closed mirror. needed: the copies that must not expire."""
    for name in arrived(machine):
        closed_mirror = f"{MIRROR}-{name}"
        older = finished(machine)
        is_stored = name in older  # by a run that was interrupted before its last rename
        if not is_stored:
            _delete(machine, SCRATCH)
            _delete_expired(machine, older, name, needed)
            _delete_former_paths(machine, closed_mirror)
            _copy_to_scratch(machine, closed_mirror, older)
            _rename(machine, SCRATCH, f"{DIRECTORY}/{name}")
        _rename(machine, closed_mirror, MIRROR)


def _delete_expired(
    machine: Machine, older: list[str], new_name: str, needed: Collection[str]
) -> None:
    """Delete the finished copies that the complete copy `new_name` displaces."""
    kept_names = kept([*older, new_name])
    for name in sorted(older):
        has_expired = name not in kept_names and name not in needed
        if has_expired:
            # A copy that is half deleted must not have the name of a finished one.
            _rename(machine, f"{DIRECTORY}/{name}", SCRATCH)
            _delete(machine, SCRATCH)


def _copy_to_scratch(machine: Machine, source: str, older: list[str]) -> None:
    node = local(machine)
    scratch = machine.root + SCRATCH
    links = []
    if older:
        links.append(f"--link-dest={machine.root}{DIRECTORY}/{older[-1]}")
    paths = ["--", f"{machine.root}{source}/", scratch]
    run = functools.partial(node.attempt, timeout=COPY_TIMEOUT, watched="storing the copy")
    reply = run([*RSYNC, *links, *paths])
    has_too_many_links = os.strerror(errno.EMLINK) in reply.stderr
    if has_too_many_links:
        # An attachment can have thousands of names in each copy. This copy then gets its own file.
        crowded = ["-type", "f", "-links", f"+{MAX_LINKS}"]
        crowded_files = node.run(["find", scratch, *crowded, "-print0"], timeout=COPY_TIMEOUT)
        node.run(["xargs", "-0r", "rm"], stdin=crowded_files, timeout=COPY_TIMEOUT)
        reply = run([*RSYNC, "--delete", *paths])
    is_incomplete = reply.code != 0
    if is_incomplete:
        _delete(machine, SCRATCH)
        cause = errors.one_line(reply.stderr.partition("\n")[0])
        raise errors.Failed(f"cannot store the copy in {DIRECTORY}: {cause}")


def kept(names: Collection[str]) -> set[str]:
    """Return the copies that do not expire. Many new copies cannot displace those of past days."""
    first_of_day: dict[str, str] = {}
    for name in sorted(names):
        day = name.rpartition("-")[0]
        first_of_day.setdefault(day, name)
    newest_copies = sorted(names)[-2:]
    daily_copies = list(first_of_day.values())[-KEPT_DAYS:]
    return {*newest_copies, *daily_copies}


def finish_for_good(machine: Machine) -> None:
    """No further copy will come. Use a closed mirror as it is, and make room on a full disk."""
    unstored_names = set(arrived(machine)) - set(finished(machine))
    for name in unstored_names:
        _rename(machine, f"{MIRROR}-{name}", f"{DIRECTORY}/{name}")
    [disk] = space.measure(machine, [DIRECTORY], COPY_TIMEOUT)
    is_disk_full = disk.percent >= FULL_PERCENT
    if is_disk_full:  # neither directory is a complete copy
        _delete(machine, SCRATCH, MIRROR)


def delete_all(machine: Machine) -> None:
    """Delete the mirror and all copies."""
    closed_mirrors = [f"{MIRROR}-{name}" for name in arrived(machine)]
    finished_copies = [f"{DIRECTORY}/{name}" for name in finished(machine)]
    _delete(machine, SCRATCH, MIRROR, *closed_mirrors, *finished_copies)


def _delete_former_paths(machine: Machine, mirror: str) -> None:
    """Delete what has left the site. rsync deletes only within the paths that it is given."""
    facts = description.read(Machine(machine.root + mirror))
    site_paths = {*facts.paths, layout.DIRECTORY}
    parents = set(ancestors(site_paths))
    pending = [""]
    while pending:
        directory = pending.pop(0)
        for entry in list(os.scandir(machine.root + mirror + directory)):
            path = f"{directory}/{entry.name}"
            if path in site_paths:
                continue
            leads_to_site_path = path in parents and entry.is_dir(follow_symlinks=False)
            if leads_to_site_path:
                pending.append(path)
            else:
                _delete(machine, mirror + path)


def _rename(machine: Machine, old: str, new: str) -> None:
    """Rename a directory when all its files are on the disk."""
    local(machine).run(["sync", "-f", machine.root + DIRECTORY], timeout=COPY_TIMEOUT)
    os.rename(machine.root + old, machine.root + new)
    sync_directory(machine.root + DIRECTORY)


def _delete(machine: Machine, *paths: str) -> None:
    full_paths = [machine.root + path for path in paths]
    local(machine).run(["rm", "-rf", "--", *full_paths], timeout=COPY_TIMEOUT)
