# SPDX-License-Identifier: GPL-2.0-or-later
"""List, fetch and restore the copies that config-sync keeps of overwritten and deleted files.

The copies may be on this node or on a peer; see mailha.sync.kept.
"""

from __future__ import annotations

import os
import shutil
from contextlib import contextmanager
from typing import Iterator

from mailha.common import errors
from mailha.node.files import failure, known_members
from mailha.node.machine import Machine
from mailha.peering import peers, protocol
from mailha.sync import control
from mailha.sync.generation import SyncState, locked
from mailha.sync.kept import NEEDS_REVIEW, REPLACED, UNDELETED, KeptCopies, KeptCopy, format_time
from mailha.sync.link import PeerLink
from mailha.sync.safe_paths import parent, replace, sync_to_disk
from mailha.sync.settings import SyncPlaces

REPLY_TIMEOUT = 180.0
"""Timeout for a peer's reply, in seconds."""


def list_copies(machine: Machine, places: SyncPlaces, path: str,
                node: str | None) -> list[KeptCopy]:
    """Return the copies of a path, newest first. If the path is "", return all copies.

    node: the peer that keeps them, or None for this node.
    Raises errors.Failed.
    """
    if node is None:
        return KeptCopies(machine, places).listing(path)
    answer = PeerLink(machine, peers.find(machine, node)).query(
        "kept", places.resource, {"path": path}, protocol.COPIES, REPLY_TIMEOUT)
    return [KeptCopy(**known_members(KeptCopy._fields, copy)) for copy in answer["copies"]]


def choose_copy(copies: list[KeptCopy], selector: str | None, path: str,
                node: str | None) -> KeptCopy:
    """Return the copy with a given time or location, or the newest. Raises errors.Failed."""
    where = f"on {node}" if node else "on this node"
    deletions = [copy for copy in copies if copy.why == UNDELETED]
    copies = [copy for copy in copies if copy.why != UNDELETED]
    if not copies and deletions:
        raise errors.Failed(f"{path} was deleted {where}, so there is no copy to restore",
                            remedy=f"to repeat the deletion, run rm '{path}' on the active node")
    if not copies:
        raise errors.Failed(f"no copy of {path} is kept {where}",
                            remedy="the other node may have one: use '--on NODE'")
    if selector is None:
        return copies[0]
    matches = [copy for copy in copies if selector in (
        copy.place, copy.when, format_time(copy.when), format_time(copy.when)[:-4])]
    if len(matches) != 1:
        raise errors.Failed(f"{len(matches)} copies of {path} {where} match '{selector}'",
                            remedy="specify the location that 'mailha sync kept PATH' shows")
    return matches[0]


def mark_seen(machine: Machine, places: SyncPlaces, path: str) -> int:
    """Mark the copies of a path as reviewed, and return how many were marked.

    If the path is "", all copies are marked.
    Raises errors.Failed if no copy needs review.
    """
    copies = KeptCopies(machine, places)
    unreviewed = [copy for copy in copies.listing(path) if copy.why in NEEDS_REVIEW]
    if not unreviewed:
        raise errors.Failed(f"no copy{' of ' + path if path else ''} needs review on this node",
                            remedy="'mailha sync kept --open' lists the copies that do")
    with locked(machine, places):
        copies.mark_seen(unreviewed)
    return len(unreviewed)


def refuse_on_standby(machine: Machine, places: SyncPlaces) -> None:
    """Raise errors.Failed on the standby, where the sender would overwrite a restored file."""
    if control.sender_pid(machine, places.resource):
        return
    state = SyncState(machine, places)
    if state.node and not state.was_sender:
        raise errors.Failed(
            f"this node receives from {state.node}, which would overwrite the restored file",
            remedy=f"run 'mailha sync restore PATH --on {peers.node_name(machine)}' on "
                   f"{state.node}; to just read the copy, use '--to FILE'")


@contextmanager
def fetched(machine: Machine, places: SyncPlaces, path: str, node: str | None) -> Iterator[str]:
    """Fetch a peer's file with its attributes, and yield a directory DIR that holds it as DIR/path.

    node: None for a local file. In that case nothing is copied, and the machine's root is yielded.
    Raises errors.Failed.
    """
    if node is None:
        yield machine.root
        return
    places.make(machine)
    # Name it like the receiver's staging directories, so that the receiver cleans it up if this
    # process is killed.
    top = f"{machine.root}{places.state_directory}/incoming-{os.getpid()}"
    try:
        os.makedirs(top + os.path.dirname(path), 0o700)
        PeerLink(machine, peers.find(machine, node)).fetch(places, path, top + path, REPLY_TIMEOUT)
        yield top
    finally:
        shutil.rmtree(top, ignore_errors=True)


def restore(machine: Machine, places: SyncPlaces, source: str, path: str) -> str:
    """Restore a file or link from a copy, sync it to disk, and keep a copy of the current file.

    source: the path of the copy on this machine.
    Returns the location where the current file is kept, or "" if there was none.
    Raises errors.Failed.
    """
    previous = ""
    with locked(machine, places):
        try:
            with parent(machine.root, path) as (directory, name):
                if os.path.lexists(machine.root + path):
                    previous = KeptCopies(machine, places).keep(path, REPLACED)
                    sync_to_disk(machine.root, [path])      # the kept copy may be a hard link
                replace(source, directory, name)
        except OSError as error:
            raise failure("restore", path, error) from None
    return previous


def write_copy(path: str, source: str) -> None:
    """Write the content of a copy to a new file with mode 0600. Raises errors.Failed."""
    try:
        with open(source, "rb") as copy, open(os.open(
                path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb") as file:
            shutil.copyfileobj(copy, file)
    except OSError as error:
        raise failure("write", path, error) from None
