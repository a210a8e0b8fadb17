# SPDX-License-Identifier: GPL-2.0-or-later
"""End the second for which Dovecot's master sleeps before it exits.

The master gives its children that time to close their sockets, even if they have all exited.
Afterwards it only removes its pid file. It never opens a mailbox.
"""

from __future__ import annotations

import os
import signal

from mailha.node.machine import Machine
from mailha.services import guards
from mailha.services.health import STOPPING, Health

_WAITING_FOR_MASTER = {"anvil", "config", "log", "stats"}
"""These helpers exit only after the master. None of them opens a mailbox."""


def end(machine: Machine, state: Health, base_directory: str) -> bool:
    """End the master if it sleeps, and no process is left that may write.

    Returns True if it has sent the signal. Raises errors.Failed.
    """
    service, master = state.service, None
    if state.phase != STOPPING or not service.clean_signal:
        return False
    for process in state.processes:
        name = os.path.basename(process.executable)
        is_stop_command = name == "doveadm" and process.arguments[1:] == ["stop"]
        if process.runs(service.program):
            master = process
        elif name not in _WAITING_FOR_MASTER and not is_stop_command:
            return False
    if master is None or "nanosleep" not in machine.files.text(f"/proc/{master.pid}/wchan"):
        return False
    # With a guard that does not allow for it, systemd would report a failure.
    if service.clean_signal not in (guards.content(machine, service.unit) or ""):
        return False
    machine.files.remove(f"{base_directory}/master.pid")
    return machine.processes.signal(master, signal.Signals[service.clean_signal])
