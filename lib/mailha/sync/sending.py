# SPDX-License-Identifier: GPL-2.0-or-later
"""The sender: keeps every peer up to date with what is selected here, as long as it lives.

It is a service of systemd (mailha-sync@.service), which the resource starts and stops. Nothing that
a peer does, or is, ever ends it.
"""

from __future__ import annotations

import os
import select
import signal
import sys
import time

from mailha.common import errors
from mailha.node.files import FileLock
from mailha.node.machine import Machine
from mailha.node.systemd import notify, watchdog_interval
from mailha.sync import peers
from mailha.sync.control import Server
from mailha.sync.replica import Replica
from mailha.sync.reporting import SyncReport
from mailha.sync.settings import Places
from mailha.sync.source import SyncSource

FLUSH = 5.0
"""Seconds that a stop waits for what has not been acknowledged. Mail waits for this."""

LOOK = 1.0
"""Seconds between two looks whether this node was paired with another one."""


def main(machine: Machine, resource: str) -> None:
    """Send until SIGTERM comes. Raises errors.MailhaError, whose text is left for the start."""
    try:
        send(machine, resource, Stopping())
    except errors.MailhaError as error:
        machine.files.write_atomic(Places(resource).ended, str(error).encode(
            "utf-8", "surrogateescape")[:4096], 0o600)
        raise


class Stopping:
    """Whether SIGTERM or SIGINT has come. Its descriptor becomes readable then."""

    def __init__(self) -> None:
        self.reader, self._writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._stopped = False
        # It says that somebody opens the file that we just ask about; its usual effect is death.
        signal.signal(signal.SIGIO, signal.SIG_IGN)
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self.stop)

    def __bool__(self) -> bool:
        return self._stopped

    def stop(self, *_: object) -> None:
        """Let it stop, as a signal does."""
        self._stopped = True
        os.write(self._writer, b"!")


def send(machine: Machine, resource: str, stopping: Stopping) -> None:
    """Send until it has to stop. Raises errors.MailhaError where it cannot begin."""
    lock = _lock(machine, Places(resource))
    try:
        source = SyncSource(machine, resource)
        report = SyncReport(source)
        paired = _follow_pairing(source, report)
        server = Server(machine.root + source.places.control, report.handlers())
        notify("READY=1")
        next_sign = 0.0
        while not stopping:
            # Not at each change: it wakes systemd.
            if time.monotonic() >= next_sign:
                notify("WATCHDOG=1")
                next_sign = time.monotonic() + (watchdog_interval() or 60.0) / 2
            if _pairing(source) != paired:
                paired = _follow_pairing(source, report)
            select.select([source, stopping.reader], [], [], LOOK)
            source.export_accounts()
            source.drain()
            for replica in report.replicas:
                if replica.replaced:
                    # A stop that was killed has left us behind, and each would refuse the other.
                    print(f"WARNING: ends, since {replica.node} sends now", file=sys.stderr)
                    stopping.stop()
        notify("STOPPING=1")
        source.export_accounts()
        source.drain()
        _flush(source, report)
        server.close()
    finally:
        lock.release()


def _pairing(source: SyncSource) -> object:
    """Return what changes whenever other nodes are to be sent to."""
    return source.settings.peers, source.machine.files.modified(peers.PEERS)


def _follow_pairing(source: SyncSource, report: SyncReport) -> object:
    """Send to the nodes that are named, or to all that this one is paired with, and to no other.

    All of them are compared: one that is paired again may be a new machine. Returns the pairing
    that it has followed.
    """
    paired, machine = _pairing(source), source.machine
    replicas, unpaired = [], {}
    for name in source.settings.peers or [peer.node for peer in peers.peers(machine)]:
        try:
            if name != source.settings.node:
                replicas.append(Replica(peers.find(machine, name), source))
        except errors.MailhaError as error:
            unpaired[name] = error
    former = report.replicas
    source.listeners = {replica.node: replica.add for replica in replicas}
    report.replicas, report.unpaired = replicas, unpaired
    for replica in former:
        replica.stop()
    for replica in replicas:
        replica.start()
    notify(f"STATUS=sends to {', '.join(replica.node for replica in replicas) or 'nobody'}")
    return paired


def _flush(source: SyncSource, report: SyncReport) -> None:
    """Wait until every peer that can be reached has everything, but not for long; then end."""
    end = time.monotonic() + FLUSH
    for replica in report.replicas:
        if replica.connected and not source.pause.reason():
            replica.wait_done(max(0.0, end - time.monotonic()), reachable=True)
        paths = replica.unsent()
        if paths:
            print(f"WARNING: {replica.node} has not been sent {len(paths)} changes, such as "
                  f"{', '.join(paths[:5])}", file=sys.stderr)
        replica.stop()


def _lock(machine: Machine, places: Places) -> FileLock:
    """Return the lock by which receivers on this node know that it sends."""
    machine.files.make_directory(places.run_directory, 0o700)
    lock = machine.files.lock(places.sender_lock)
    if lock is None:
        raise errors.Failed(f"another sender of {places.resource} runs on this node",
                            remedy="stop it")
    return lock
