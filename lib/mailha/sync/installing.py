# SPDX-License-Identifier: GPL-2.0-or-later
"""Put the files that rsync has brought into their places, and remove those that are gone.

rsync writes into a directory of mailha's own. Only a file that is exactly what the sender has
announced is installed from there, so none that changed while it was read. It is copied into the
directory of its destination, written to the disk, and renamed then. A reader sees the old file or
the new one, and a kill at any moment leaves nothing half done. What is replaced is kept.
"""

from __future__ import annotations

import errno
import os
import stat
from contextlib import contextmanager
from typing import Iterator

from mailha.common import errors
from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.sync.comparing import Comparison
from mailha.sync.hooks import Hooks
from mailha.sync.kept import DELETED, OPEN, REPLACED, UNDELETED, Kept
from mailha.sync.link import Order
from mailha.sync.manifest import Manifest
from mailha.sync.safe_paths import LABEL, clone, parent, temporary_name, write_out
from mailha.sync.scanning import DIRECTORY, Scanner, SyncEntry

UNSTABLE = "unstable"
"""The code of a file that changed while it was sent."""


class Installation:
    """What becomes of an order. staging: the directory in which the files arrived, "" for none.

    wanted: paths that have to be sent. problems: (code, reason) by path.
    """

    def __init__(self, machine: Machine, order: Order, found: Comparison, manifest: Manifest,
                 kept: Kept, staging: str) -> None:
        self._machine = machine
        self._root = machine.root
        self._order = order
        self._found = found
        self._manifest = manifest
        self._kept = kept
        self._staging = staging
        self._done: dict[str, str | None] = {}
        # Whether what came has the labels of SELinux that it has on the sender.
        self._labelled = any(LABEL in entry.attributes for entry in order.entries.values())
        self.wanted: list[str] = []
        self.problems = dict(found.problems)

    def run(self, hooks: Hooks) -> None:
        """Make this node what the order says. The lock has to be held. Raises errors.Failed."""
        for path in self._found.leftovers:
            with self._trouble(path), parent(self._root, path) as (directory, name):
                os.unlink(name, dir_fd=directory)
        coming = self._arrived()
        gone = self._found.gone
        if coming or gone:
            self._manifest.expect(
                {path: entry.fingerprint for path, entry in coming.items()},
                {path: self._found.present[path].fingerprint for path in coming
                 if path in self._found.present and path not in self._manifest},
                hooks.due([*coming, *gone]))
            for path in sorted(path for path in coming if coming[path].kind == DIRECTORY):
                with self._trouble(path):
                    self._make_directory(path)
            prepared = self._prepare([path for path in sorted(coming)
                                      if coming[path].kind != DIRECTORY])
            for path in gone:
                with self._trouble(path):
                    self._remove(path, DELETED)
                    self._done[path] = None
            for path, name in prepared.items():
                with self._trouble(path):
                    self._rename(name, path)
            write_out(self._root, self._done)
        self._manifest.agree({**self._found.equal, **self._done}, confirmed=self._order.force,
                             deleted=sum(path in self._done for path in self._found.lost))

    def _arrived(self) -> dict[str, SyncEntry]:
        """Return what has come as it was announced; the rest is wanted, or a problem."""
        if not self._staging:
            self.wanted = sorted(self._found.changed)
            return {}
        staged = Scanner(self._machine, self._order.selection, below=self._staging).scan(
            self._found.changed, deep=False).entries
        coming = {}
        for path, entry in self._found.changed.items():
            came = staged.get(path)
            if came is not None and came.fingerprint == entry.fingerprint:
                coming[path] = entry
            else:
                self.problems[path] = self._why_not(entry, came)
        return coming

    def _why_not(self, entry: SyncEntry, came: SyncEntry | None) -> tuple[str, str]:
        if came is None:
            return UNSTABLE, "it did not arrive"
        if (came.kind, came.digest, came.target, came.mode) != (
                entry.kind, entry.digest, entry.target, entry.mode):
            return UNSTABLE, "it changed while it was sent"
        for what, there, here in (("user", entry.owner, came.owner),
                                  ("group", entry.group, came.group)):
            if there != here:
                return "owner", (f"there is no {what} '{there}' here; install the same packages on "
                                 "both nodes")
        return "attributes", "its attributes cannot be kept here; use the same file system"

    def _prepare(self, paths: list[str]) -> dict[str, str]:
        """Write new files into the directories of their destinations, and to the disk."""
        prepared = {}
        for path in paths:
            with self._trouble(path):
                self._make_above(os.path.dirname(path))
                with parent(self._root, path) as (directory, _):
                    name = temporary_name()
                    clone(self._staging + path, directory, name, labelled=self._labelled)
                    prepared[path] = name
        write_out(self._root, [f"{os.path.dirname(path)}/{name}"
                               for path, name in prepared.items()])
        return prepared

    def _make_above(self, path: str) -> None:
        """Make a directory that is missing below /etc, such as one that holds a certificate."""
        if path.startswith("/etc/") and not os.path.lexists(self._root + path):
            self._make_above(os.path.dirname(path))
            with parent(self._root, path) as (directory, name):
                clone(self._staging + path, directory, name, labelled=self._labelled)

    def _make_directory(self, path: str) -> None:
        present = self._found.present.get(path)
        if present is not None and present.kind != DIRECTORY:
            self._remove(path, REPLACED)
        elif self._found.standing[path] == UNDELETED:
            self._kept.keep(path, UNDELETED)
        self._make_above(os.path.dirname(path))
        with parent(self._root, path) as (directory, name):
            clone(self._staging + path, directory, name, labelled=self._labelled)
        self._done[path] = self._order.entries[path].fingerprint

    def _rename(self, name: str, path: str) -> None:
        """Give a new file its name, after the old one was kept."""
        copy = ""
        with parent(self._root, path) as (directory, final):
            try:
                present = self._found.present.get(path)
                if present is not None and present.kind == DIRECTORY:
                    os.rmdir(final, dir_fd=directory)
                elif present is not None or self._found.standing[path] == UNDELETED:
                    copy = self._keep(path, REPLACED)
                os.rename(name, final, src_dir_fd=directory, dst_dir_fd=directory)
            except BaseException:
                os.unlink(name, dir_fd=directory)
                if copy:
                    # Tried again and again, it would push out the copies of what had been before.
                    self._kept.remove([copy])
                raise
        self._done[path] = self._order.entries[path].fingerprint

    def _remove(self, path: str, why: str) -> None:
        """Take away what is at a path; a directory has to be empty by now."""
        with parent(self._root, path) as (directory, name):
            if stat.S_ISDIR(os.lstat(name, dir_fd=directory).st_mode):
                os.rmdir(name, dir_fd=directory)
                return
            copy = self._keep(path, why)
            try:
                os.unlink(name, dir_fd=directory)
            except OSError:
                self._kept.remove([copy])
                raise

    def _keep(self, path: str, why: str) -> str:
        """Keep a copy of what is at a path; as something special if nobody has agreed on it."""
        standing = self._found.standing[path]
        return self._kept.keep(path, standing if standing in OPEN else why)

    @contextmanager
    def _trouble(self, path: str) -> Iterator[None]:
        """Make whatever goes wrong with one path a problem of this path alone."""
        try:
            yield
        except errors.Failed as error:
            self.problems[path] = "failed", str(error)
        except OSError as error:
            if error.errno in (errno.ENOTEMPTY, errno.EEXIST):
                names = sorted(os.listdir(self._root + path))
                self.problems[path] = "not-empty", (
                    f"the directory holds what was never replicated: {', '.join(names[:3])}"
                    f"{', ...' if len(names) > 3 else ''}; remove it there")
            elif error.errno == errno.ENOENT:
                self.problems[path] = "no-parent", (
                    f"there is no directory {os.path.dirname(path)}; install the same packages on "
                    "both nodes")
            else:
                self.problems[path] = "failed", str(failure("write", path, error))
