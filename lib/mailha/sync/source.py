# SPDX-License-Identifier: GPL-2.0-or-later
"""The sender's local files: watch them, scan them, and record which ones all peers have."""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from typing import Callable, Collection, Iterable

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.sync import (accounts, freshness, needed, node_identity, outdated, own_files, pause,
                         selection, settings, snapshots, withheld)
from mailha.sync.exporting import AccountExporter
from mailha.sync.generation import SyncState, locked
from mailha.sync.inotify import DirectoryWatcher
from mailha.sync.link import SyncRequest
from mailha.sync.manifest import Manifest
from mailha.sync.path_limit import require_few_paths
from mailha.sync.pause import Pause
from mailha.sync.scanning import EVERYTHING, Scanner
from mailha.sync.sent_mark import MarkKeeper
from mailha.sync.settings import SyncPlaces, SyncSettings

Listener = Callable[[Collection[str]], None]


class SyncSource:
    """The files of one sender.

    settings: the settings from the resource's start or its last reload.
    listeners: a function for each peer, called with the changed paths.
    mark: the thread that tells the next active node whether changes are unsent.
    selection: the replicated paths.
    withheld: the paths that identify this node, each with the reason.
    not_sent: the referenced files that are not sent, each with the reason.
    used_by: for each of those, the file or link that leads to it.
    files: the number of replicated paths.
    due: the hooks (commands such as postmap) that have yet to run for changes that this node
        received as the standby.
    Raises errors.MailhaError if the files cannot be watched.
    """

    def __init__(self, machine: Machine, resource: str) -> None:
        self.machine = machine
        self.places = SyncPlaces(resource)
        self.settings = settings.read(machine, resource)
        self.pause = Pause(machine, self.places)
        self.listeners: dict[str, Listener] = {}
        self.since = time.time()
        self.withheld: dict[str, str] = {}
        self.not_sent: dict[str, str] = {}
        self.used_by: dict[str, str] = {}
        self.files = 0
        self._record_error = ""
        with locked(machine, self.places):
            SyncState(machine, self.places).become_sender(self.settings.generation,
                                                          self.settings.node)
        self.due = sorted(Manifest(machine, self.places).hooks)
        self._watcher = DirectoryWatcher(machine.root)
        self._selection_lock = threading.Lock()
        self._manifest_lock = threading.Lock()
        self._agreed: dict[str, dict[str, str | None]] = {}
        self._fully_synced_peers: set[str] = set()
        self._revision: int | None = None       # from the last reply
        self._exporter = AccountExporter(machine)
        self._last_current = outdated.last_current(machine, self.places)
        self._select(self.settings)
        machine.files.remove(freshness.stamp("" if self.selection.site else resource))
        self.mark = MarkKeeper(machine, self.places, self.settings.generation, self._find_unsent)
        self.export_accounts()

    @property
    def trouble(self) -> str:
        """The current problem on this node, or ""."""
        return self._watcher.trouble or self._record_error or (
            self._exporter.trouble if self.selection.site else "")

    def export_accounts(self) -> None:
        """With profile=site, export the accounts if they have changed. Costs a few stat calls."""
        if self.selection.site:
            self._exporter.poll()

    def fileno(self) -> int:
        """Return the descriptor that becomes readable when something has changed."""
        return self._watcher.fileno()

    def reload(self) -> None:
        """Load changed settings. After an errors.MailhaError the old settings stay in effect."""
        self._select(settings.read(self.machine, self.places.resource))
        self._notify({EVERYTHING})

    def _select(self, new_settings: SyncSettings) -> None:
        """Recompute the selection, because the configuration may now refer to different files."""
        selected = own_files.for_sender(self.machine, selection.select(self.machine, new_settings))
        identity = (None if selected.site
                    else node_identity.read_identity(self.machine, new_settings.floating))
        scanner = Scanner(self.machine, selected, identity, sending=True)
        with self._selection_lock:
            if identity is not None:
                withheld.record_addresses(self.machine, self.places, identity)
            self.settings, self.selection, self._scanner = new_settings, selected, scanner
            self._watcher.watch(selected.roots, self._is_selected)

    def _is_selected(self, path: str) -> bool:
        return not self.selection.why_not(path) or self.selection.is_ancestor(path)

    def drain(self) -> None:
        """Pass the pending inotify events to the listeners."""
        with self._selection_lock:
            changes = self._watcher.read()
            if not self.selection.references.keys().isdisjoint(changes):
                changes.add(EVERYTHING)         # the file may now refer to different files
        if changes:
            self._notify(changes)

    def _notify(self, changes: set[str]) -> None:
        self.mark.add(changes)
        for listener in list(self.listeners.values()):
            listener(changes)

    def _find_unsent(self, paths: Collection[str], manifest: Manifest) -> set[str]:
        """Return the paths, at or below the given ones, that differ from a manifest."""
        whole = frozenset([EVERYTHING] if EVERYTHING in paths else paths)
        with self._selection_lock:
            request = SyncRequest(self.settings.resource, self.settings.node, self.selection,
                                  whole=whole)
            scanner = self._scanner
        request.set_entries(scanner.scan(whole))
        unsent = request.unsent_paths(manifest)
        # The export names its node, so it differs after each failover. Only its entries count.
        if accounts.FILE in unsent and self._exporter.is_acknowledged():
            unsent.remove(accounts.FILE)
        return unsent

    def make_request(self, paths: Iterable[str], session: int) -> SyncRequest:
        """Scan the given paths and return the request for a peer. Raises errors.Failed."""
        whole = frozenset(paths)
        if EVERYTHING in whole:
            whole = frozenset([EVERYTHING])
            self._select(self.settings)
            require_few_paths(self.machine, self.selection)
            if self.due:
                self.due = sorted(Manifest(self.machine, self.places).hooks)
            if self.selection.site:
                self._exporter.refresh()
        with self._selection_lock:
            current_settings, selected, scanner = self.settings, self.selection, self._scanner
        profile = selection.profile(current_settings)
        patterns = list(selected.packages)
        request = SyncRequest(current_settings.resource, current_settings.node, selected,
                              current_settings.generation, session,
                              patterns, pause.versions(self.machine, patterns),
                              list(profile.services) if profile else [],
                              current_settings.apply_sysctl,
                              whole=whole, revision=self._revision or 0)
        scan = scanner.scan(whole)
        request.set_entries(scan)
        if EVERYTHING in whole:
            self.withheld, self.files = scan.withheld, len(scan.entries)
            used_by = needed.find(self.machine, selected, scan)
            self.used_by = used_by
            self.not_sent = {path: needed.why_not_sent(selected, scan, path) for path in used_by}
            request.needed = sorted(self.not_sent)
            if self._revision is None and len(self.listeners) == 1:
                with suppress(errors.Failed):   # agree() reports the error
                    snapshots.add_base(self.machine, request, Manifest(self.machine, self.places))
        return request

    def agree(self, node: str, request: SyncRequest, failed: set[str],
              skipped: Collection[str] = (), revision: int = 0) -> None:
        """Record in the manifest which versions all peers have, after a reply from `node`.

        If this node later becomes the standby, a file that differs from the manifest is recognised
        as an unsent change. A failure to write the manifest does not stop the sender.

        A withheld file is removed from the manifest, because the peer may be a new machine that
        never had it. If the file stayed listed, this node could delete it after a failover.

        failed: the paths in the request that are not in sync on the peer.
        skipped: those failed paths that the peer does not need.
        revision: the revision of the peer's manifest.
        """
        self._revision = revision
        with self._manifest_lock:
            try:
                with locked(self.machine, self.places):
                    manifest = Manifest(self.machine, self.places)
                    synced = self._agreed_by_all(node, {
                        **dict.fromkeys(self.withheld.keys() - failed),
                        **request.fingerprints(manifest.paths(), failed)})
                    manifest.agree(synced, revision=revision)
                    manifest.set_unshared(set(skipped), is_complete=EVERYTHING in request.whole)
                    if EVERYTHING in request.whole and failed.issubset(skipped):
                        self._fully_synced_peers.add(node)
                        if self._fully_synced_peers >= self.listeners.keys():
                            SyncState(self.machine, self.places).sent_everything()
                if synced.get(accounts.FILE):
                    self._exporter.acknowledge(request.entries[accounts.FILE].digest)
                self._record_error = ""
            except errors.MailhaError as error:
                self._record_error = str(error)
        self.mark.add(())

    def record_newer(self, node: str, paths: list[str]) -> None:
        """Record which paths a full comparison has found to be newer on a peer."""
        with self._manifest_lock:
            record = outdated.read(self.machine, self.places)
            if record and record.peer != node and record.peer in self.listeners:
                return
            try:
                if paths:
                    outdated.write(self.machine, self.places, outdated.Outdated(
                        node, self._last_current, paths=paths[:outdated.MAX_PATHS]))
                else:
                    outdated.mark_current(self.machine, self.places)
            except errors.MailhaError as error:
                self._record_error = str(error)

    def _agreed_by_all(self, node: str, synced: dict[str, str | None]) -> dict[str, str | None]:
        """Record the fingerprints of one peer, and return those that all peers now have."""
        if len(self.listeners) == 1:
            return synced
        everywhere = {}
        for path, fingerprint in synced.items():
            by_node = self._agreed.setdefault(path, {})
            by_node[node] = fingerprint
            if len(by_node) == len(self.listeners) and len(set(by_node.values())) == 1:
                everywhere[path] = fingerprint
                del self._agreed[path]
        return everywhere
