# SPDX-License-Identifier: GPL-2.0-or-later
"""Look at paths that may be on a dead disk or server.

stat and readlink hang, some of them unkillably, on a path that has a dead server somewhere in it.
So whatever touches a path happens in a child with a deadline (:func:`touch`), because a local disk
can die too. And symbolic links are followed without ever touching a file system that has not been
accepted: the path is walked part by part, a part is looked at only after the mount on which it lies
has been found in the kernel's table and accepted, and a part on which something is mounted is never
looked at, since it is a directory.
"""

from __future__ import annotations

import errno
import os
import pickle
import shlex
from typing import Callable, Sequence

from mailha.common import errors
from mailha.node import mounts
from mailha.node.commands import ChildTimedOut
from mailha.node.machine import Machine
from mailha.node.mounts import Mount, Table

MOST_LINKS = 40
LONGEST = 4095
"""The kernel's own limits: links in a path (MAXSYMLINKS), and bytes of one (PATH_MAX)."""


class DiskSilent(errors.Failed):
    """A path did not answer in time: its disk or its server is dead or badly overloaded."""


class NotAccepted(errors.Failed):
    """The path leads onto a mount that must not be touched.

    path: how far it was followed; rest: what is left of it from there on; mount: what is there.
    """

    def __init__(self, path: str, mount: Mount, rest: str = "") -> None:
        super().__init__(
            f"'{path}' is on {mount.source} ({mount.fstype}), mounted at '{mount.mount_point}': "
            "its symbolic links are not followed", remedy="use a path on a local file system")
        self.path = path
        self.mount = mount
        self.rest = rest

    def __reduce__(self) -> tuple[type[NotAccepted], tuple[str, Mount, str]]:
        """Tell pickle how to make it again."""
        return type(self), (self.path, self.mount, self.rest)


class Endless(errors.Failed):
    """The symbolic links of the path lead in a circle or through too many others, or it is longer
    than a path can be: nothing can ever be there."""


def touch(machine: Machine, path: str, work: Callable[[], bytes], timeout: float) -> bytes:
    """Run work() in a child and return its bytes; path: what it touches, for the message.

    Raises DiskSilent after timeout seconds, and commands.ChildFailed if work() raises.
    """
    try:
        return machine.children.bounded(work, timeout=timeout)
    except ChildTimedOut:
        raise DiskSilent(f"'{path}' did not answer within {timeout:g} s",
                         remedy="look for a dead disk or server below it: "
                                "'ps -eo pid,stat,wchan,args' shows who waits in state D") from None


def resolve(machine: Machine, path: str, *, timeout: float,
            accept: Callable[[Mount], bool] = mounts.is_local) -> str:
    """Return the path without symbolic links; what does not exist is left as it is written.

    accept: returns whether a mount may be touched. timeout: seconds.

    Raises NotAccepted for the first mount on the way that may not be touched, Endless for a loop,
    errors.Failed for an unreadable part or a wrong path, and DiskSilent if the disk does not
    answer.
    """
    mounts.lexical(path)
    found = resolve_each(machine, [path], timeout=timeout, accept=accept,
                         table=mounts.mounts(machine))[path]
    if isinstance(found, errors.MailhaError):
        raise found
    return found


def resolve_each(machine: Machine, paths: Sequence[str], *, timeout: float,
                 accept: Callable[[Mount], bool], table: Table
                 ) -> dict[str, str | errors.MailhaError]:
    """Return what :func:`resolve` does for each of several paths, or the error that it raises.

    One child follows all of them.
    """

    def readlink(here: str) -> str:
        return os.readlink(machine.root + here)

    def work() -> bytes:
        found: dict[str, str | errors.MailhaError] = {}
        directories: dict[str, str] = {}
        for path in paths:
            # Thousands of partitions lie in a few directories.
            directory, _, name = path.rpartition("/")
            try:
                if directory not in directories:
                    directories[directory] = follow(table, directory or "/", accept, readlink)
                found[path] = follow(table, name, accept, readlink, directories[directory])
            except NotAccepted as refused:
                refused.rest += f"/{name}" if directory not in directories else ""
                found[path] = refused
            except errors.MailhaError as error:
                found[path] = error
        return pickle.dumps(found)

    try:
        found: dict[str, str | errors.MailhaError] = pickle.loads(
            touch(machine, paths[0], work, timeout))
        return found
    except errors.MailhaError as error:
        return dict.fromkeys(paths, error)


def follow(table: Table, path: str, accept: Callable[[Mount], bool],
           readlink: Callable[[str], str], start: str = "") -> str:
    """Return where a path leads; ``..`` in a link is followed as the kernel does it.

    start: a directory, itself without links, from which the path leads; "" for an absolute path.
    Raises NotAccepted, Endless and errors.Failed as :func:`resolve`.
    """
    if len(os.fsencode(path)) > LONGEST:
        raise _too_long(path)
    waiting = (path if start else mounts.lexical(path)).split("/")
    done = start.rstrip("/")
    links = 0
    while waiting:
        part = waiting.pop(0)
        if part in ("", "."):
            continue
        if part == "..":
            done = done.rpartition("/")[0]
            continue
        here = f"{done}/{part}"
        mount = table.find(here)
        if not accept(mount):
            raise NotAccepted(here, mount, "/".join(waiting))
        target = "" if mount.mount_point == here else _target(here, readlink)
        if not target:
            done = here
            continue
        links += 1
        if links > MOST_LINKS:
            raise Endless(f"'{path}' has more than {MOST_LINKS} symbolic links in it",
                          remedy=f"look at the links with 'namei -l {shlex.quote(path)}'")
        waiting = target.split("/") + waiting
        if target.startswith("/"):
            done = ""
    return done or "/"


def _target(path: str, readlink: Callable[[str], str]) -> str:
    """Return where a link points; empty if the path is no link or does not exist."""
    try:
        return readlink(path)
    except OSError as error:
        if error.errno in (errno.EINVAL, errno.ENOENT, errno.ENOTDIR):
            return ""
        if error.errno == errno.ENAMETOOLONG:
            raise _too_long(path) from None
        remedy = "ask as root" if error.errno == errno.EACCES else \
            f"look at it with 'namei -l {shlex.quote(path)}'"
        raise errors.Failed(f"cannot read '{path}': {error.strerror}", remedy=remedy) from None


def _too_long(path: str) -> Endless:
    """Return the error for a path that the kernel would not take."""
    return Endless(f"'{path}' is longer than a path can be", remedy="correct it where it is named")
