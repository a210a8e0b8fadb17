# SPDX-License-Identifier: GPL-2.0-or-later
"""The sender: keeps every peer up to date with the selected files.

It runs on the active node as the systemd service mailha-sync@.service, which the config-sync
resource starts and stops. It keeps running when a peer (a receiving node) fails.
"""

from __future__ import annotations

import os
import select
import signal
import sys
import time
from contextlib import suppress

from mailha.cluster import cib, pacemaker
from mailha.common import errors
from mailha.node.files import FileLock
from mailha.node.machine import Machine
from mailha.node.systemd import notify, watchdog_interval
from mailha.peering import peers
from mailha.sync import freshness, sent_mark
from mailha.sync.cluster import delete_attributes
from mailha.sync.comparing import LEFT_ALONE
from mailha.sync.control import ControlServer
from mailha.sync.replica import IN_STEP, Replica
from mailha.sync.reporting import LAG_THRESHOLD, SyncReport
from mailha.sync.settings import SyncPlaces
from mailha.sync.source import SyncSource

FLUSH_TIMEOUT = 5.0
"""How long a stop waits for changes to be acknowledged, in seconds. This delays a switchover."""

POLL_INTERVAL = 1.0
"""The interval between checks for changes to the pairing, in seconds."""

TRANSIT_POLL_INTERVAL = 0.05
"""The same while a change is on its way, so that the peer soon learns that it lacks nothing."""

RESOURCE_CHECK_INTERVAL, CIB_TIMEOUT = 30.0, 2.0
"""Seconds between two checks that the cluster still has the resource, and the limit for one."""


def main(machine: Machine, resource: str) -> None:
    """Send until SIGTERM. Any errors.MailhaError is also written to a file for the agent."""
    try:
        send(machine, resource, StopSignal())
    except errors.MailhaError as error:
        machine.files.write_atomic(SyncPlaces(resource).ended, str(error).encode(
            "utf-8", "surrogateescape")[:4096], 0o600)
        raise


class StopSignal:
    """A flag that becomes true, and whose descriptor becomes readable, on SIGTERM or SIGINT."""

    def __init__(self) -> None:
        self.reader, self._writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._stopped = False
        # scanning.is_open_for_writing() briefly takes a lease on a file. If another process opens
        # the file just then, the kernel sends SIGIO, which would kill the sender unless ignored.
        signal.signal(signal.SIGIO, signal.SIG_IGN)
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self.stop)

    def __bool__(self) -> bool:
        return self._stopped

    def stop(self, *_: object) -> None:
        """Request the stop, as a signal does."""
        self._stopped = True
        os.write(self._writer, b"!")


class Announcer:
    """Tells the peers through the cluster what they lack. That also works when SSH fails."""

    def __init__(self, source: SyncSource) -> None:
        self._source = source
        self._shown: dict[tuple[str, str], str] = {}

    def show_backlog(self, node: str, value: str) -> None:
        """Tell a peer whether it would lack changes if it started the mail."""
        self._set(node, freshness.BEHIND, value)

    def show_mark(self) -> None:
        """Show the mark to mailha.sync.standby. A site has no MTA on the standby."""
        source = self._source
        if not source.selection.site:
            name = sent_mark.attribute(source.places.resource)
            self._set(source.settings.node, name, source.mark.state)

    def _set(self, node: str, name: str, value: str) -> None:
        if not self._source.settings.in_cluster or self._shown.get((node, name)) == value:
            return
        self._shown.pop((node, name), None)
        with suppress(errors.Failed):       # the next call tries again
            pacemaker.set_attribute(self._source.machine, name, value,
                                    freshness.ATTRIBUTE_TIMEOUT, node)
            self._shown[node, name] = value


def send(machine: Machine, resource: str, stopping: StopSignal) -> None:
    """Send until the stop is requested. Raises errors.MailhaError if the sender cannot start."""
    lock = _lock(machine, SyncPlaces(resource))
    try:
        source = SyncSource(machine, resource)
        report = SyncReport(source)
        signature = _restart_peer_threads(source, report)
        server = ControlServer(machine.root + source.places.control, report.handlers())
        source.mark.start()
        notify("READY=1")
        next_keepalive, next_resource_check = 0.0, time.monotonic() + RESOURCE_CHECK_INTERVAL
        announcer = Announcer(source)
        poll_interval = POLL_INTERVAL
        while not stopping:
            # Feed systemd's watchdog only when due, not in every pass: each message wakes systemd.
            if time.monotonic() >= next_keepalive:
                notify("WATCHDOG=1")
                next_keepalive = time.monotonic() + (watchdog_interval() or 60.0) / 2
            if time.monotonic() >= next_resource_check:
                next_resource_check = time.monotonic() + RESOURCE_CHECK_INTERVAL
                if _is_removed(source):
                    print("WARNING: exiting, because the cluster no longer has this resource",
                          file=sys.stderr)
                    machine.files.remove(source.places.settings)
                    delete_attributes(machine, resource)
                    stopping.stop()
            if _pairing_signature(source) != signature:
                signature = _restart_peer_threads(source, report)
            select.select([source.fileno(), stopping.reader], [], [], poll_interval)
            source.export_accounts()
            source.drain()
            poll_interval = POLL_INTERVAL
            for replica in report.replicas:
                value = backlog(replica)
                announcer.show_backlog(replica.node, value)
                if value == freshness.IN_TRANSIT and replica.state == IN_STEP:
                    poll_interval = TRANSIT_POLL_INTERVAL
                if replica.replaced:
                    # The peer runs a newer sender, so this one was left over by a stop action that
                    # was killed. Exit, because this node receives nothing while it runs a sender.
                    print(f"WARNING: exiting, because {replica.node} is the sender now",
                          file=sys.stderr)
                    stopping.stop()
            announcer.show_mark()
        notify("STOPPING=1")
        source.export_accounts()
        source.drain()
        _flush(source, report, announcer)
        _close_mark(source)
        server.close()
    finally:
        lock.release()


