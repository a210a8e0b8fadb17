# SPDX-License-Identifier: GPL-2.0-or-later
"""The original directories after the move: rename them, and notice later writes to them.

Users own parts of these directories, so no symbolic link below one is followed.
"""

from __future__ import annotations

import collections
import contextlib
import itertools
import os
import stat
import time
from dataclasses import dataclass, field
from typing import Collection, Iterable, Iterator, Sequence

from mailha.node import documents, labels, mounts
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.pair.calls import remote
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.site.inventory.packages import PackageDatabase
from mailha.site.inventory.places import relocation_targets, topmost
from mailha.sync import safe_paths

RECORD = "/var/lib/mailha/originals.json"

RENAME_TIMEOUT = 24 * 3600.0
"""In seconds. On an overlay file system, mv must copy a directory."""

SEARCH_SECONDS = 2.0
"""How long `mailha check` looks for new files."""


@dataclass
class Originals:
    """The content of RECORD. renamed: when each directory was renamed, in seconds since 1970."""

    renamed: dict[str, float] = field(default_factory=dict)


@remote
def with_mounts(machine: Machine, directories: Sequence[str]) -> list[str]:
    """Return the directories that cannot be renamed, because a mount is at or below them."""
    table = mounts.mounts(machine)
    return [directory for directory in directories if table.at(directory) or table.below(directory)]


@remote
def set_aside(machine: Machine, directories: Sequence[str], kept: Sequence[str] = ()) -> list[str]:
    """Rename each directory with data to *.before-mailha, and return the renamed directories.

    If old data stayed under a mount point, a service that is started by mistake would serve it.
    A new directory takes the place of the old one. It holds only what package scripts and
    administrators need on the standby: the files of the packages, the SSH keys in /home, and the
    paths in "kept". A directory with a mount at or below it is not changed.
    """
    database, fixed, renamed = PackageDatabase(machine), with_mounts(machine, directories), []
    record = documents.read(machine, RECORD, Originals) or Originals()
    targets = relocation_targets(machine, database)
    for directory in directories:
        if directory in fixed:
            continue
        old, new = directory + BACKUP_SUFFIX, f"{directory}.new{BACKUP_SUFFIX}"
        staying = [path for path in topmost(kept) if mounts.is_below(path, directory)]
        skeleton = _skeleton(database, directory, staying, targets)
        if _has_data(directory, skeleton, staying):
            for path in filter(os.path.lexists, (old, new)):
                os.rename(path, _unused_name(directory))
            _copy_skeleton(database, directory, new, skeleton)
            machine.children.run(["mv", "-T", directory, old], timeout=RENAME_TIMEOUT)
            record.renamed[directory] = time.time()
            renamed.append(directory)
        if os.path.lexists(new) and not os.path.lexists(directory):
            for path in staying:
                with contextlib.suppress(FileNotFoundError, NotADirectoryError), \
                        safe_paths.parent(old, path[len(directory):]) as (source, name), \
                        safe_paths.parent(new, path[len(directory):]) as (target, _):
                    os.rename(name, name, src_dir_fd=source, dst_dir_fd=target)
            os.rename(new, directory)
    documents.write(machine, RECORD, record)
    os.sync()
    return renamed


def _unused_name(directory: str) -> str:
    """Return a name for what an earlier setup has left next to a directory."""
    names = (f"{directory}.{number}{BACKUP_SUFFIX}" for number in itertools.count(1))
    return next(itertools.filterfalse(os.path.lexists, names))


def _skeleton(database: PackageDatabase, directory: str, staying: Sequence[str],
              link_targets: Sequence[str]) -> set[str]:
    """Return the paths below a directory that a node needs while it is the standby."""
    paths = {path for path in database.owners if mounts.is_below(path, directory)}
    leaves = [*staying, *(path for path in link_targets if is_within(path, [directory]))]
    if directory == "/home" and os.path.isdir(directory):
        leaves += [f"/home/{name}/.ssh/authorized_keys" for name in os.listdir(directory)]
    for path in filter(os.path.lexists, leaves):
        while path != directory:
            paths.add(path)
            path = os.path.dirname(path)
    return {path for path in paths if not is_within(path, staying)}


def _has_data(directory: str, skeleton: Collection[str], staying: Collection[str]) -> bool:
    for parent, subdirectories, names in os.walk(directory):
        subdirectories[:] = [name for name in subdirectories if f"{parent}/{name}" not in staying]
        if {f"{parent}/{name}" for name in names}.difference(skeleton, staying):
            return True
    return False


def _copy_skeleton(database: PackageDatabase, directory: str, new: str, paths: Iterable[str]
                   ) -> None:
    os.mkdir(new, 0o700)
    for path in sorted(paths):
        with contextlib.suppress(FileNotFoundError, NotADirectoryError), \
                safe_paths.parent(directory, path[len(directory):]) as (source, name), \
                safe_paths.parent(new, path[len(directory):]) as (target, _):
            if stat.S_IFMT(os.lstat(name, dir_fd=source).st_mode) \
                    in (stat.S_IFDIR, stat.S_IFREG, stat.S_IFLNK):
                safe_paths.clone(f"/proc/self/fd/{source}/{name}", target, name)
    status = os.stat(directory)
    descriptor = os.open(new, safe_paths.OPEN_DIRECTORY)
    try:
        # Leave a mail directory that the administrator created owned by root. A delivery to the
        # bare mount point then fails, instead of storing mail on the local disk.
        if directory in database.owners or directory.startswith("/var/lib/"):
            os.fchown(descriptor, status.st_uid, status.st_gid)
        os.fchmod(descriptor, stat.S_IMODE(status.st_mode))
        labels.copy(directory, descriptor)
    finally:
        os.close(descriptor)


def written_later(machine: Machine, directories: Iterable[str]) -> Iterator[str]:
    """Yield the files in *.before-mailha that were written after the rename.

    The search goes level by level, and ends after SEARCH_SECONDS.
    """
    record = documents.read(machine, RECORD, Originals) or Originals()
    pending: collections.deque[tuple[str, float]] = collections.deque()
    for directory in directories:
        old = machine.root + directory + BACKUP_SUFFIX
        if os.path.isdir(old):
            # Without a record, the rename is the last known change of the inode.
            pending.append((old, record.renamed.get(directory, os.lstat(old).st_ctime)))
    deadline = time.monotonic() + SEARCH_SECONDS
    while pending:
        parent, since = pending.popleft()
        with contextlib.suppress(OSError), os.scandir(parent) as entries:
            for entry in entries:
                if time.monotonic() > deadline:
                    return
                status = entry.stat(follow_symlinks=False)
                # chown changes only the ctime, and an old message may have an mtime in the future.
                is_newer = min(status.st_mtime, status.st_ctime) > since
                if stat.S_ISREG(status.st_mode) and is_newer:
                    yield entry.path[len(machine.root):]
                # The messages in a Maildir never change, so only a changed directory has new ones.
                elif stat.S_ISDIR(status.st_mode) and (is_newer or entry.name != "cur"):
                    pending.append((entry.path, since))
