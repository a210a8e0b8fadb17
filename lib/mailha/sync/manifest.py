# SPDX-License-Identifier: GPL-2.0-or-later
"""The manifest: the fingerprint of each replicated path, as agreed by both nodes.

A fingerprint is a hash of a file's content, owner, mode and attributes. It is "agreed" once both
nodes have that version, and "pending" while that version is being installed.

The receiver uses the manifest in three ways. It deletes a path only if the path was replicated. It
detects local changes, which match neither the agreed nor the pending fingerprint. And on a formerly
active node, it finds the changes that were not sent.

The manifest is written before each change, with both the old and the new fingerprint, and again
after the change. One of them therefore matches the file even after a kill or a power cut, and an
interrupted installation is not mistaken for a local change.

A stored file may also have one appended line in the same format for each change.
"""

from __future__ import annotations

import json
import zlib
from typing import Any, Iterable, Mapping

from mailha.common import errors
from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.sync.settings import SyncPlaces

FORMAT = 1
LARGEST = 1 << 30
DELETION_WINDOW = 10.0
"""How long deletions are remembered, in seconds.

The limit on deletions applies to this period, so it also stops a mass deletion that arrives in
several small requests.
"""

_NOTHING = "-"
"""A fingerprint that matches no file."""


class Manifest:
    """The replicated paths, each with its valid fingerprints.

    hooks: the commands that are pending after the installed changes.
    unshared: the paths that only this node had at the last comparison, such as files of its
        operating system. Any other path that is not replicated is new. None if they are unknown.
    revision: counts the transfers that have changed a file; 0 if unknown. The receiver raises it,
        and the sender copies it. See mailha.sync.snapshots.
    """

    def __init__(self, machine: Machine, places: SyncPlaces) -> None:
        """Read the manifest. A missing file is an empty manifest. Raises errors.Failed."""
        self._machine = machine
        self._path = places.manifest
        self._fingerprints: dict[str, tuple[str, ...]] = {}
        self._deleted: list[float] = []
        self.hooks: set[str] = set()
        self.unshared: set[str] | None = None
        self.revision = 0
        try:
            content = machine.files.read(self._path, LARGEST)
        except FileNotFoundError:
            return
        except OSError as error:
            raise failure("read", self._path, error) from None
        for line in content.split(b"\n"):
            # Skip a line whose checksum is wrong. That is safe: the receiver is more careful with
            # a file whose fingerprint it does not know than with an agreed one.
            if line[:9] == b"%08x " % zlib.crc32(line[9:]):
                self._apply_record(json.loads(line[9:]))

    def __len__(self) -> int:
        return len(self._fingerprints)

    def __contains__(self, path: object) -> bool:
        """Return True if the path was replicated and is not known to be deleted."""
        return path in self._fingerprints

    def fingerprints(self, path: str) -> tuple[str, ...]:
        """Return the valid fingerprints of a path, or () if it was not replicated."""
        return self._fingerprints.get(path, ())

    def paths(self) -> list[str]:
        """Return all paths that were replicated."""
        return list(self._fingerprints)

    def recently_deleted(self) -> int:
        """Return how many paths were deleted within the last DELETION_WINDOW seconds."""
        now = self._machine.clock.wall()
        # Also drop timestamps far in the future, which remain if the clock has been set back.
        self._deleted = [timestamp for timestamp in self._deleted
                         if now - DELETION_WINDOW < timestamp < now + DELETION_WINDOW]
        return len(self._deleted)

    def expect(self, incoming: Mapping[str, str], present: Mapping[str, str], hooks: Iterable[str]
               ) -> None:
        """Record the files that are about to be installed, and the hooks that they need.

        incoming: the fingerprints of the new files, by path.
        present: the fingerprints of existing files that were never replicated and are about to be
            replaced. They are recorded too, so that after an interruption they do not look like
            local changes.
        Raises errors.Failed.
        """
        self._apply_record({"before": present, "pending": incoming, "hooks": list(hooks)})
        self._write()

    def agree(self, agreed: Mapping[str, str | None], *, deleted: int = 0, confirmed: bool = False,
              done: Iterable[str] = (), revision: int = 0) -> None:
        """Record the paths that are now identical on both nodes; None means deleted on both.

        The file is written only if its content changes.

        deleted: the number of deletions to remember.
        confirmed: True if the administrator has confirmed all deletions.
        done: the hooks that have run.
        revision: the new revision, if it is higher.
        Raises errors.Failed.
        """
        new = {path: fingerprint for path, fingerprint in agreed.items()
               if self._fingerprints.get(path, ()) != (() if fingerprint is None
                                                       else (fingerprint,))}
        if new or self.hooks.intersection(done) or (confirmed and self._deleted) \
                or revision > self.revision:
            self._apply_record({"agreed": new, "done": list(done), "revision": revision})
            self._deleted = [] if confirmed else [
                *self._deleted, *[self._machine.clock.wall()] * deleted]
            self._write()

    def set_unshared(self, paths: set[str], *, is_complete: bool) -> None:
        """Record all paths that only this node has, or some more. Raises errors.Failed."""
        if not is_complete:
            if self.unshared is None:
                return
            paths = paths | self.unshared
        if paths != self.unshared:
            self.unshared = paths
            self._write()

    def _write(self) -> None:
        agreed = {path: fingerprints[0]
                  for path, fingerprints in self._fingerprints.items() if len(fingerprints) == 1}
        records: list[dict[str, Any]] = [
            {"format": FORMAT}, {"agreed": agreed}, *(
                {"pending": {path: fingerprint}}
                for path, fingerprints in self._fingerprints.items()
                if len(fingerprints) > 1 for fingerprint in fingerprints),
            {"hooks": sorted(self.hooks), "deleted": self._deleted, "revision": self.revision}]
        if self.unshared is not None:
            records.append({"unshared": sorted(self.unshared)})
        bodies = (json.dumps(record, separators=(",", ":")).encode("ascii") for record in records)
        self._machine.files.write_atomic(self._path, b"".join(
            b"%08x %s\n" % (zlib.crc32(body), body) for body in bodies), 0o600)

    def _apply_record(self, record: Mapping[str, Any]) -> None:
        """Apply one line of the file."""
        version = record.get("format", FORMAT)
        if version != FORMAT:
            raise errors.Failed(f"{self._path} has format {version}, but this release reads format "
                                f"{FORMAT}", remedy="upgrade mailha on this node")
        for path, fingerprint in (*record.get("before", {}).items(),
                                  *record.get("pending", {}).items()):
            # None announces a deletion. The file may still exist, so it keeps its fingerprints.
            if fingerprint is not None:
                fingerprints = tuple(earlier for earlier in self._fingerprints.get(path, ())
                                     if earlier != fingerprint)
                self._fingerprints[path] = (*fingerprints[-3:], fingerprint)
        for path in record.get("deleting", ()):
            if path in self._fingerprints:
                self._fingerprints[path] = (_NOTHING,)
        if "unshared" in record:
            self.unshared = set(record["unshared"])
        self.revision = max(self.revision, record.get("revision", 0))
        self.hooks |= set(record.get("hooks", ()))
        self._deleted += record.get("deleted", ())
        for path, fingerprint in record.get("agreed", {}).items():
            if fingerprint is not None:
                self._fingerprints[path] = (fingerprint,)
            else:
                self._fingerprints.pop(path, None)
        self.hooks -= set(record.get("done", ()))
