# SPDX-License-Identifier: GPL-2.0-or-later
"""What this node has to send: it is watched, read, and remembered once all peers have it."""

from __future__ import annotations

import threading
import time
from typing import Callable, Collection, Iterable

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.sync import node_identity, pause, selection, settings, withheld
from mailha.sync.exporting import AccountExporter
from mailha.sync.generation import SyncState, locked
from mailha.sync.inotify import Watching
from mailha.sync.link import Order
from mailha.sync.manifest import Manifest
from mailha.sync.pause import Pause
from mailha.sync.scanning import EVERYTHING, Scanner
from mailha.sync.settings import Places, SyncSettings

Listener = Callable[[Collection[str]], None]


class SyncSource:
    """What one sender has to send. Raises errors.MailhaError where it cannot be watched.

    settings: from the start of the resource, or from its last reload. listeners: by the name of
    each peer, called with the paths that have changed. selection: what is replicated. withheld:
    what is not sent, with the reason, by path; not_sent: the same of what the configuration names,
    be it for another reason. files: how many paths are replicated. due: what is not in force of
    that which this node was sent before it became active.
    """

    def __init__(self, machine: Machine, resource: str) -> None:
        self.machine = machine
        self.places = Places(resource)
        self.settings = settings.read(machine, resource)
        self.pause = Pause(machine, self.places)
        self.listeners: dict[str, Listener] = {}
        self.since = time.time()
        self.withheld: dict[str, str] = {}
        self.not_sent: dict[str, str] = {}
        self.files = 0
        self._unrecorded = ""
        with locked(machine, self.places):
            SyncState(machine, self.places).become_sender(self.settings.generation,
                                                          self.settings.node)
        self.due = sorted(Manifest(machine, self.places).hooks)
        self._watching = Watching(machine.root)
        self._changing = threading.Lock()
        self._recording = threading.Lock()
        self._agreed: dict[str, dict[str, str | None]] = {}
        self._complete: set[str] = set()
        self._exporter = AccountExporter(machine)
        self._look(self.settings)
        self.export_accounts()

    @property
    def trouble(self) -> str:
        """What is wrong on this side, "" if nothing is."""
        return self._watching.trouble or self._unrecorded or (
            self._exporter.trouble if self.selection.site else "")

    def export_accounts(self) -> None:
        """With profile=site, export the accounts if they have changed. Costs a few stat calls."""
        if self.selection.site:
            self._exporter.poll()

    def fileno(self) -> int:
        """Return the descriptor that becomes readable when something has changed."""
        return self._watching.fileno()

    def reload(self) -> None:
        """Take over changed settings. Raises errors.MailhaError, and goes on with the old ones."""
        self._look(settings.read(self.machine, self.places.resource))
        self._tell({EVERYTHING})

    def _look(self, wanted: SyncSettings) -> None:
        """Find out what is to be sent. The configuration may name other files than before."""
        chosen = selection.select(self.machine, wanted)
        identity = None if chosen.site else node_identity.gather(self.machine, wanted.floating)
        scanner = Scanner(self.machine, chosen, identity, sending=True)
        with self._changing:
            if identity is not None:
                withheld.remember(self.machine, self.places, identity)
            self.settings, self.selection, self._scanner = wanted, chosen, scanner
            self._watching.watch(chosen.roots, self._enters)

    def _enters(self, path: str) -> bool:
        return not self.selection.why_not(path) or self.selection.leads_on(path)

    def drain(self) -> None:
        """Let the listeners know what the kernel has reported."""
        with self._changing:
            changes = self._watching.read()
            if not self.selection.references.keys().isdisjoint(changes):
                changes.add(EVERYTHING)         # it may name other files now
        if changes:
            self._tell(changes)

    def _tell(self, changes: set[str]) -> None:
        for listener in list(self.listeners.values()):
            listener(changes)

    def order(self, paths: Iterable[str], session: int) -> Order:
        """Return what there has to be at some paths on each peer. Raises errors.Failed."""
        whole = frozenset(paths)
        if EVERYTHING in whole:
            whole = frozenset([EVERYTHING])
            self._look(self.settings)
            if self.selection.site:
                self._exporter.refresh()
        with self._changing:
            wanted, chosen, scanner = self.settings, self.selection, self._scanner
        profile = selection.profile(wanted)
        patterns = list(chosen.packages)
        order = Order(wanted.resource, wanted.node, chosen, wanted.generation, session, patterns,
                      pause.versions(self.machine, patterns),
                      list(profile.services) if profile else [], wanted.apply_sysctl, whole=whole)
        scan = scanner.scan(whole)
        order.take(scan)
        if EVERYTHING in whole:
            self.withheld, self.files = scan.withheld, len(scan.entries)
            reasons = ((path, self.withheld.get(path) or chosen.why_not(path))
                       for path in chosen.references)
            self.not_sent = {path: reason for path, reason in reasons if reason}
            order.needed = sorted(self.not_sent)
        return order

    def agree(self, node: str, order: Order, left: set[str], skipped: Collection[str] = ()
              ) -> None:
        """Record what every peer has now, so that it is known later what was never sent.

        left: paths of the order that the peer has not as they should be. skipped: those of them
        that the peer does not need. What cannot be recorded is no reason not to send.

        A withheld file is no longer agreed on: the peer may be a new machine that never had it.
        """
        with self._recording:
            try:
                with locked(self.machine, self.places):
                    manifest = Manifest(self.machine, self.places)
                    done: dict[str, str | None] = {
                        path: None for path in manifest.paths()
                        if order.covers(path) or path in self.withheld}
                    done.update((path, entry.fingerprint) for path, entry in order.entries.items())
                    manifest.agree(self._everywhere(node, {
                        path: each for path, each in done.items() if path not in left}))
                    if EVERYTHING in order.whole and left.issubset(skipped):
                        self._complete.add(node)
                        if self._complete >= self.listeners.keys():
                            SyncState(self.machine, self.places).sent_everything()
                self._unrecorded = ""
            except errors.MailhaError as error:
                self._unrecorded = str(error)

    def _everywhere(self, node: str, done: dict[str, str | None]) -> dict[str, str | None]:
        """Return what, with this, all peers have alike."""
        if len(self.listeners) == 1:
            return done
        everywhere = {}
        for path, fingerprint in done.items():
            has = self._agreed.setdefault(path, {})
            has[node] = fingerprint
            if len(has) == len(self.listeners) and len(set(has.values())) == 1:
                everywhere[path] = fingerprint
                del self._agreed[path]
        return everywhere
