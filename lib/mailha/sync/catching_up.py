# SPDX-License-Identifier: GPL-2.0-or-later
"""Before the mail starts on a node, get the changes that the former active node has not sent.

The files move, not the mail: a ban or a refused start would leave no node if the other one failed
too. The starting node opens a session for its peer, and the peer sends once, as a sender would.
The starting node keeps each file that it has changed itself. If the peer cannot send, the mail
starts anyway, and mailha.sync.outdated records that.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Any, Callable, Mapping

from mailha.cluster import cib, pacemaker
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.sync import (
    accounts,
    cluster,
    freshness,
    generation,
    hooks,
    outdated,
    own_files,
    pause,
    peers,
    protocol,
    snapshots,
)
from mailha.sync.comparing import LEFT_ALONE
from mailha.sync.generation import SyncState, locked
from mailha.sync.link import PeerLink, SyncRequest, within
from mailha.sync.manifest import Manifest
from mailha.sync.outdated import Outdated
from mailha.sync.scanning import EVERYTHING, Scanner
from mailha.sync.selection import select
from mailha.sync.settings import SyncPlaces, SyncSettings

PEER_TIMEOUT = 20.0
"""Guarantee: the start of the mail waits at most this many seconds for the peer."""

HOOKS_TIMEOUT = 10.0
QUERY_TIMEOUT = 5.0

MAX_FAILOVER_TIME = 600.0
"""If the peer is lost, a comparison within this many seconds shows that nothing is missing."""


def catch_up(machine: Machine, node: str, warn: Callable[[str], None]) -> None:
    """Update this node, or record that it may be outdated. Raises errors.MailhaError."""
    configuration = cib.read(machine, QUERY_TIMEOUT)
    resource = cluster.site_resource(configuration)
    if resource is None:
        return
    settings = cluster.configured_settings(configuration, resource, node)
    places = SyncPlaces(settings.resource)
    state = SyncState(machine, places)
    if not state.generation or not settings.peers or machine.files.exists(places.settings):
        return  # setup has just copied the files, or this node is the sender already
    peer = state.node if state.node in settings.peers else settings.peers[0]
    newest = generation.newest(machine, configuration, resource, QUERY_TIMEOUT)
    is_online = peer in pacemaker.status(machine, QUERY_TIMEOUT).online
    was_just_compared = not is_online and freshness.age(machine, node) <= MAX_FAILOVER_TIME
    is_current = newest <= state.generation and (state.node == node or was_just_compared)
    record = outdated.read(machine, places)
    if record is None and not is_current:
        reason = "it did not answer in time" if is_online else "it was offline"
        record = Outdated(peer, outdated.last_current(machine, places), reason)
        # Write it first, because this process may be killed at its timeout.
        outdated.write(machine, places, record)
    if is_online:
        try:
            _ask(machine, places, node, peer)
        except errors.MailhaError as error:
            if record:
                outdated.write(machine, places, replace(record, reason=error.reason))
        else:
            outdated.mark_current(machine, places)
    if record := outdated.read(machine, places):
        warn(record.describe(node))
    for name, failure in hooks.run_on_sender(machine, settings, HOOKS_TIMEOUT).items():
        warn(f"{name}: {failure}")


def _ask(machine: Machine, places: SyncPlaces, node: str, peer: str) -> None:
    """Let the peer send its changes, and wait for them. Raises errors.Failed."""
    link = PeerLink(machine, peers.find(machine, peer))
    state = _next_session(machine, places)
    message = {"node": node, "peer": peer, "generation": state.generation, "session": state.session}
    try:
        link.query("unsent", places.resource, message, {}, PEER_TIMEOUT)
    finally:
        _next_session(machine, places)  # a late transfer must not change files during the start


def _next_session(machine: Machine, places: SyncPlaces) -> SyncState:
    with locked(machine, places):
        state = SyncState(machine, places)
        state.admit(state.generation, state.node)
    return state


def send_unsent(machine: Machine, places: SyncPlaces, message: Mapping[str, Any]) -> None:
    """Answer _ask(): send what this node has changed as the active node. Raises errors.Failed."""
    state = SyncState(machine, places)
    if not state.was_sender:
        return
    configuration = cib.read(machine, QUERY_TIMEOUT)
    resource = cluster.site_resource(configuration)
    if resource is None or resource.identifier != places.resource:
        raise errors.Failed(f"{places.resource} is not the config-sync resource of the site")
    settings = cluster.configured_settings(configuration, resource, message["peer"])
    link = PeerLink(machine, peers.find(machine, message["node"]))
    request = _make_request(machine, settings, message["generation"], message["session"])
    manifest = Manifest(machine, places)
    snapshots.add_base(machine, request, manifest)
    unsent = _unsent_paths(request, manifest)
    if state.node != settings.node or state.generation < request.generation:
        # The peer has been active since, so this node's other files may be old.
        request.whole = frozenset(unsent)
        request.entries = {
            path: entry for path, entry in request.entries.items() if within(unsent, path)
        }
    if unsent:
        _send(machine, places, link, request)
    elif request.whole:
        # The peer lacks nothing, unless it was restored from a snapshot.
        with suppress(errors.Failed):
            _send(machine, places, link, request)


def _make_request(
    machine: Machine, settings: SyncSettings, number: int, session: int
) -> SyncRequest:
    selection = own_files.for_sender(machine, select(machine, settings))
    request = SyncRequest(
        settings.resource,
        settings.node,
        selection,
        number,
        session,
        patterns=list(selection.packages),
        packages=pause.versions(machine, selection.packages),
        sysctl=settings.apply_sysctl,
        whole=frozenset([EVERYTHING]),
        is_catch_up=True,
    )
    request.set_entries(Scanner(machine, selection).scan())
    return request


def _unsent_paths(request: SyncRequest, manifest: Manifest) -> set[str]:
    """Return the paths that were changed, created or deleted since the peer acknowledged them."""
    paths = set()
    for path, entry in request.entries.items():
        if entry.fingerprint not in manifest.fingerprints(path):
            paths.add(path)
    for path in manifest.paths():
        if path not in request.entries and request.covers(path):
            paths.add(path)
    return paths.difference(manifest.unshared or ())


def _send(machine: Machine, places: SyncPlaces, link: PeerLink, request: SyncRequest) -> None:
    """Apply a request to the peer. Raises errors.Failed if the peer still lacks a change."""
    if reason := pause.Pause(machine, places).reason():
        raise errors.Failed(reason)
    places.make_run_directory(machine)
    answer = link.reconcile(places, request, PEER_TIMEOUT)
    if hooks.ACCOUNTS in answer["due"] and (answer["problems"] or answer["skipped"]):
        # A file may belong to a user that has only just arrived.
        link.query("hooks", places.resource, request.to_message(), protocol.HOOKS, PEER_TIMEOUT)
        answer = link.reconcile(places, request, PEER_TIMEOUT)
    failed = {*answer["skipped"], *(problem["path"] for problem in answer["problems"])}
    with locked(machine, places):
        manifest = Manifest(machine, places)
        manifest.agree(request.fingerprints(manifest.paths(), failed))
    if accounts.FILE in request.entries.keys() - failed:
        accounts.acknowledge(machine, request.entries[accounts.FILE].digest)
    for problem in answer["problems"]:
        if problem["code"] not in LEFT_ALONE:
            raise errors.Failed(f"{problem['path']}: {problem['reason']}")
