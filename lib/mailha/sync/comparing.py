# SPDX-License-Identifier: GPL-2.0-or-later
"""Compare this node with the sender's list of files, and decide what to change.

Deletions are dangerous: if /etc is not mounted on the sender, all files appear to have been
deleted. The receiver therefore deletes only files that were replicated, which are those in its
manifest. It also limits the number of deletions and never empties a directory, unless the
administrator forces it.

A file that contains this node's own name or address is neither deleted nor replaced, because the
other node has no copy of it. The exception is a version that the manifest shows both nodes once had
(the "agreed" version).

An old file never replaces a newer one. If this node changed a path while it was active, and the
sender still has the agreed version, the path is left alone and reported. If both have changed it,
the active node wins. Only the manifest decides this, and no clock.

profile=site copies all of /etc, even though each node has its own operating system installation.
Outside the directories of the mail site's own packages, the following differences are therefore
normal and are not reported: a path that exists only on this node, a file that this node's package
manager has changed, and a file whose owner does not exist here.
"""

from __future__ import annotations

import os
from collections import Counter
from fnmatch import fnmatch
from functools import cached_property
from typing import Iterable

from mailha.common import errors
from mailha.node import files
from mailha.node.machine import Machine
from mailha.sync import accounts, own_files, ownership, settings
from mailha.sync.generation import SyncState
from mailha.sync.kept import CONFLICT, UNDELETED, UNSENT
from mailha.sync.link import SyncRequest, within
from mailha.sync.manifest import DELETION_WINDOW, Manifest
from mailha.sync.node_identity import TEMPORARY_PATTERN
from mailha.sync.scanning import DIRECTORY, SYMLINK, Scanner, SyncEntry, account_names
from mailha.sync.selection import ETC_PREFIX, Selection, ancestors, select, with_local_rules
from mailha.sync.settings import RUN_DIRECTORY, SyncPlaces
from mailha.sync.withheld import identifying_files

DIFFERS, ONLY_HERE, ONLY_THERE = "differs", "only here", "only there"
"""How a path differs. These values are part of the protocol.

They take the sender's point of view, although this module runs on the receiver: ONLY_HERE means
only on the sender, and ONLY_THERE means only on the receiver.
"""

AGREED, FOREIGN = "agreed", "foreign"
"""The state of the receiver's version of a file; the protocol sends it under the key "known".

AGREED: the version that both nodes last had. FOREIGN: the file was never replicated. A file that
was changed locally has one of the states in mailha.sync.kept.NEEDS_REVIEW instead.
"""

EMPTIED, TOO_MANY = "emptied", "too-many-deletions"
"""The problem codes for deletions that the administrator must confirm."""

WITHHELD = "withheld"
"""The problem code for a file that is left alone because it identifies this node."""

NEVER = "never"
"""The problem code for a path that this node's rules exclude."""

NEWER = "newer"
"""The problem code for a path that is left alone because this node has the newer version."""

DANGLING = "dangling"
"""The problem code for a path that is kept, because the link in its place would lead to nothing."""

LEFT_ALONE = (NEVER, NEWER, WITHHELD)
"""The problem codes that do not mean that this node lacks a change."""

MIN_DELETION_LIMIT = 10
"""This many paths may always be deleted within DELETION_WINDOW."""
MAX_DELETION_LIMIT = 100
"""More deletions than this within DELETION_WINDOW always need confirmation."""
MAX_DELETED_FRACTION = 0.2
"""Between those two limits: the fraction of all replicated paths that may be deleted."""
FORCE_COMMAND = "'mailha sync push --force'"
NEWER_REASON = ("the peer changed it later, as the active node; switch over to the peer, or "
                f"discard the change with {FORCE_COMMAND}")


