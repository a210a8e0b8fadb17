# SPDX-License-Identifier: GPL-2.0-or-later
"""Access paths that may be on a dead disk or server.

stat and readlink hang, some of them unkillably, if any part of the path is on a dead server. A
local disk can die too. So every access runs in a child with a deadline (:func:`access_in_child`).

Symbolic links are resolved one component at a time, without accessing any file system that the
caller has not accepted. A component is read only after its mount has been found in the mount table
and accepted. A mount point is never read, because it is known to be a directory.
"""

from __future__ import annotations

import errno
import os
import pickle
import shlex
from typing import Callable, NamedTuple, Sequence

from mailha.common import errors
from mailha.node import mounts
from mailha.node.commands import ChildTimedOut
from mailha.node.machine import Machine
from mailha.node.mounts import Mount, MountTable

MAX_LINKS = 40
MAX_PATH = 4095
"""Kernel limits: symbolic links in a path (MAXSYMLINKS), and bytes in a path (PATH_MAX)."""


class DiskTimedOut(errors.Failed):
    """Accessing a path timed out, because its disk or server is dead or badly overloaded."""


class MountRejected(errors.Failed):
    """The path leads to a mount that must not be accessed.

    path: the part of the path that was resolved.
    rest: the remaining part.
    mount: the rejected mount.
    """

    def __init__(self, path: str, mount: Mount, rest: str = "") -> None:
        super().__init__(
            f"'{path}' is on {mount.source} ({mount.fstype}), mounted at '{mount.mount_point}': "
            "its symbolic links are not followed", remedy="use a path on a local file system")
        self.path = path
        self.mount = mount
        self.rest = rest

    def __reduce__(self) -> tuple[type[MountRejected], tuple[str, Mount, str]]:
        """Return the constructor arguments for pickle."""
        return type(self), (self.path, self.mount, self.rest)


class PathUnresolvable(errors.Failed):
    """The path cannot exist: it is too long, or has a link loop or too many symbolic links."""


class DataLocation(NamedTuple):
    """A path with its symbolic links resolved, and the mount that contains it."""

    path: str
    mount: Mount


def access_in_child(machine: Machine, path: str, work: Callable[[], bytes],
                    timeout: float) -> bytes:
    """Run work() in a child and return its result.

    path: the path that work() accesses, for the error message.

    Raises DiskTimedOut after timeout seconds, and commands.ChildFailed if work() raises.
    """
    try:
        return machine.children.bounded(work, timeout=timeout)
    except ChildTimedOut:
        raise DiskTimedOut(f"'{path}' did not respond within {timeout:g} s",
                           remedy="check its disk or server: 'ps -eo pid,stat,wchan,args' shows "
                                  "the processes that are stuck in state D") from None


def resolve(machine: Machine, path: str, *, timeout: float,
            accept: Callable[[Mount], bool] = mounts.is_local) -> str:
    """Resolve the symbolic links in a path. Components that do not exist are left unchanged.

    accept: returns True if a mount may be accessed.
    timeout: the time limit in seconds.

    Raises MountRejected for the first mount that is not accepted, PathUnresolvable for a loop,
    errors.Failed for an unreadable component or an invalid path, and DiskTimedOut if the disk does
    not respond.
    """
    mounts.normalize_path(path)
    result = resolve_each(machine, [path], timeout=timeout, accept=accept,
                          table=mounts.mounts(machine))[path]
    if isinstance(result, errors.MailhaError):
        raise result
    return result


