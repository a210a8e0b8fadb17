# SPDX-License-Identifier: GPL-2.0-or-later
"""What two nodes have agreed on: the fingerprint of each path that was ever replicated.

It answers three questions. May this be deleted: only what was once replicated. Was this changed
here behind the sender's back: it is neither what was agreed on nor what was about to be. And, on
a node that comes back, what had it not sent.

The file is written before anything is changed, with the old and the new state, and once more
afterwards. So a kill or a power cut at any moment leaves either of them known. Its lines
are those to which release 0.1.0 added one for each change, and such a file is read as well.
"""

from __future__ import annotations

import json
import zlib
from typing import Any, Iterable, Mapping

from mailha.common import errors
from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.sync.settings import Places

FORMAT = 1
LARGEST = 1 << 30
RECENT = 10.0
"""Seconds for which deletions are remembered, to count those together that arrive one by one."""

_NOTHING = "-"
"""Stands for a fingerprint that nothing has."""


class Manifest:
    """The paths that were replicated, with every fingerprint that each of them may rightly have.

    hooks: commands that are due after what was applied and have not been run.
    """

    def __init__(self, machine: Machine, places: Places) -> None:
        """Read it; an empty one if there is none. Raises errors.Failed."""
        self._machine = machine
        self._path = places.manifest
        self._known: dict[str, tuple[str, ...]] = {}
        self._deleted: list[float] = []
        self.hooks: set[str] = set()
        try:
            content = machine.files.read(self._path, LARGEST)
        except FileNotFoundError:
            return
        except OSError as error:
            raise failure("read", self._path, error) from None
        for line in content.split(b"\n"):
            # A line that is torn is left out, which only makes the answers more careful.
            if line[:9] == b"%08x " % zlib.crc32(line[9:]):
                self._take(json.loads(line[9:]))

    def __len__(self) -> int:
        return len(self._known)

    def __contains__(self, path: str) -> bool:
        """Tell whether the path was replicated and, as far as is known, not deleted since."""
        return path in self._known

    def fingerprints(self, path: str) -> tuple[str, ...]:
        """Return the fingerprints that a path may rightly have; none if it was not replicated."""
        return self._known.get(path, ())

    def paths(self) -> list[str]:
        """Return all paths that were replicated."""
        return list(self._known)

    def recently_deleted(self) -> int:
        """Return how many paths were deleted within the last RECENT seconds."""
        now = self._machine.clock.wall()
        self._deleted = [moment for moment in self._deleted
                         if now - RECENT < moment < now + RECENT]      # the clock may be set back
        return len(self._deleted)

    def expect(self, coming: Mapping[str, str], present: Mapping[str, str], hooks: Iterable[str]
               ) -> None:
        """Note what is about to come, and the commands that are due then.

        present: what was never replicated and is about to be replaced: if this is cut short, it
        must not look like a change to what comes. Raises errors.Failed.
        """
        self._take({"before": present, "pending": coming, "hooks": list(hooks)})
        self._write()

    def agree(self, agreed: Mapping[str, str | None], *, deleted: int = 0, confirmed: bool = False,
              done: Iterable[str] = ()) -> None:
        """Note what is now equal on both nodes, None for what is gone from both.

        deleted: how many deletions to remember. confirmed: whether somebody has said that all of
        them are meant. done: commands that were run. The file is only written if something is new.
        Raises errors.Failed.
        """
        new = {path: fingerprint for path, fingerprint in agreed.items()
               if self._known.get(path, ()) != (() if fingerprint is None else (fingerprint,))}
        if new or self.hooks.intersection(done) or (confirmed and self._deleted):
            self._take({"agreed": new, "done": list(done)})
            self._deleted = [] if confirmed else [
                *self._deleted, *[self._machine.clock.wall()] * deleted]
            self._write()

    def _write(self) -> None:
        agreed = {path: known[0] for path, known in self._known.items() if len(known) == 1}
        records: list[dict[str, Any]] = [
            {"format": FORMAT}, {"agreed": agreed}, *(
                {"pending": {path: fingerprint}} for path, known in self._known.items()
                if len(known) > 1 for fingerprint in known),
            {"hooks": sorted(self.hooks), "deleted": self._deleted}]
        bodies = (json.dumps(record, separators=(",", ":")).encode("ascii") for record in records)
        self._machine.files.write_atomic(self._path, b"".join(
            b"%08x %s\n" % (zlib.crc32(body), body) for body in bodies), 0o600)

    def _take(self, record: Mapping[str, Any]) -> None:
        """Take in what a line says."""
        form = record.get("format", FORMAT)
        if form != FORMAT:
            raise errors.Failed(f"{self._path} has the format {form}, and this release knows "
                                f"{FORMAT}", remedy="upgrade mailha on this node")
        for path, fingerprint in (*record.get("before", {}).items(),
                                  *record.get("pending", {}).items()):
            # What is about to be deleted may still be there, so it keeps what it had.
            if fingerprint is not None:
                known = tuple(one for one in self._known.get(path, ()) if one != fingerprint)
                self._known[path] = (*known[-3:], fingerprint)
        for path in record.get("deleting", ()):
            if path in self._known:
                self._known[path] = (_NOTHING,)
        self.hooks |= set(record.get("hooks", ()))
        self._deleted += record.get("deleted", ())
        for path, fingerprint in record.get("agreed", {}).items():
            if fingerprint is not None:
                self._known[path] = (fingerprint,)
            else:
                self._known.pop(path, None)
        self.hooks -= set(record.get("done", ()))
