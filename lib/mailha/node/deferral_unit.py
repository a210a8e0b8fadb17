# SPDX-License-Identifier: GPL-2.0-or-later
"""The unit that makes the MTA defer the mail that it would reject. See mailha.sync.deferral."""

from __future__ import annotations

from mailha.node.cgroups import default_path
from mailha.node.machine import Machine

NAME = "mailha-deferral.service"

START_TIMEOUT = 15.0


def is_running(machine: Machine) -> bool:
    """Return True if the unit has a process. It then notices a new request by itself."""
    return machine.cgroups.populated(default_path(NAME))


def start(machine: Machine, timeout: float = START_TIMEOUT) -> None:
    """Start the unit, and wait until it has applied the requests. Raises errors.Failed."""
    machine.children.run(["systemctl", "start", NAME], timeout=min(timeout, START_TIMEOUT))
