# SPDX-License-Identifier: GPL-2.0-or-later
"""Before the mail starts on a node, get the changes that the former active node has not sent.

The files move, not the mail: a ban or a refused start would leave no node if the other one failed
too. The starting node opens a session for its peer, and the peer sends once, as a sender would.
The starting node keeps each file that it has changed itself. If the peer cannot send, the mail
starts anyway: mailha.sync.outdated records that, and mailha.sync.deferral keeps mail from bouncing.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Any, Callable, Mapping, Sequence

from mailha.cluster import cib, pacemaker
from mailha.cluster.cib import Cib, Resource
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.peering import peers, protocol
from mailha.sync import (
    accounts,
    cluster,
    deferral,
    freshness,
    generation,
    hooks,
    outdated,
    own_files,
    pause,
    sent_mark,
    snapshots,
)
from mailha.sync.comparing import LEFT_ALONE
from mailha.sync.freshness import MAX_FAILOVER_TIME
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


def catch_up(machine: Machine, node: str, warn: Callable[[str], None]) -> None:
    """Update this node, or record that it may be outdated. Raises errors.MailhaError."""
    configuration = cib.read(machine, QUERY_TIMEOUT)
    resource = cluster.site_resource(configuration)
    if resource is None:
        return
    settings = cluster.configured_settings(configuration, resource, node)
    places = SyncPlaces(settings.resource)
    peer = _former_sender(machine, places, settings.peers)
    if not peer:
        return
    is_online = peer in pacemaker.status(machine, QUERY_TIMEOUT).online
    was_just_compared = not is_online and freshness.age(machine, node) <= MAX_FAILOVER_TIME
    record = outdated.read(machine, places)
    if record is None and not _is_current(
        machine, configuration, resource, node, was_just_compared
    ):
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
    _defer_if_outdated(machine, places, node, warn)
    for name, failure in hooks.run_on_sender(machine, settings, HOOKS_TIMEOUT).items():
        warn(f"{name}: {failure}")


def assess(machine: Machine, node: str, warn: Callable[[str], None]) -> None:
    """Record whether this node may be outdated, for the profiles that cannot catch up.

    Raises errors.MailhaError.
    """
    configuration = cib.read(machine, QUERY_TIMEOUT)
    for resource in cluster.product_resources(configuration):
        places = SyncPlaces(resource.identifier)
        peer = _former_sender(machine, places, cluster.peers_of(configuration, resource, node))
        if not peer:
            continue
        was_just_compared = freshness.age(machine, node, places.resource) <= MAX_FAILOVER_TIME
        if outdated.read(machine, places) is None and not _is_current(
            machine, configuration, resource, node, was_just_compared
        ):
            since = outdated.last_current(machine, places)
            outdated.write(machine, places, Outdated(peer, since, "it has not sent them"))
        _defer_if_outdated(machine, places, node, warn)


def _former_sender(machine: Machine, places: SyncPlaces, peer_names: Sequence[str]) -> str:
    """Return the peer that may have later changes; "" if there is none."""
    state = SyncState(machine, places)
    if not state.generation or not peer_names or machine.files.exists(places.settings):
        return ""  # the files have just been copied, or this node is the sender already
    return state.node if state.node in peer_names else peer_names[0]


def _is_current(
    machine: Machine, configuration: Cib, resource: Resource, node: str, was_just_compared: bool
) -> bool:
    """Return True if this node knows, without its peer, that it has missed no change."""
    state = SyncState(machine, SyncPlaces(resource.identifier))
    newest = generation.newest(machine, configuration, resource, QUERY_TIMEOUT)
    if newest <= state.generation and (state.node == node or was_just_compared):
        return True
    if freshness.backlog(machine, node) == freshness.IN_TRANSIT:
        return False  # the sender may have crashed before it could write the mark
    return sent_mark.proves_current(machine, configuration, resource, newest, QUERY_TIMEOUT)


def _defer_if_outdated(
    machine: Machine, places: SyncPlaces, node: str, warn: Callable[[str], None]
) -> None:
    deferral.begin_if_outdated(machine, places.resource, warn)
    if record := outdated.read(machine, places):
        warn(record.describe(node))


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
    unsent = request.unsent_paths(manifest)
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
