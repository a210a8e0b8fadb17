# SPDX-License-Identifier: GPL-2.0-or-later
"""Since when a state lasts that is only a failure if it stays: from one monitor to the next."""

from __future__ import annotations

import math

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.files import of_resource
from mailha.node.machine import Machine


class Lasting:
    """One such state.

    directory: in /run, with one file for each name. name: of the resource, and more where it has
    several. forgotten_after: seconds after which an old file counts for nothing: monitors pause
    while a resource is in maintenance mode.
    """

    def __init__(self, call: Call, machine: Machine, directory: str, name: str,
                 forgotten_after: float = math.inf) -> None:
        self._log = call.log
        self._machine = machine
        self._directory = directory
        self._path = of_resource(directory, name)
        self._forgotten_after = forgotten_after

    def is_known(self) -> bool:
        """Return whether the state has been seen, and not its end."""
        return self._machine.files.exists(self._path)

    def seconds(self, at_first: float = 0.0) -> float:
        """Return for how long the state has lasted; at_first if it is seen for the first time."""
        lasted = _read(self._machine, self._path, self._forgotten_after)
        if lasted is not None:
            return lasted
        files, since = self._machine.files, self._machine.clock.monotonic() - at_first
        try:
            files.make_directory(self._directory)
            files.write_atomic(self._path, f"{since}\n".encode())
        except errors.MailhaError as error:
            self._log.warning(f"{error}; so nobody knows how long this lasts")
        return at_first

    def end(self) -> None:
        """Forget the state, which is over; a /run that cannot be written is only logged."""
        try:
            if self.is_known():
                self._machine.files.remove(self._path)
        except errors.MailhaError as error:
            self._log.warning(str(error))


def longest(machine: Machine, directory: str, forgotten_after: float) -> float:
    """Return the seconds of the oldest state in a directory, 0 for none. Raises errors.Failed."""
    return max((_read(machine, f"{directory}/{name}", forgotten_after) or 0.0
                for name in machine.files.names(directory)), default=0.0)


def _read(machine: Machine, path: str, forgotten_after: float) -> float | None:
    """Return for how long the state of a file has lasted, None if that is unknown or forgotten."""
    try:
        lasted = machine.clock.monotonic() - float(machine.files.read(path))
    except (OSError, ValueError, errors.MailhaError):
        return None
    return lasted if 0 <= lasted < forgotten_after else None