class TreeComparison:
    """The differences between this node and a request.

    present: the local entries, by path.
    changed: the entries to install.
    gone: the paths to delete, deepest first.
    lost: the paths that count against the deletion limit; a path that was merely renamed does not.
    local_state: the state of the local file for each changed or deleted path; see AGREED.
    foreign: the paths that exist only on this node and are left alone.
    equal: the fingerprints of the paths that are in sync; None if a path exists on neither node.
    leftovers: temporary files left behind by a killed receiver.
    problems: (code, reason) by path.
    skipped: the paths that belong to the sender's operating system and that this node ignores.
    withheld: for each path with the problem code WITHHELD, how it differs.
    newer: the same for the problem code NEWER.
    unshared: the paths that exist only on this node, stay, and are not unsent changes.
    """

    def __init__(self, machine: Machine, request: SyncRequest, state: SyncState,
                 manifest: Manifest) -> None:
        self._machine = machine
        self._request = request
        self._state = state
        self._manifest = manifest
        self.changed: dict[str, SyncEntry] = {}
        self.gone: list[str] = []
        self.lost: list[str] = []
        self.foreign: list[str] = []
        self.local_state: dict[str, str] = {}
        self.equal: dict[str, str | None] = {}
        self.problems: dict[str, tuple[str, str]] = {}
        self.withheld: dict[str, str] = {}
        self.newer: dict[str, str] = {}
        self.unshared: set[str] = set()
        selection = with_local_rules(machine, request.selection)
        scanner = Scanner(machine, selection)
        scan = scanner.scan(request.whole)
        remaining_scan = scanner.scan(
            [path for path in request.entries if path not in scan.entries], deep=False)
        self.present = {**scan.entries, **remaining_scan.entries}
        untouched = {**scan.left_out, **scan.unstable, **remaining_scan.left_out,
                     **remaining_scan.unstable}
        self.leftovers = [path for path in scan.left_out
                          if fnmatch(os.path.basename(path), TEMPORARY_PATTERN)]
        local_senders = _local_senders(machine, request.resource)
        self.skipped = self._paths_with_unknown_owner() if request.selection.site else set()
        self._directories_to_keep: set[str] = set()
        self._keep_directories_of(untouched)
        for path, entry in request.entries.items():
            if path in self.skipped:
                continue
            reason = ""
            if self.present.get(path) != entry:     # otherwise the scan has applied the rules
                reason = selection.why_not(path, link=entry.kind == SYMLINK)
            for name, local_selection in local_senders.items():
                if not reason and not local_selection.why_not(path):
                    reason = (f"the receiver sends this path itself, with the resource '{name}', "
                              "so the two would overwrite each other; 'exclude' it in one of them")
            if reason or path in untouched:
                self.problems[path] = NEVER, (
                    reason or f"the receiver keeps its own file: {untouched[path]}")
            else:
                self._compare_entry(path, entry)
        for path in sorted({*self.present, *manifest.paths()}, reverse=True):
            if path not in request.entries and path not in untouched and request.covers(path) \
                    and not selection.why_not(path):
                self._compare_absent(path)
        self._protect_own_files(selection)
        self._protect_withheld(selection)
        if not request.force:
            if state.was_sender or request.is_catch_up:
                self._protect_newer(selection)
            self._protect_from_dangling_links()
            self._limit_deletions()

    def differences(self) -> list[dict[str, str]]:
        """Describe how each path differs, for the sender. Paths left alone are marked "foreign"."""
        differences = []
        for path in self.changed:
            why, state = DIFFERS if path in self.present else ONLY_HERE, self.local_state[path]
            differences.append({"path": path, "why": why,
                                "known": "" if state == FOREIGN else state})
        for path in (*self.gone, *self.foreign):
            differences.append({"path": path, "why": ONLY_THERE,
                                "known": self.local_state.get(path, FOREIGN)})
        if not self._request.generation:      # a running sender gets these as problems instead
            differences += [{"path": path, "why": why, "known": WITHHELD,
                             "reason": self.problems[path][1]}
                            for path, why in self.withheld.items()]
            differences += [{"path": path, "why": why, "known": NEWER, "reason": NEWER_REASON}
                            for path, why in self.newer.items()]
        return sorted(differences, key=lambda difference: difference["path"])

    def _may_be_system(self, path: str) -> bool:
        """Return True if a path may belong to a node's operating system and not to the site."""
        return path.startswith(ETC_PREFIX) and not self._request.selection.is_strict(path)

    def _paths_with_unknown_owner(self) -> set[str]:
        """Return the sender's operating system files whose owner or group is unknown here."""
        users = set(account_names(self._machine, "/etc/passwd").values())
        groups = set(account_names(self._machine, "/etc/group").values())
        unowned = {path for path, entry in self._request.entries.items()
                   if not ((entry.owner in users or entry.owner.startswith("#"))
                           and (entry.group in groups or entry.group.startswith("#")))}
        if not unowned:
            return set()
        return {path for path in self._request.entries
                if within(unowned, path) and self._may_be_system(path)}

    def _keep_directories_of(self, paths: Iterable[str]) -> None:
        """Record that the given paths stay, so that their parent directories are not deleted."""
        self._directories_to_keep.update(ancestors(paths))

    @cached_property
    def _system_paths(self) -> set[str]:
        return ownership.system_paths(self._machine, self._request.patterns)

    def _compare_entry(self, path: str, entry: SyncEntry) -> None:
        present = self.present.get(path)
        if present == entry or (present is not None and present.fingerprint == entry.fingerprint):
            self.equal[path] = entry.fingerprint
            return
        self.changed[path] = entry
        if present is not None:
            self.local_state[path] = self._local_state(path, present)
        else:
            self.local_state[path] = \
                UNDELETED if self._state.was_sender and path in self._manifest else AGREED

    def _compare_absent(self, path: str) -> None:
        """Decide what to do with a path that the sender does not have."""
        present = self.present.get(path)
        if present is None:
            self.equal[path] = None
            return
        state = self._local_state(path, present)
        if not self._request.selection.is_strict(path) and (
                path not in self._manifest or path in self._directories_to_keep
                or path in self._system_paths):
            self.equal[path] = None             # not deleted; it is dropped from the manifest
            self.unshared.add(path)
            self._keep_directories_of([path])
        elif state == FOREIGN:
            self.unshared.add(path)
            if path not in self._directories_to_keep:       # such as the directory of a guard
                self.foreign.append(path)
        else:
            self.local_state[path] = state
            self.gone.append(path)

    def _protect_own_files(self, selection: Selection) -> None:
        """Keep the files that this node's own configuration names. Report those the site uses."""
        if not (self.changed or self.gone or self.foreign):
            return
        own = own_files.find(self._machine, selection)
        parents = set(ancestors(own))
        self.gone = [path for path in self.gone if path not in own and path not in parents]
        self.foreign = [path for path in self.foreign if path not in own and path not in parents]
        refused = [path for path, entry in self.changed.items()
                   if path in own or path in parents and entry.kind != DIRECTORY]
        users = own_files.used_by_site(self._machine, selection, own) if refused else {}
        for path in [path for path in self.changed if within(set(refused), path)]:
            del self.changed[path]
            if path in own and path not in users:
                self.skipped.add(path)
            else:
                self.withheld[path] = DIFFERS
                self.problems[path] = WITHHELD, (
                    f"the peer's {own.get(path, 'own configuration')} needs the peer's version, "
                    f"but {users.get(path, 'the site')} uses this path too; give each its own "
                    "file, or add it to 'include' or 'exclude'")

    def _protect_withheld(self, selection: Selection) -> None:
        """Report a problem instead of changing a file that contains this node's name or address."""
        not_agreed = [path for path in (*self.changed, *self.gone, *self.foreign)
                      if path in self.present
                      and self.present[path].fingerprint not in self._manifest.fingerprints(path)]
        identifiers = identifying_files(self._machine, SyncPlaces(self._request.resource),
                                        selection, not_agreed)
        for path, identifier in identifiers.items():
            if self.changed.pop(path, None):
                self.withheld[path] = DIFFERS
                reason = (f"the peer's file contains its own '{identifier}' and is not replaced; "
                          "copy the correct version by hand, or 'exclude' it")
            else:
                self.withheld[path] = ONLY_THERE
                reason = (f"only the peer has the file; it contains the peer's '{identifier}' and "
                          f"is not deleted; copy it to {self._request.node} by hand, or "
                          "'exclude' it")
            self.problems[path] = WITHHELD, reason
        spared = {*self.withheld, *ancestors(self.withheld)}
        self.gone = [path for path in self.gone if path not in spared]
        self.foreign = [path for path in self.foreign if path not in spared]

    def _protect_newer(self, selection: Selection) -> None:
        """Report a problem instead of undoing a change that the sender has never got."""
        if self._request.is_catch_up:
            # This node is becoming the active node, so it also wins if both have changed a path.
            newer = set(filter(self._is_changed_here, (*self.changed, *self.gone)))
        else:
            newer = self._unsent_changes() | self._unsent_new_paths(selection)
        newer.discard(accounts.FILE)            # the merge decides for each account
        # The sender's own changes need their directories.
        for path in set(ancestors(self.changed.keys() - newer)):
            if path not in self.present or self.present[path].kind != DIRECTORY:
                newer.discard(path)
        for path in sorted(newer):
            if self.changed.pop(path, None):
                self.newer[path] = DIFFERS if path in self.present else ONLY_HERE
            else:
                self.newer[path] = ONLY_THERE
            self.problems[path] = NEWER, NEWER_REASON
        spared = {*newer, *ancestors(newer)}
        self.gone = [path for path in self.gone if path not in spared]
        self.unshared -= newer

    def _protect_from_dangling_links(self) -> None:
        """Report a problem instead of replacing a file or directory with a link to nothing."""
        for link, target in self._request.local_links.items():
            present = self.present.get(link)
            is_replaced = link in self.changed and present is not None and present.kind != SYMLINK
            if is_replaced and not os.path.exists(self._machine.root + target):
                reason = (f"it is now a link to {target}, which the peer lacks; add that path to "
                          "'include', or copy it")
                del self.changed[link]
                kept = [path for path in self.gone if within({link}, path)]
                self.problems.update(dict.fromkeys([link, *kept], (DANGLING, reason)))
                self.gone = [path for path in self.gone if path not in self.problems]

    def _unsent_changes(self) -> set[str]:
        """Return the replicated paths that only this node has changed or deleted."""
        unsent = {path for path, entry in self.changed.items() if self._is_changed_here(path)
                  and entry.fingerprint in self._manifest.fingerprints(path)}
        deleted = unsent - self.present.keys()
        # A mass deletion may be the accident that has caused the failover, so it is undone.
        return unsent - deleted if _is_too_many(len(deleted), len(self._manifest)) else unsent

    def _unsent_new_paths(self, selection: Selection) -> set[str]:
        """Return the paths that this node has created, except its own and its packages' files."""
        created = set(filter(self._is_new, self.unshared))
        if created:
            own = own_files.find(self._machine, selection)
            created -= {*own, *ancestors(own), *self._system_paths}
        return created | {path for path in self.gone if path not in self._manifest}

    def _is_changed_here(self, path: str) -> bool:
        """Return True if this node has changed, created or deleted a path."""
        present, agreed = self.present.get(path), self._manifest.fingerprints(path)
        return present.fingerprint not in agreed if present else bool(agreed)

    def _is_new(self, path: str) -> bool:
        """Return True if a local path is known to have appeared since the last comparison."""
        unshared = self._manifest.unshared
        return unshared is not None and path not in unshared and path not in self._manifest

    def _local_state(self, path: str, present: SyncEntry) -> str:
        """Classify the local version of a file: AGREED, FOREIGN, UNSENT or CONFLICT."""
        fingerprints = self._manifest.fingerprints(path)
        if present.fingerprint in fingerprints:
            return AGREED
        if self._state.was_sender and (fingerprints or self._is_new(path)):
            return UNSENT
        if self._may_be_system(path) or (self._request.selection.site and path == accounts.FILE):
            return AGREED if fingerprints else FOREIGN
        if fingerprints:
            return CONFLICT
        return UNSENT if self._state.was_sender and self._state.complete else FOREIGN

    def _limit_deletions(self) -> None:
        """Report a problem instead of deleting, if the deletions look like a mistake."""
        manifest, gone = self._manifest, frozenset(self.gone)
        new_fingerprints = Counter(entry.fingerprint for path, entry in self.changed.items()
                                   if path not in self.present)
        for path in self.gone:
            fingerprint = self.present[path].fingerprint
            if new_fingerprints[fingerprint]:
                new_fingerprints[fingerprint] -= 1
            elif path in manifest:
                self.lost.append(path)
        already_deleted = manifest.recently_deleted()
        recent, total = already_deleted + len(self.lost), already_deleted + len(manifest)
        if self.lost and _is_too_many(recent, total):
            reason = (f"{recent} of {total} paths would be deleted within {DELETION_WINDOW:g} s; "
                      f"if that is intended, run {FORCE_COMMAND}")
            self.problems.update((path, (TOO_MANY, reason)) for path in gone)
        for root in self._request.selection.directories:
            prefix = root + "/"
            replicated = [path for path in manifest.paths() if path.startswith(prefix)]
            if any(path in gone for path in replicated) and not any(
                    path.startswith(prefix) for path in self._request.entries) \
                    and all(path in gone or path in self.equal for path in replicated):
                reason = (f"{root} is empty on {self._request.node}, so all replicated files in it "
                          "would be deleted; check for a missing mount, and if the deletion is "
                          f"intended, run {FORCE_COMMAND}")
                self.problems.update((path, (EMPTIED, reason)) for path in gone
                                     if path == root or path.startswith(prefix))
        self.gone = [path for path in self.gone if path not in self.problems]


def _is_too_many(deleted: int, total: int) -> bool:
    """Return True if so many deletions need the administrator's confirmation."""
    return deleted > MIN_DELETION_LIMIT and (deleted > MAX_DELETION_LIMIT
                                             or deleted > MAX_DELETED_FRACTION * total)


def _local_senders(machine: Machine, resource: str) -> dict[str, Selection]:
    """Return the selections of the other resources that send from this node, by resource."""
    selections = {}
    for name in machine.files.names(RUN_DIRECTORY):
        try:
            if not name.startswith(".") and name != resource \
                    and files.lock_holder(machine.root + SyncPlaces(name).sender_lock) is not None:
                selections[name] = select(machine, settings.read(machine, name))
        except (OSError, errors.MailhaError):
            pass                # the sender has just exited, or the directory is not a sender's
    return selections
