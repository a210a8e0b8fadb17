# SPDX-License-Identifier: GPL-2.0-or-later
"""Allow only one run of ``mailha setup`` at a time on the two machines.

A run locks its own machine, and looks at the other machine's lock as soon as it has logged in
there. Of two runs, at least one therefore sees the other. The kernel releases the lock of a process
that has died.

The second machine of a new pair cannot log in to the first one yet. So that a run there is refused
before its first question, the first machine also keeps a process there, the "guest".
"""

from __future__ import annotations

import contextlib
import os
import select
import threading
from typing import Iterator

from mailha.common import errors
from mailha.node.files import lock_holder
from mailha.node.machine import Machine, wait_for_lock
from mailha.pair.calls import remote
from mailha.pair.node import CommandFailed, Node
from mailha.pair.ssh import login

DIRECTORY = "/run/mailha-setup-lock"
"""Only root can enter it, because any user can lock a file that the user can read."""

LOCK, GUEST_LOCK = f"{DIRECTORY}/own", f"{DIRECTORY}/guest"

GUEST_OPTION = "--guest"

HEARTBEAT, SILENCE = 2.0, 10.0
"""Seconds between two heartbeats, and seconds without one after which the guest ends.

A machine that loses its power does not close its connections.
"""


class AlreadyRunning(errors.Failed):
    """Another run of setup has not ended."""

    def __init__(self, where: str, pid: int | None = None) -> None:
        process = f" (process {pid})" if pid else ""
        super().__init__(f"setup is already running on {where}{process}",
                         remedy="continue in its terminal, or wait until it has ended"
                         + (f"; if that terminal is lost: kill -HUP {pid}" if pid else ""))


@remote
def _holder(machine: Machine) -> int | None:
    return lock_holder(machine.root + LOCK)


@contextlib.contextmanager
def held(machine: Machine) -> Iterator[None]:
    """Lock this machine. Raises AlreadyRunning."""
    if machine.files.is_locked(GUEST_LOCK):
        raise AlreadyRunning("the other machine")
    machine.files.make_directory(DIRECTORY, 0o700)
    with wait_for_lock(machine, LOCK, 0, lambda: AlreadyRunning("this machine", _holder(machine))):
        yield


def require_none_on(other: Node) -> None:
    """Raise AlreadyRunning if setup is running on the other machine."""
    with contextlib.suppress(CommandFailed):  # preflight reports a missing or different mailha
        if (pid := other.call(_holder)) is not None:
            raise AlreadyRunning(other.name, pid)


@contextlib.contextmanager
def guest_on(machine: Machine, other: Node) -> Iterator[None]:
    """Keep the guest running on the other machine, also after that machine has restarted."""
    ssh, *options = login(other.address)
    command = [ssh, "-o", "ControlPath=none", *options, f"exec mailha setup {GUEST_OPTION}"]
    ended = threading.Event()

    def send_heartbeats() -> None:
        while not ended.is_set():
            guest = machine.children.connect(command, environment=os.environ)
            with contextlib.suppress(OSError):
                while not ended.wait(HEARTBEAT):
                    guest.connection.sendall(b"\n")
            guest.finish()
            ended.wait(SILENCE)     # a firewall may limit the rate of SSH connections

    thread = threading.Thread(target=send_heartbeats, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join(SILENCE)


def run_guest(machine: Machine) -> None:
    """Hold the guest's lock for as long as heartbeats arrive on standard input."""
    machine.files.make_directory(DIRECTORY, 0o700)
    lock = None
    while True:
        # The guest from before a restart of the first machine may not have ended yet.
        lock = lock or machine.files.lock(GUEST_LOCK)
        if not select.select([0], [], [], SILENCE)[0] or not os.read(0, 1024):
            return
