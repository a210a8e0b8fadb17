# SPDX-License-Identifier: GPL-2.0-or-later
"""Give the standby the empty logs and the directories that the site has gained since setup.

The timer and `mailha sync push` send them from the active node. Unlike setup, this runs unattended,
so it changes nothing that it has not created.
"""

from __future__ import annotations

import grp
import hashlib
import json
import os
import pwd
import re

from mailha.check.needs.paths import RECORD, CreatedPaths, PathSearch
from mailha.common import errors
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.peering import peers, ssh
from mailha.products.postfix.agent import DEFAULT_QUEUE
from mailha.products.postfix.ownership import MAILDROP, MESSAGES
from mailha.services import contents, records
from mailha.services.contents import SERVICES, Contents
from mailha.site.inventory import places
from mailha.site.inventory.packages import MACHINE, kind_of
from mailha.site.records.watch_settings import RUN_DIRECTORY
from mailha.status import comparison
from mailha.steps import skeleton
from mailha.sync import empty_copies
from mailha.sync.empty_copies import EmptyCopy
from mailha.sync.selection import ancestors

TIMEOUT = 20.0

SENT = f"{RUN_DIRECTORY}/sent-paths"
"""A digest of what the timer has sent last."""


def send(machine: Machine, occasion: str = "") -> None:
    """Send the paths, if this is the active node of a site. Raises errors.Failed.

    occasion: from the timer. While it and the paths stay the same, nothing is sent again.
    """
    site = contents.read(machine) if machine.files.exists(contents.FILE) else None
    if site is None or not records.is_active(machine, site.resource(SERVICES)):
        return
    skipped = _skipped(machine, site)

    def list_logs_and_queue() -> bytes:
        return json.dumps(_gained(machine, skipped)).encode()

    listing = machine.children.bounded(list_logs_and_queue, timeout=TIMEOUT)
    digest = hashlib.sha256(listing + occasion.encode()).hexdigest()
    if occasion and machine.files.text(SENT) == digest:
        return
    if occasion:  # before the attempt, because a peer may refuse each one
        machine.files.write_atomic(SENT, digest.encode())
    named = PathSearch(machine, site, list(skipped)).named().empty
    copies = skeleton.directories(machine, list({*named, *ancestors(named)} - {""}), named)
    request = json.dumps([*copies, *json.loads(listing)]).encode()
    for peer in peers.peers(machine):
        next(ssh.run_remote(machine, peer.node, ssh.CREATE_PATHS, TIMEOUT, request), None)


def send_if_due(machine: Machine) -> None:
    """Send after each change, and after each comparison that has reached the standby."""
    last = comparison.read(machine)
    if last and len(last.nodes) > 1:
        send(machine, str(last.time))


def _skipped(machine: Machine, site: Contents) -> set[str]:
    """Return the places that move with the mail, belong to a machine, or may hang."""
    skipped = places.foreign_mounts(machine) - set(skeleton.DIRECTORIES)
    skipped.update(source.removesuffix(path) or source for path, source in site.mounts.items())
    skipped.update(f"{DEFAULT_QUEUE}/{name}" for name in (*MESSAGES, MAILDROP))
    return skipped.union(site.mounts, site.machine, *site.local.values())


def _gained(machine: Machine, skipped: set[str]) -> list[EmptyCopy]:
    """Return setup's skeleton without what would pile up on the standby."""
    chosen: dict[str, EmptyCopy] = {}
    for copy in skeleton.collect(machine, skipped):
        directory, name = os.path.split(copy.path)
        if copy.path in skeleton.DIRECTORIES:
            chosen[copy.path] = copy
        elif parent := chosen.get(directory):
            is_machine = directory in skeleton.DIRECTORIES and kind_of(name, name) == MACHINE
            is_dated = re.search(r"20\d\d|^[\dA-Fa-f]{1,2}$|\d{6}", name)  # or hashed
            # A service creates the directories in its own cache.
            is_cached = directory.startswith("/var/cache/") and parent.uid == copy.uid
            if copy.path.startswith(DEFAULT_QUEUE) or not (is_machine or is_dated or is_cached):
                chosen[copy.path] = copy
    return [chosen[path] for path in sorted(chosen)]


def receive(machine: Machine, request: str) -> None:
    """Create the paths that the standby lacks, and record the failures. Raises errors.Failed."""
    try:
        copies = {row[0]: EmptyCopy._make(row) for row in json.loads(request)}
    except (ValueError, TypeError, LookupError):
        raise errors.Failed("the input is not a list of paths from the other node") from None
    site = contents.read(machine)
    if records.is_active(machine, site.resource(SERVICES)):
        return
    skipped = _skipped(machine, site)
    old, new = documents.read(machine, RECORD, CreatedPaths), CreatedPaths(machine.clock.wall())
    for path, copy in sorted(copies.items()):
        if is_within(path, skipped):
            continue
        real = os.path.realpath(machine.root + path).removeprefix(machine.root)
        exists = os.path.lexists(machine.root + path)
        own_inode = old.inodes.get(path, 0) if old and exists else 0
        if is_within(real, skipped) or (exists and not own_inode):
            continue
        try:
            _require_owner(copy)
            new.inodes[path] = empty_copies.create(machine.root, copy, own_inode)
        except FileExistsError:
            pass
        except KeyError:
            new.failed[path] = f"{copy.user}:{copy.group} is unknown"
        except OSError as error:
            new.failed[path] = new.failed.get(os.path.dirname(path), str(error.strerror))
    documents.write(machine, RECORD, new)


def _require_owner(copy: EmptyCopy) -> None:
    """Raise KeyError for an account that this node lacks: its id may be another one's."""
    if copy.user:
        pwd.getpwnam(copy.user)
    if copy.group:
        grp.getgrnam(copy.group)
