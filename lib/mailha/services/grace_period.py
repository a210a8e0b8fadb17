# SPDX-License-Identifier: GPL-2.0-or-later
"""Track how long a fault has lasted across monitor runs, so that it can be tolerated for a time."""

from __future__ import annotations

import math

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.files import resource_path
from mailha.node.machine import Machine


class FaultTimer:
    """The timer for one fault, stored in a file.

    directory: a directory in /run, with one file for each name.
    name: the resource name, with a suffix if the resource has several timers.
    forgotten_after: the age in seconds at which a file is ignored. Monitors pause while a resource
        is in maintenance mode, so an old file may describe a fault that ended unnoticed.
    """

    def __init__(self, call: Call, machine: Machine, directory: str, name: str,
                 forgotten_after: float = math.inf) -> None:
        self._log = call.log
        self._machine = machine
        self._directory = directory
        self._path = resource_path(directory, name)
        self._forgotten_after = forgotten_after

    def is_running(self) -> bool:
        """Return True if the fault has been seen and has not ended."""
        return self._machine.files.exists(self._path)

    def seconds(self, initial_seconds: float = 0.0) -> float:
        """Return how long the fault has lasted, in seconds.

        The first call starts the timer, as if the fault had begun initial_seconds ago.
        """
        duration = _read_age(self._machine, self._path, self._forgotten_after)
        if duration is not None:
            return duration
        files, since = self._machine.files, self._machine.clock.monotonic() - initial_seconds
        try:
            files.make_directory(self._directory)
            files.write_atomic(self._path, f"{since}\n".encode())
        except errors.MailhaError as error:
            self._log.warning(f"{error}; the duration of this fault cannot be tracked")
        return initial_seconds

    def reset(self) -> None:
        """Reset the timer because the fault is over. A failure to write to /run is only logged."""
        try:
            if self.is_running():
                self._machine.files.remove(self._path)
        except errors.MailhaError as error:
            self._log.warning(str(error))


def longest(machine: Machine, directory: str, forgotten_after: float) -> float:
    """Return the age of the oldest timer in a directory in seconds, or 0. Raises errors.Failed."""
    return max((_read_age(machine, f"{directory}/{name}", forgotten_after) or 0.0
                for name in machine.files.names(directory)), default=0.0)


def _read_age(machine: Machine, path: str, forgotten_after: float) -> float | None:
    """Return the age of the timer in a file in seconds, or None if it is unreadable or expired."""
    try:
        duration = machine.clock.monotonic() - float(machine.files.read(path))
    except (OSError, ValueError, errors.MailhaError):
        return None
    return duration if 0 <= duration < forgotten_after else None
