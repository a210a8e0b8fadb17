# SPDX-License-Identifier: GPL-2.0-or-later
"""The object that represents the local machine."""

from __future__ import annotations

import time
from typing import Callable

from mailha.common import errors
from mailha.node.cgroups import Cgroups
from mailha.node.commands import Children
from mailha.node.files import FileLock, Files
from mailha.node.processes import Processes
from mailha.node.sockets import Sockets
from mailha.node.systemd import Systemd

_LOCK_POLL_INTERVAL = 0.05


class Machine:
    """The local machine, or a copy of a machine's files in a directory.

    root: the directory that contains /proc, /sys, /run and all other files. It is "/", except in
        tests and for reading a backup. Signals, sockets and child processes always use the running
        kernel.
    clock: the monotonic and the wall clock.
    processes: the processes in our pid namespace.
    cgroups: the processes in each control group.
    systemd: the service manager.
    sockets: listeners, local addresses and connections.
    children: runs child processes, each with a deadline.
    files: reads and atomically writes small files.
    """

    def __init__(self, root: str = "/") -> None:
        self.root = root.rstrip("/")
        self.clock = Clock()
        self.processes = Processes(self.root)
        self.cgroups = Cgroups(self.root)
        self.children = Children()
        self.systemd = Systemd(self.root, children=self.children)
        self.sockets = Sockets(self.root)
        self.files = Files(self.root)


class Clock:
    """The machine's clocks. Deadlines use monotonic(), because the wall clock can jump."""

    def monotonic(self) -> float:
        """Return a time in seconds that never runs backwards. Only differences are meaningful."""
        return time.monotonic()

    def wall(self) -> float:
        """Return seconds since 1970. Use this for timestamps, never for a deadline."""
        return time.time()

    def sleep(self, seconds: float) -> None:
        """Sleep; return immediately if seconds is not positive."""
        if seconds > 0:
            time.sleep(seconds)


def wait_for_lock(
    machine: Machine, path: str, timeout: float, busy: Callable[[], errors.Failed]
) -> FileLock:
    """Wait for the lock on a file, and return it; see Files.lock(). Raises errors.Failed.

    timeout: 0 for a single attempt.
    busy: returns the error to raise if another process still holds the lock then.
    """
    deadline = machine.clock.monotonic() + timeout
    while (lock := machine.files.lock(path)) is None:
        if machine.clock.monotonic() >= deadline:
            raise busy()
        machine.clock.sleep(_LOCK_POLL_INTERVAL)
    return lock
