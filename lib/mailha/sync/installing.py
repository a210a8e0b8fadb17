# SPDX-License-Identifier: GPL-2.0-or-later
"""Install the files that rsync has delivered, and remove the deleted files.

rsync writes into a staging directory. A file is installed only if it is exactly the file that the
sender announced, which rules out files that changed during the transfer. It is copied into its
destination directory, synced to disk and then renamed. A reader sees either the old file or the new
one, and killing the receiver never leaves a partial file. A copy of each replaced file is kept.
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
from mailha.sync.comparing import TreeComparison
from mailha.sync.hooks import Hooks
from mailha.sync.kept import DELETED, NEEDS_REVIEW, REPLACED, UNDELETED, KeptCopies
from mailha.sync.link import SyncRequest
from mailha.sync.manifest import Manifest
from mailha.sync.safe_paths import SELINUX_LABEL, clone, parent, sync_to_disk, temporary_name
from mailha.sync.scanning import DIRECTORY, Scanner, SyncEntry

UNSTABLE = "unstable"
"""The problem code for a file that changed while it was being sent."""


class Installation:
    """Applies one request.

    staging: the directory that contains the received files, or "" if there are none.
    wanted: the paths that the sender must still send.
    problems: (code, reason) by path.
    """

    def __init__(self, machine: Machine, request: SyncRequest, comparison: TreeComparison,
                 manifest: Manifest, kept: KeptCopies, staging: str) -> None:
        self._machine = machine
        self._root = machine.root
        self._request = request
        self._comparison = comparison
        self._manifest = manifest
        self._kept = kept
        self._staging = staging
        self._done: dict[str, str | None] = {}
        # True if the received files have the sender's SELinux labels.
        self._has_selinux_labels = any(SELINUX_LABEL in entry.attributes
                                       for entry in request.entries.values())
        self.wanted: list[str] = []
        self.problems = dict(comparison.problems)

    def run(self, hooks: Hooks) -> None:
        """Apply the request. The caller must hold generation.locked(). Raises errors.Failed."""
        for path in self._comparison.leftovers:
            with self._catch_errors(path), parent(self._root, path) as (directory, name):
                os.unlink(name, dir_fd=directory)
        incoming = self._verified_entries()
        gone = self._comparison.gone
        if incoming or gone:
            self._manifest.expect(
                {path: entry.fingerprint for path, entry in incoming.items()},
                {path: self._comparison.present[path].fingerprint for path in incoming
                 if path in self._comparison.present and path not in self._manifest},
                hooks.due([*incoming, *gone]))
            for path in sorted(path for path in incoming if incoming[path].kind == DIRECTORY):
                with self._catch_errors(path):
                    self._make_directory(path)
            prepared = self._prepare([path for path in sorted(incoming)
                                      if incoming[path].kind != DIRECTORY])
            for path in gone:
                with self._catch_errors(path):
                    self._remove(path, DELETED)
                    self._done[path] = None
            for path, name in prepared.items():
                with self._catch_errors(path):
                    self._rename(name, path)
            sync_to_disk(self._root, self._done)
        revision = 0
        if not self.wanted and not self._request.is_catch_up:   # otherwise files may still be old
            revision = max(self._manifest.revision, self._request.revision, 1) + bool(self._done)
        self._manifest.agree({**self._comparison.equal, **self._done},
                             confirmed=self._request.force, revision=revision,
                             deleted=sum(path in self._done for path in self._comparison.lost))

    def _verified_entries(self) -> dict[str, SyncEntry]:
        """Return the entries that arrived as announced. Add the rest to `wanted` or `problems`."""
        if not self._staging:
            self.wanted = sorted(self._comparison.changed)
            return {}
        staged = Scanner(self._machine, self._request.selection, below=self._staging).scan(
            self._comparison.changed, deep=False).entries
        incoming = {}
        for path, entry in self._comparison.changed.items():
            received = staged.get(path)
            if received is not None and received.fingerprint == entry.fingerprint:
                incoming[path] = entry
            else:
                self.problems[path] = self._describe_mismatch(entry, received)
        return incoming

    def _describe_mismatch(self, entry: SyncEntry, received: SyncEntry | None) -> tuple[str, str]:
        if received is None:
            return UNSTABLE, "it did not arrive"
        if (received.kind, received.digest, received.target, received.mode) != (
                entry.kind, entry.digest, entry.target, entry.mode):
            return UNSTABLE, "it changed while it was being sent"
        for kind, expected, actual in (("user", entry.owner, received.owner),
                                       ("group", entry.group, received.group)):
            if expected != actual:
                return "owner", (f"{kind} '{expected}' does not exist on the receiver; install the "
                                 "same packages on both nodes")
        return "attributes", ("the receiver cannot store its extended attributes; use the same "
                              "file system type on both nodes")

    def _prepare(self, paths: list[str]) -> dict[str, str]:
        """Copy the new files to temporary names in their destination directories, and sync."""
        prepared = {}
        for path in paths:
            with self._catch_errors(path):
                self._make_parents(os.path.dirname(path))
                with parent(self._root, path) as (directory, _):
                    name = temporary_name()
                    clone(self._staging + path, directory, name, labelled=self._has_selinux_labels)
                    prepared[path] = name
        sync_to_disk(self._root, [f"{os.path.dirname(path)}/{name}"
                                  for path, name in prepared.items()])
        return prepared

    def _make_parents(self, path: str) -> None:
        """Create missing directories below /etc, such as the directory of a certificate."""
        if path.startswith("/etc/") and not os.path.lexists(self._root + path):
            self._make_parents(os.path.dirname(path))
            with parent(self._root, path) as (directory, name):
                clone(self._staging + path, directory, name, labelled=self._has_selinux_labels)

    def _make_directory(self, path: str) -> None:
        present = self._comparison.present.get(path)
        if present is not None and present.kind != DIRECTORY:
            self._remove(path, REPLACED)
        elif self._comparison.local_state[path] == UNDELETED:
            self._kept.keep(path, UNDELETED)
        self._make_parents(os.path.dirname(path))
        with parent(self._root, path) as (directory, name):
            clone(self._staging + path, directory, name, labelled=self._has_selinux_labels)
        self._done[path] = self._request.entries[path].fingerprint

    def _rename(self, temporary: str, path: str) -> None:
        """Keep a copy of the old file, and rename the temporary file to its final name."""
        copy = ""
        with parent(self._root, path) as (directory, final):
            try:
                present = self._comparison.present.get(path)
                if present is not None and present.kind == DIRECTORY:
                    os.rmdir(final, dir_fd=directory)
                elif present is not None or self._comparison.local_state[path] == UNDELETED:
                    copy = self._keep(path, REPLACED)
                os.rename(temporary, final, src_dir_fd=directory, dst_dir_fd=directory)
            except BaseException:
                os.unlink(temporary, dir_fd=directory)
                if copy:
                    # The file was not replaced, so drop its copy. Otherwise each failed attempt
                    # would add one, and the limit per path would remove the older versions.
                    self._kept.remove([copy])
                raise
        self._done[path] = self._request.entries[path].fingerprint

    def _remove(self, path: str, why: str) -> None:
        """Remove a file, or an empty directory."""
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
        """Keep a copy of a file. A local change is marked for the administrator's review."""
        state = self._comparison.local_state[path]
        return self._kept.keep(path, state if state in NEEDS_REVIEW else why)

    @contextmanager
    def _catch_errors(self, path: str) -> Iterator[None]:
        """Record an error as a problem with one path, so that the others still get installed."""
        try:
            yield
        except errors.Failed as error:
            self.problems[path] = "failed", str(error)
        except OSError as error:
            if error.errno in (errno.ENOTEMPTY, errno.EEXIST):
                names = sorted(os.listdir(self._root + path))
                self.problems[path] = "not-empty", (
                    "the directory contains files that were never replicated: "
                    f"{', '.join(names[:3])}{', ...' if len(names) > 3 else ''}; "
                    "remove them on the receiver")
            elif error.errno == errno.ENOENT:
                self.problems[path] = "no-parent", (
                    f"the directory {os.path.dirname(path)} does not exist; install the same "
                    "packages on both nodes")
            else:
                self.problems[path] = "failed", str(failure("write", path, error))
