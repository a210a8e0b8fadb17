# SPDX-License-Identifier: GPL-2.0-or-later
"""The mark on the mail disk that says whether the sender has changes that its peers lack.

A node that starts the mail without its peer learns from it that it has missed nothing. The mark
can only prove that. If it is missing, damaged or of an earlier generation, as after a sender of
release 1.5, the node stays in doubt.

The sender must not write to the mail disk itself: a writable mount in its namespace would keep the
disk mounted after the cluster has unmounted it. So mailha-sync-mark@RESOURCE.service copies the
mark from /run, through the symbolic link SyncPlaces.disk.

The standby cannot read that disk, so the sender also shows the mark in a private node attribute.
"""

from __future__ import annotations

import os
import re
import sys
import threading
from typing import Callable, Collection

from mailha.cluster import mirrors, pacemaker
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.common import errors
from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.sync import generation
from mailha.sync.manifest import Manifest
from mailha.sync.places import SyncPlaces
from mailha.sync.scanning import EVERYTHING

NAME = f"{generation.NAME}.sent"

_SENT = re.compile(rb"format 1\ngeneration ([0-9]{1,18})\nsent revision ([0-9]{1,18})\nend\n *")

_SENT_STATE = re.compile(r"sent revision ([0-9]{1,18})")

SIZE = 128
"""The mark is overwritten in place, which works on a full disk. A disk writes a sector at once."""

WRITE_TIMEOUT = 2.0

SCAN_INTERVAL = 45.0
"""After this many seconds without a change or a comparison, all files are scanned."""

RETRY_DELAY = 5.0

QUERY_TIMEOUT = 2.0


def link_disk(machine: Machine, places: SyncPlaces, directory: str) -> None:
    """Tell the sender where the mark belongs. directory: generation_dir. Raises errors.Failed."""
    if machine.files.link(places.disk) == directory:
        return
    machine.files.remove(places.disk)
    if directory:
        places.make_run_directory(machine)
        try:
            os.symlink(directory, machine.root + places.disk)
        except OSError as error:
            raise failure("create", places.disk, error) from None


def proves_current(
    machine: Machine, cib: Cib, resource: Resource, newest: int, timeout: float
) -> bool:
    """Return True if this node has all changes of the last sender. Raises errors.Failed.

    newest: the generation of that sender.
    """
    directory = resource.value("generation_dir")
    # A node that was away has an old copy of a DRBD disk, with an old mark.
    is_mirrored = any(other.agent == mirrors.AGENT for other in all_resources(cib))
    if not directory or is_mirrored:
        return False
    path = f"{directory}/{NAME}-{resource.identifier}"
    match = _SENT.fullmatch(generation.read_from_disk(machine, path, timeout))
    if match is None or int(match[1]) != newest:
        return False
    return _has_revision(machine, resource.identifier, int(match[2]))


def attribute(resource: str) -> str:
    """Return the name of the attribute in which a resource's sender shows MarkKeeper.state."""
    return f"mailha-sync-{resource}-mark"


def sender_proves_current(machine: Machine, resource: str, sender: str) -> bool:
    """Return True if this node has all changes of a running sender. Raises errors.Failed."""
    states = pacemaker.attributes(machine, attribute(resource), QUERY_TIMEOUT)
    match = _SENT_STATE.fullmatch(states.get(sender, ""))
    return match is not None and _has_revision(machine, resource, int(match[1]))


def _has_revision(machine: Machine, resource: str, revision: int) -> bool:
    """A node that was restored from a snapshot has lost what it has acknowledged."""
    return revision <= Manifest(machine, SyncPlaces(resource)).revision


class MarkKeeper(threading.Thread):
    """The sender's thread that keeps the mark up to date, also while no peer answers.

    number: the sender's generation.
    find_unsent: returns those paths, at or below the given ones, that differ from a manifest.
    state: "unsent", or "sent revision NUMBER".
    """

    def __init__(
        self,
        machine: Machine,
        places: SyncPlaces,
        number: int,
        find_unsent: Callable[[Collection[str], Manifest], set[str]],
    ) -> None:
        super().__init__(name="mark", daemon=True)
        self.state = "unsent"
        self._machine = machine
        self._places = places
        self._number = number
        self._find_unsent = find_unsent
        self._wake = threading.Event()
        self._paths_lock = threading.Lock()
        self._suspects = {EVERYTHING}
        self._update_lock = threading.Lock()
        self._written: str | None = None
        self._is_closed = False

    def add(self, paths: Collection[str]) -> None:
        """Request an update, because these paths or the manifest have changed."""
        with self._paths_lock:
            self._suspects.update(paths)
        self._wake.set()

    def run(self) -> None:
        """Update the mark after each change."""
        reported = ""
        while not self._is_closed:
            self._wake.clear()
            try:
                self.update()
            except errors.MailhaError as error:
                if error.reason != reported:
                    reported = error.reason
                    print(f"WARNING: cannot mark the mail disk: {reported}", file=sys.stderr)
                self.add([EVERYTHING])
                self._machine.clock.sleep(RETRY_DELAY)
            if not self._wake.wait(SCAN_INTERVAL):
                self.add([EVERYTHING])

    def update(self) -> None:
        """Write the mark if it has changed. Raises errors.Failed."""
        with self._update_lock:
            if self._is_closed:
                return
            with self._paths_lock:
                suspects = self._suspects
                self._suspects = set()
            if any(path.endswith("/") for path in suspects - {EVERYTHING}):
                self._write("unsent")  # a directory has changed, and the scan may take long
            try:
                manifest = Manifest(self._machine, self._places)
                unsent = self._find_unsent(suspects, manifest)
            except Exception:  # a bug too, because it ends this thread
                self._write("unsent")
                raise
            with self._paths_lock:
                self._suspects.update(unsent)
            self._write("unsent" if unsent else f"sent revision {manifest.revision}")

    def close(self, *, is_shutdown: bool) -> None:
        """Write the last mark. Raises errors.Failed.

        Unless the node shuts down, the mail may go on here, and nothing would notice a change.
        """
        if is_shutdown:
            self.update()
        with self._update_lock:
            self._is_closed = True
            if not is_shutdown:
                self._write("unsent")

    def _write(self, state: str) -> None:
        self.state = state
        if state == self._written or not self._machine.files.exists(self._places.disk):
            return
        self._written = None
        text = f"format 1\ngeneration {self._number}\n{state}\nend\n".ljust(SIZE)
        self._machine.files.write_atomic(self._places.mark, text.encode(), 0o600)
        command = ["systemctl", "restart", self._places.mark_unit]
        self._machine.children.run(command, timeout=WRITE_TIMEOUT)
        self._written = state