def _is_removed(source: SyncSource) -> bool:
    """Return True if no stop will come, so that this node would go on sending as the standby."""
    if not source.settings.in_cluster:
        return False
    try:
        return cib.find(cib.read(source.machine, CIB_TIMEOUT), source.places.resource) is None
    except errors.Failed:
        return False


def lacks_changes(replica: Replica) -> bool:
    """Return True if a change is overdue on a peer, or if the peer could not install one."""
    if any(code not in LEFT_ALONE for code, _ in replica.problems.values()):
        return True
    return replica.age() > (0.0 if replica.trouble else LAG_THRESHOLD)


def backlog(replica: Replica) -> str:
    """Return the value of freshness.BEHIND for a peer."""
    if lacks_changes(replica):
        return freshness.OVERDUE
    return freshness.IN_TRANSIT if replica.unsent() else freshness.NO_BACKLOG


def _pairing_signature(source: SyncSource) -> object:
    """Return a value that changes whenever the set of peers changes."""
    return source.settings.peers, source.machine.files.modified(peers.PEERS)


def _restart_peer_threads(source: SyncSource, report: SyncReport) -> object:
    """Start a thread for each configured peer, or for each paired node, and stop the old threads.

    All peers are compared again, because a node that was paired again may be a new machine.
    Returns the value of _pairing_signature() that was applied.
    """
    signature, machine = _pairing_signature(source), source.machine
    replicas, unpaired = [], {}
    for name in source.settings.peers or [peer.node for peer in peers.peers(machine)]:
        try:
            if name != source.settings.node:
                replicas.append(Replica(peers.find(machine, name), source))
        except errors.MailhaError as error:
            unpaired[name] = _with_advice_for_voter(source, name, error)
    old_replicas = report.replicas
    source.listeners = {replica.node: replica.add for replica in replicas}
    report.replicas, report.unpaired = replicas, unpaired
    for replica in old_replicas:
        replica.stop()
    for replica in replicas:
        replica.start()
    notify(f"STATUS=sending to {', '.join(replica.node for replica in replicas) or 'no peer'}")
    return signature


def _with_advice_for_voter(source: SyncSource, node: str, error: errors.MailhaError
                           ) -> errors.MailhaError:
    """Return the error about a peer. A third node may only vote, and then needs no pairing."""
    others = set(source.settings.peers) - {source.settings.node, node}
    if not others or not isinstance(error, peers.NotPaired):
        return error
    return errors.Failed(error.reason, remedy=f"run 'mailha sync pair {node}', or name only the "
                                              "mail nodes in the parameter peers")


def _flush(source: SyncSource, report: SyncReport, announcer: Announcer) -> None:
    """Wait up to FLUSH_TIMEOUT until the reachable peers have all changes; stop the threads."""
    deadline = time.monotonic() + FLUSH_TIMEOUT
    for replica in report.replicas:
        if replica.connected and not source.pause.reason():
            replica.wait_done(max(0.0, deadline - time.monotonic()), reachable=True)
        paths = replica.unsent()
        if paths:
            print(f"WARNING: {len(paths)} changes were not sent to {replica.node}, such as "
                  f"{', '.join(paths[:5])}", file=sys.stderr)
        if paths or replica.problems or not replica.connected:
            announcer.show_backlog(replica.node, freshness.OVERDUE)
        else:
            announcer.show_backlog(replica.node, freshness.NO_BACKLOG)
        replica.stop()


def _close_mark(source: SyncSource) -> None:
    """Leave the last mark on the mail disk. A failure does not prevent the stop."""
    is_shutdown = False
    with suppress(errors.MailhaError):
        if source.machine.files.exists(source.places.disk):
            is_shutdown = source.machine.systemd.state(timeout=1.0) == "stopping"
    try:
        source.mark.close(is_shutdown=is_shutdown)
    except errors.MailhaError as error:
        print(f"WARNING: cannot mark the mail disk: {error.reason}", file=sys.stderr)


def _lock(machine: Machine, places: SyncPlaces) -> FileLock:
    """Take the lock that tells a receiver on this node that a sender is running."""
    machine.files.make_directory(places.run_directory, 0o700)
    lock = machine.files.lock(places.sender_lock)
    if lock is None:
        raise errors.Failed(f"another sender is running for {places.resource} on this node",
                            remedy="stop it")
    return lock
