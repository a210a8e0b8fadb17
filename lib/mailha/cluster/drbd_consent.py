# SPDX-License-Identifier: GPL-2.0-or-later
"""Pass the administrator's consent from `mailha takeover` to DRBD's handler.

The consent is a lock that a process of the takeover holds. So it ends with that process, even after
SIGKILL, and never applies to a later failover.
"""

from __future__ import annotations

from mailha.node.files import FileLock
from mailha.node.machine import Machine

PARENT = "/run/mailha"
DIRECTORY = f"{PARENT}/takeover"
"""Only root may enter it, because a user who can read a file can also lock it."""

COMMAND, UNIT = "command", "unit"
"""The two processes of a takeover. Either may end before the other one."""


class Consent:
    """The consent of one process. It is withdrawn at the end of a `with` block."""

    def __init__(self, machine: Machine, process: str) -> None:
        self._machine = machine
        self._path = f"{DIRECTORY}/{process}"
        self._lock: FileLock | None = None

    def __enter__(self) -> Consent:
        return self

    def __exit__(self, *exception: object) -> None:
        self.withdraw()

    def give(self) -> None:
        """Let the handler promote this node's copy, whatever its age. Raises errors.Failed."""
        self._machine.files.make_directory(PARENT, 0o755)
        self._machine.files.make_directory(DIRECTORY, 0o700)
        self._lock = self._lock or self._machine.files.lock(self._path)

    def withdraw(self) -> None:
        """Undo give()."""
        if self._lock is not None:
            self._lock.release()
        self._lock = None


def is_given(machine: Machine) -> bool:
    """Return True if a takeover holds the consent now. Raises errors.Failed."""
    return any(machine.files.is_locked(f"{DIRECTORY}/{process}") for process in (COMMAND, UNIT))