def resolve_each(machine: Machine, paths: Sequence[str], *, timeout: float,
                 accept: Callable[[Mount], bool], table: MountTable
                 ) -> dict[str, str | errors.MailhaError]:
    """Resolve several paths in one child. Return the result or the error for each path."""

    def readlink(path: str) -> str:
        return os.readlink(machine.root + path)

    def work() -> bytes:
        results: dict[str, str | errors.MailhaError] = {}
        directories: dict[str, str] = {}
        for path in paths:
            # Cache the parent directories: thousands of Cyrus partitions share only a few.
            directory, _, name = path.rpartition("/")
            try:
                if directory not in directories:
                    directories[directory] = follow(table, directory or "/", accept, readlink)
                results[path] = follow(table, name, accept, readlink, directories[directory])
            except MountRejected as rejection:
                rejection.rest += f"/{name}" if directory not in directories else ""
                results[path] = rejection
            except errors.MailhaError as error:
                results[path] = error
        return pickle.dumps(results)

    try:
        results: dict[str, str | errors.MailhaError] = pickle.loads(
            access_in_child(machine, paths[0], work, timeout))
        return results
    except errors.MailhaError as error:
        return dict.fromkeys(paths, error)


def locate(machine: Machine, path: str, timeout: float) -> DataLocation:
    """Return where the data of one path are; see locate_each()."""
    return locate_each(machine, [path], timeout)[path]


def locate_each(machine: Machine, paths: Sequence[str], timeout: float) -> dict[str, DataLocation]:
    """Return where the data of each path are.

    A network file system is not accessed, so a link on it is not followed. A path that cannot be
    resolved is taken as it is written. Raises DiskTimedOut, or errors.Failed for a relative path.
    """
    if not paths:
        return {}
    table, locations = mounts.mounts(machine), {}
    results = resolve_each(machine, paths, timeout=timeout, accept=mounts.is_local, table=table)
    for path, result in results.items():
        if isinstance(result, DiskTimedOut):
            raise result
        if isinstance(result, MountRejected):
            result = f"{result.path}/{result.rest}"
        real = os.path.normpath(result if isinstance(result, str) else path)
        locations[path] = DataLocation(real, table.find(real))
    return locations


def follow(table: MountTable, path: str, accept: Callable[[Mount], bool],
           readlink: Callable[[str], str], start: str = "") -> str:
    """Resolve a path in this process. ``..`` in a link is handled as the kernel handles it.

    start: the resolved directory that a relative path starts from; "" for an absolute path.

    Raises MountRejected, PathUnresolvable or errors.Failed, as :func:`resolve` does.
    """
    if len(os.fsencode(path)) > MAX_PATH:
        raise _too_long(path)
    pending = (path if start else mounts.normalize_path(path)).split("/")
    resolved = start.rstrip("/")
    links = 0
    while pending:
        part = pending.pop(0)
        if part in ("", "."):
            continue
        if part == "..":
            resolved = resolved.rpartition("/")[0]
            continue
        current = f"{resolved}/{part}"
        mount = table.find(current)
        if not accept(mount):
            raise MountRejected(current, mount, "/".join(pending))
        target = "" if mount.mount_point == current else _link_target(current, readlink)
        if not target:
            resolved = current
            continue
        links += 1
        if links > MAX_LINKS:
            raise PathUnresolvable(f"'{path}' has more than {MAX_LINKS} levels of symbolic links",
                                   remedy=f"check the links with 'namei -l {shlex.quote(path)}'")
        pending = target.split("/") + pending
        if target.startswith("/"):
            resolved = ""
    return resolved or "/"


def _link_target(path: str, readlink: Callable[[str], str]) -> str:
    """Return the target of a link; "" if the path is not a link or does not exist."""
    try:
        return readlink(path)
    except OSError as error:
        if error.errno in (errno.EINVAL, errno.ENOENT, errno.ENOTDIR):
            return ""
        if error.errno == errno.ENAMETOOLONG:
            raise _too_long(path) from None
        remedy = "run as root" if error.errno == errno.EACCES else \
            f"check it with 'namei -l {shlex.quote(path)}'"
        raise errors.Failed(f"cannot read '{path}': {error.strerror}", remedy=remedy) from None


def _too_long(path: str) -> PathUnresolvable:
    """Return the error for a path that exceeds the kernel's length limit."""
    return PathUnresolvable(f"the path '{path}' is too long",
                            remedy="correct it in the configuration")
