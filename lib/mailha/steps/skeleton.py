# SPDX-License-Identifier: GPL-2.0-or-later
"""Give the standby empty copies of the directories and logs that do not move with the mail.

A service may need a directory that was created by hand, and fail2ban does not start without its
logs. Users can write to some of these directories, so no name or link in them is trusted.
"""

from __future__ import annotations

import os
import re
import stat
from contextlib import suppress
from typing import Any, Collection, Sequence

from mailha.node import editor, parents
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.products.postfix.agent import DEFAULT_QUEUE
from mailha.site.inventory import places
from mailha.site.inventory.packages import PackageDatabase
from mailha.sync import empty_copies, selection
from mailha.sync.empty_copies import EmptyCopy, describe

LOGS = "/var/log"
DIRECTORIES = (LOGS, "/var/cache", DEFAULT_QUEUE)

MAX_DEPTH = 3
"""The services create the deeper directories, such as hashed queues and caches."""

_ROTATED = re.compile(r"[\d._-]\d$|\.(gz|xz|bz2|zst)$")


@remote
def collect(machine: Machine, skipped: Collection[str] = ()) -> list[EmptyCopy]:
    """Return the directories and the current logs, each after its parent."""
    copies = []
    for top in DIRECTORIES:
        if top in skipped or not os.path.isdir(machine.root + top):
            continue
        for walked, subdirectories, names, descriptor in os.fwalk(f"{machine.root}{top}/"):
            directory = walked.removeprefix(machine.root).rstrip("/")
            if directory.count("/") >= top.count("/") + MAX_DEPTH or directory == f"{LOGS}/journal":
                subdirectories.clear()
            subdirectories[:] = [name for name in subdirectories
                                 if f"{directory}/{name}" not in skipped]
            logs = [name for name in names if top == LOGS and not _ROTATED.search(name)]
            for name in (".", *logs):
                with suppress(FileNotFoundError):
                    copies.append(describe(os.path.normpath(f"{directory}/{name}"),
                                           descriptor, name))
    return [copy for copy in copies if stat.S_ISDIR(copy.mode) or stat.S_ISREG(copy.mode)]


@remote
def link_targets(machine: Machine) -> list[EmptyCopy]:
    """Return the directories to which the site's data were relocated, each after its parent."""
    targets, copies = places.relocation_targets(machine, PackageDatabase(machine)), []
    for path in sorted({*targets, *selection.ancestors(targets)} - places.PARENTS - {""}):
        with editor.locate(machine.root, path) as (directory, name):
            copies.append(describe(path, directory, name))
    return copies


@remote
def closed_parents(machine: Machine, paths: Sequence[str], shared: bool = False) -> list[EmptyCopy]:
    """Return the parents of these paths that not all users can enter, each after its own parents.

    shared: include the closed ones of places.PARENTS, which also hold a machine's files.
    """
    closed = {path for path in set(selection.ancestors(paths)) - {""}
              if os.path.isdir(machine.root + path) and parents.is_closed(machine.root + path)}
    if not shared:
        closed -= places.PARENTS
    above, copies = set(selection.ancestors(closed)) - places.PARENTS - {""}, []
    for path in sorted(closed | above):
        with editor.locate(machine.root, path, links_of_root=True) as (directory, name):
            copies.append(describe(path, directory, name))
    return copies


@remote
def directories(machine: Machine, paths: Sequence[str], logs: Collection[str] = ()
                ) -> list[EmptyCopy]:
    """Return those of the paths that are directories or among the logs, each after its parent."""
    copies = []
    for path in sorted(paths):
        with suppress(OSError), editor.locate(machine.root, path) as (directory, name):
            copies.append(describe(path, directory, name))
    return [copy for copy in copies if stat.S_ISDIR(copy.mode)
            or (stat.S_ISREG(copy.mode) and copy.path in logs)]


@remote
def create(machine: Machine, copies: Sequence[Sequence[Any]]) -> list[str]:
    """Create what is missing, and set the owners of the directories. Return what has failed."""
    failures = []
    for copy in map(EmptyCopy._make, copies):
        try:
            empty_copies.create(machine.root, copy)
        except FileExistsError:
            pass
        except OSError as error:
            failures.append(f"{copy.path!r}: {error.strerror}")
    return failures
