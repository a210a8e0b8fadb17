# SPDX-License-Identifier: GPL-2.0-or-later
"""Request a flush of Postfix's queue after a start. mailha.products.postfix.flush explains it."""

from __future__ import annotations

from typing import Callable

from mailha.common import errors
from mailha.node.cgroups import default_path
from mailha.node.machine import Machine

UNIT = "mailha-flush-queue.service"

TIMEOUT = 10.0

_POSTFIX_UNITS = ("postfix@-.service", "postfix.service")


def is_postfix_running(machine: Machine) -> bool:
    """Return True if the site's Postfix has a process. The standby's relay does not count."""
    return any(machine.cgroups.populated(default_path(unit)) for unit in _POSTFIX_UNITS)


def send(machine: Machine, warn: Callable[[str], None], timeout: float = TIMEOUT) -> None:
    """Start the unit if Postfix is running, without waiting for it. A failure is only a warning."""
    try:
        if is_postfix_running(machine):
            machine.systemd.restart(UNIT, timeout=min(timeout, TIMEOUT))
    except errors.MailhaError as error:
        warn(f"deferred mail waits for Postfix's next queue run: {error.reason}")
