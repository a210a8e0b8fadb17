# SPDX-License-Identifier: GPL-2.0-or-later
"""Compare this node with the sender's list of files, and decide what to change.

A deletion is the one change that a mistake of the sender multiplies: an /etc that is not mounted
looks like one from which everything was deleted. So only what was replicated is ever deleted, not
too much at a time, and never all that a directory held, unless an administrator says so.

A file that this node would not send is neither deleted nor replaced, unless it is the version that
both nodes agreed on.

profile=site copies all of /etc between nodes whose operating systems differ. Outside the site's own
directories, these differences are normal and not reported: a path that only this node has, a file
that this node's package manager has changed, and a file whose owner does not exist here.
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
from mailha.sync import accounts, ownership, settings
from mailha.sync.generation import SyncState
from mailha.sync.kept import CONFLICT, UNDELETED, UNSENT
from mailha.sync.link import Order, within
from mailha.sync.manifest import RECENT, Manifest
from mailha.sync.node_identity import TEMPORARY
from mailha.sync.scanning import SYMLINK, Scanner, SyncEntry, account_names
from mailha.sync.selection import CONFIGURATION, Selection, ancestors, select, with_own_rules
from mailha.sync.settings import RUN_DIRECTORY, Places
from mailha.sync.withheld import identifying_files

DIFFERS, ONLY_HERE, ONLY_THERE = "differs", "only here", "only there"
"""How a path differs, as the sender sees it."""

AGREED, FOREIGN = "agreed", "foreign"
"""How what is here stands to what was agreed on: it is that, or it was never replicated; else one
of mailha.sync.kept.OPEN."""

EMPTIED, TOO_MANY = "emptied", "too-many-deletions"
"""Codes of deletions that wait for somebody."""

WITHHELD = "withheld"
"""The code of a file that stays because it identifies this node."""

ALWAYS_DELETED = 10
"""So many paths may be deleted within RECENT seconds in any case."""
MOST_DELETED = 100
"""And never more than so many, nor more than this share of all that is replicated."""
LARGEST_SHARE = 0.2
FORCE = "'mailha sync push --force'"


class Comparison:
    """How this node stands to an order.

    present: what is here, by path. changed: what there has to be in its place. gone: paths that are
    to be deleted, the deepest first. lost: those of them that do not come under another name.
    standing: of each of them, see above. foreign: paths that are only here and stay. equal:
    fingerprints of what is as it should be, None for what is absent on both nodes. leftovers: what
    a receiver that was killed had begun. problems: (code, reason) by path. skipped: paths of
    the sender's operating system that this node does not take. withheld: the problems whose code
    is WITHHELD, each with how it differs.
    """

    def __init__(self, machine: Machine, order: Order, state: SyncState, manifest: Manifest
                 ) -> None:
        self._machine = machine
        self._order = order
        self._state = state
        self._manifest = manifest
        self.changed: dict[str, SyncEntry] = {}
        self.gone: list[str] = []
        self.lost: list[str] = []
        self.foreign: list[str] = []
        self.standing: dict[str, str] = {}
        self.equal: dict[str, str | None] = {}
        self.problems: dict[str, tuple[str, str]] = {}
        self.withheld: dict[str, str] = {}
        selection = with_own_rules(machine, order.selection)
        scanner = Scanner(machine, selection)
        scan = scanner.scan(order.whole)
        single = scanner.scan([path for path in order.entries if path not in scan.entries],
                              deep=False)
        self.present = {**scan.entries, **single.entries}
        stays = {**scan.left_out, **scan.unstable, **single.left_out, **single.unstable}
        self.leftovers = [path for path in scan.left_out
                          if fnmatch(os.path.basename(path), TEMPORARY)]
        here = _sent_here(machine, order.resource)
        self.skipped = self._without_owner() if order.selection.site else set()
        self._occupied: set[str] = set()
        self._keep_directories_of(stays)
        for path, entry in order.entries.items():
            if path in self.skipped:
                continue
            reason = selection.why_not(path, link=entry.kind == SYMLINK)
            for name, theirs in here.items():
                if not reason and not theirs.why_not(path):
                    reason = (f"this node sends it itself, as '{name}', and two that carry the "
                              "same path undo each other's work; 'exclude' it in one of them")
            if reason or path in stays:
                self.problems[path] = "never", reason or f"what is there stays: {stays[path]}"
            else:
                self._judge(path, entry)
        for path in sorted({*self.present, *manifest.paths()}, reverse=True):
            if path not in order.entries and path not in stays and order.covers(path) \
                    and not selection.why_not(path):
                self._judge_gone(path)
        self._spare_withheld(selection)
        if not order.force:
            self._limit_deletions()

    def differences(self) -> list[dict[str, str]]:
        """Return how each path differs, for the sender: "foreign" is known of what stays."""
        found = []
        for path in self.changed:
            why, known = DIFFERS if path in self.present else ONLY_HERE, self.standing[path]
            found.append({"path": path, "why": why, "known": "" if known == FOREIGN else known})
        for path in (*self.gone, *self.foreign):
            found.append({"path": path, "why": ONLY_THERE,
                          "known": self.standing.get(path, FOREIGN)})
        if not self._order.generation:      # a sender gets these among the problems
            found += [{"path": path, "why": why, "known": WITHHELD,
                       "reason": self.problems[path][1]} for path, why in self.withheld.items()]
        return sorted(found, key=lambda each: each["path"])

    def _may_be_system(self, path: str) -> bool:
        """Return True if a path may belong to a node's operating system and not to the site."""
        return path.startswith(CONFIGURATION) and not self._order.selection.is_strict(path)

    def _without_owner(self) -> set[str]:
        """Return the paths of the sender's operating system whose owner does not exist here."""
        users = set(account_names(self._machine, "/etc/passwd").values())
        groups = set(account_names(self._machine, "/etc/group").values())
        unowned = {path for path, entry in self._order.entries.items()
                   if not ((entry.owner in users or entry.owner.startswith("#"))
                           and (entry.group in groups or entry.group.startswith("#")))}
        return {path for path in self._order.entries
                if self._may_be_system(path) and within(unowned, path)}

    def _keep_directories_of(self, paths: Iterable[str]) -> None:
        """Note that some paths stay, so the directories above them cannot be deleted."""
        self._occupied.update(ancestors(paths))

    @cached_property
    def _system_paths(self) -> set[str]:
        return ownership.system_paths(self._machine, self._order.patterns)

    def _judge(self, path: str, entry: SyncEntry) -> None:
        present = self.present.get(path)
        if present is not None and present.fingerprint == entry.fingerprint:
            self.equal[path] = entry.fingerprint
            return
        self.changed[path] = entry
        if present is not None:
            self.standing[path] = self._standing(path, present)
        else:
            self.standing[path] = UNDELETED if self._state.was_sender and path in self._manifest \
                else AGREED

    def _judge_gone(self, path: str) -> None:
        present = self.present.get(path)
        if present is None:
            self.equal[path] = None
            return
        standing = self._standing(path, present)
        if not self._order.selection.is_strict(path) and (
                path not in self._manifest or path in self._occupied
                or path in self._system_paths):
            self.equal[path] = None             # from now on it is this node's own
            self._keep_directories_of([path])
        elif standing == FOREIGN:
            self.foreign.append(path)
        else:
            self.standing[path] = standing
            self.gone.append(path)

    def _spare_withheld(self, selection: Selection) -> None:
        """Turn each change to a file that this node would withhold into a problem."""
        unshared = [path for path in (*self.changed, *self.gone, *self.foreign)
                    if path in self.present
                    and self.present[path].fingerprint not in self._manifest.fingerprints(path)]
        words = identifying_files(self._machine, Places(self._order.resource), selection, unshared)
        for path, word in words.items():
            if self.changed.pop(path, None):
                self.withheld[path] = DIFFERS
                reason = (f"the file there has that node's own '{word}' and is not replaced; copy "
                          "the correct version by hand, or 'exclude' it")
            else:
                self.withheld[path] = ONLY_THERE
                reason = (f"only that node has it, with its own '{word}', and it is not deleted; "
                          f"copy it to {self._order.node} by hand, or 'exclude' it")
            self.problems[path] = WITHHELD, reason
        spared = {*self.withheld, *ancestors(self.withheld)}
        self.gone = [path for path in self.gone if path not in spared]
        self.foreign = [path for path in self.foreign if path not in spared]

    def _standing(self, path: str, present: SyncEntry) -> str:
        known = self._manifest.fingerprints(path)
        if present.fingerprint in known:
            return AGREED
        if known and self._state.was_sender:
            return UNSENT
        if self._may_be_system(path) or (self._order.selection.site and path == accounts.FILE):
            return AGREED if known else FOREIGN
        if known:
            return CONFLICT
        return UNSENT if self._state.was_sender and self._state.complete else FOREIGN

    def _limit_deletions(self) -> None:
        """Make problems of deletions that look like a mistake."""
        manifest, gone = self._manifest, frozenset(self.gone)
        renamed = Counter(entry.fingerprint for path, entry in self.changed.items()
                          if path not in self.present)
        for path in self.gone:
            fingerprint = self.present[path].fingerprint
            if renamed[fingerprint]:
                renamed[fingerprint] -= 1
            elif path in manifest:
                self.lost.append(path)
        before = manifest.recently_deleted()
        recent, of = before + len(self.lost), before + len(manifest)
        if self.lost and recent > ALWAYS_DELETED and (recent > MOST_DELETED
                                                      or recent > LARGEST_SHARE * of):
            reason = (f"{recent} of {of} paths would be deleted within {RECENT:g} s; if that is "
                      f"meant: {FORCE}")
            self.problems.update((path, (TOO_MANY, reason)) for path in gone)
        for root in self._order.selection.directories:
            inside = root + "/"
            held = [path for path in manifest.paths() if path.startswith(inside)]
            if any(path in gone for path in held) and not any(
                    path.startswith(inside) for path in self._order.entries) \
                    and all(path in gone or path in self.equal for path in held):
                reason = (f"{root} was emptied on {self._order.node}, and all that was replicated "
                          "in it would go; if that is meant, and nothing has to be mounted: "
                          f"{FORCE}")
                self.problems.update((path, (EMPTIED, reason)) for path in gone
                                     if path == root or path.startswith(inside))
        self.gone = [path for path in self.gone if path not in self.problems]


def _sent_here(machine: Machine, resource: str) -> dict[str, Selection]:
    """Return what other resources send from this node, by the name of the resource."""
    found = {}
    for name in machine.files.names(RUN_DIRECTORY):
        try:
            if not name.startswith(".") and name != resource \
                    and files.holder(machine.root + Places(name).sender_lock) is not None:
                found[name] = select(machine, settings.read(machine, name))
        except (OSError, errors.MailhaError):
            pass                # it has just ended, or it is no sender of ours
    return found
