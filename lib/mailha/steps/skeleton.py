# SPDX-License-Identifier: GPL-2.0-or-later
"""Give the standby empty copies of the directories and logs that do not move with the mail.

A service may need a directory that was created by hand, and fail2ban does not start without its
logs. Users can write to some of these directories, so no name or link in them is trusted.
"""

from __future__ import annotations

import grp
import os
import pwd
import re
import stat
from contextlib import suppress
from typing import Any, NamedTuple, Sequence

from mailha.node import editor, parents
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.products.postfix.agent import DEFAULT_QUEUE
from mailha.site import places
from mailha.site.packages import PackageDatabase
from mailha.sync import safe_paths, selection

LOGS = "/var/log"
DIRECTORIES = (LOGS, "/var/cache", DEFAULT_QUEUE)

MAX_DEPTH = 3
"""The services create the deeper directories, such as hashed queues and caches."""

_ROTATED = re.compile(r"[\d._-]\d$|\.(gz|xz|bz2|zst)$")


class EmptyCopy(NamedTuple):
    """A directory or a file, without its contents.

    user, group: names, because system accounts keep their own ids. The ids apply without a name.
    attributes: the ACLs and other extended attributes, in hexadecimal.
    """

    path: str
    mode: int
    uid: int
    gid: int
    user: str
    group: str
    attributes: dict[str, str]


@remote("skeleton.collect")
def collect(machine: Machine) -> list[EmptyCopy]:
    """Return the directories and the current logs, each after its parent."""
    copies = []
    for top in DIRECTORIES:
        if not os.path.isdir(machine.root + top):
            continue
        for walked, subdirectories, names, descriptor in os.fwalk(f"{machine.root}{top}/"):
            directory = walked.removeprefix(machine.root).rstrip("/")
            if directory.count("/") >= top.count("/") + MAX_DEPTH or directory == f"{LOGS}/journal":
                subdirectories.clear()
            logs = [name for name in names if top == LOGS and not _ROTATED.search(name)]
            for name in (".", *logs):
                with suppress(FileNotFoundError):
                    copies.append(_describe(os.path.normpath(f"{directory}/{name}"),
                                            descriptor, name))
    return [copy for copy in copies if stat.S_ISDIR(copy.mode) or stat.S_ISREG(copy.mode)]


@remote("skeleton.link_targets")
def link_targets(machine: Machine) -> list[EmptyCopy]:
    """Return the directories to which the site's data were relocated, each after its parent."""
    targets, copies = places.relocation_targets(machine, PackageDatabase(machine)), []
    for path in sorted({*targets, *selection.ancestors(targets)} - places.PARENTS - {""}):
        with editor.locate(machine.root, path) as (directory, name):
            copies.append(_describe(path, directory, name))
    return copies


@remote("skeleton.closed_parents")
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
            copies.append(_describe(path, directory, name))
    return copies


@remote("skeleton.directories")
def directories(machine: Machine, paths: Sequence[str]) -> list[EmptyCopy]:
    """Return those of the paths that are directories, each after its parent."""
    copies = []
    for path in sorted(paths):
        with suppress(OSError), editor.locate(machine.root, path) as (directory, name):
            copies.append(_describe(path, directory, name))
    return [copy for copy in copies if stat.S_ISDIR(copy.mode)]


def _describe(path: str, directory: int, name: str) -> EmptyCopy:
    file = f"/proc/self/fd/{directory}/{name}"
    status, user, group, attributes = os.lstat(file), "", "", {}
    with suppress(KeyError):
        user = pwd.getpwuid(status.st_uid).pw_name
    with suppress(KeyError):
        group = grp.getgrgid(status.st_gid).gr_name
    with suppress(OSError):
        for attribute in os.listxattr(file, follow_symlinks=False):
            if safe_paths.is_replicated_attribute(attribute):
                attributes[attribute] = os.getxattr(file, attribute, follow_symlinks=False).hex()
    return EmptyCopy(path, status.st_mode, status.st_uid, status.st_gid, user, group, attributes)


@remote("skeleton.create")
def create(machine: Machine, copies: Sequence[Sequence[Any]]) -> list[str]:
    """Create what is missing, and set the owners of the directories. Return what has failed."""
    failures = []
    for copy in map(EmptyCopy._make, copies):
        try:
            _create(machine, copy)
        except FileExistsError:
            pass
        except OSError as error:
            failures.append(f"{copy.path!r}: {error.strerror}")
    return failures


def _create(machine: Machine, copy: EmptyCopy) -> None:
    uid, gid, mode = copy.uid, copy.gid, stat.S_IMODE(copy.mode)
    with suppress(KeyError):
        uid = pwd.getpwnam(copy.user).pw_uid
    with suppress(KeyError):
        gid = grp.getgrnam(copy.group).gr_gid
    with editor.locate(machine.root, copy.path) as (directory, name):
        if stat.S_ISDIR(copy.mode):
            with suppress(FileExistsError):
                os.mkdir(name, 0o700, dir_fd=directory)
            descriptor = os.open(name, safe_paths.OPEN_DIRECTORY, dir_fd=directory)
        else:
            descriptor = os.open(name, os.O_CREAT | os.O_EXCL, 0o600, dir_fd=directory)
            mode &= 0o777
    try:
        os.fchown(descriptor, uid, gid)
        os.fchmod(descriptor, mode)
        for attribute, value in copy.attributes.items():
            with suppress(OSError):         # this file system or policy may not have it
                os.setxattr(descriptor, attribute, bytes.fromhex(value))
    finally:
        os.close(descriptor)
