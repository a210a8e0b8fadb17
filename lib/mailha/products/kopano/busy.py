# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether kopano-dagent is mute because all of its threads are busy, or because it has lost them.

It serves lmtp_max_threads sessions, and a Postfix that empties its queue opens as many and keeps
them. Whoever comes next gets no greeting until one of them ends. A restart in the middle of that
would refuse all letters, and make the next burst larger.

With process_model = thread, the default since 9.0, a thread that has answered 421 counts as busy
for ever (HandlerLMTP in DAgent.cpp; measured on 8.7.25). Then clients wait although fewer sessions
are open, and only a restart of the dagent helps.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import Iterator

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.files import of_resource, pack, unpack
from mailha.node.machine import Machine
from mailha.products.kopano.group import configuration_for_monitor
from mailha.services.banners import BadGreetings
from mailha.services.service import Service

DAGENT = "dagent"
MAX_THREADS = 20
"""What lmtp_max_threads is where dagent.cfg does not set it, or sets 0."""

DIRECTORY = "/run/mailha/kopano-busy"
"""Holds a file for each resource whose dagent is busy: since when, and its sessions."""

# Promise: where not one session has ended in these seconds, the dagent hangs.
LONGEST = 600.0

_TABLES = ("/proc/net/tcp", "/proc/net/tcp6")
_LARGEST_TABLE = 1 << 26
# Established, and closed by the client alone (tcp_states.h).
_OPEN = ("01", "08")
# The inode of every connection that still waits in the kernel's accept queue.
_WAITING = "0"


def complaint(call: Call, machine: Machine, bad: BadGreetings) -> str:
    """Return that the dagent is busy if that is why it does not greet, "" if it is not.

    bad: the services that do not greet.
    """
    dagent = next((service for service, error in bad
                   if service.name == DAGENT and error.cause == "timeout"), None)
    if dagent is None:
        return ""
    with _warning_of_errors(call):
        threads = _threads(call, machine)
        sessions = _connections(machine, dagent) - {_WAITING}
        if len(sessions) >= threads and _unchanged(call, machine, sessions, threads) < LONGEST:
            return (f"dagent is busy: {len(sessions)} LMTP sessions are open, and it serves "
                    f"{threads} at a time (lmtp_max_threads)")
    return ""


def sessions_if_stalled(call: Call, machine: Machine, dagent: Service) -> set[str] | None:
    """Return the open sessions if clients wait although threads should be free, else None."""
    with _warning_of_errors(call):
        ports = {listening.port for listening in dagent.listens}
        if any(listener.waiting and listener.port in ports
               for listener in machine.sockets.listeners()):
            sessions = _connections(machine, dagent) - {_WAITING}
            if len(sessions) < _threads(call, machine):
                return sessions
    return None


def has_accepted(call: Call, machine: Machine, dagent: Service, before: set[str]) -> bool:
    """Return whether the dagent has a session that it did not have before; True in doubt."""
    with _warning_of_errors(call):
        return bool(_connections(machine, dagent) - {_WAITING} - before)
    return True


@contextmanager
def _warning_of_errors(call: Call) -> Iterator[None]:
    """Log an error of the block as a warning, and continue after the block."""
    try:
        yield
    except (errors.MailhaError, OSError, ValueError) as error:
        call.log.warning(f"cannot see whether the dagent is busy: {error}")


def _threads(call: Call, machine: Machine) -> int:
    """Return how many sessions the dagent serves at a time. Raises MailhaError and ValueError."""
    settings = configuration_for_monitor(call, machine, DAGENT)
    if settings is None:
        raise errors.Failed("its configuration cannot be read")
    if settings.value("process_model", "") == "single":
        return 1
    return int(settings.value("lmtp_max_threads", "0")) or MAX_THREADS


def _connections(machine: Machine, dagent: Service) -> set[str]:
    """Return the inodes of the open connections to the dagent, and _WAITING if clients wait."""
    ports = {f"{listening.port:04X}" for listening in dagent.listens}
    inodes = set()
    for table in _TABLES:
        if machine.files.exists(table):
            for line in machine.files.read(table, _LARGEST_TABLE).decode("ascii").splitlines()[1:]:
                fields = line.split()
                if fields[1].rpartition(":")[2] in ports and fields[3] in _OPEN:
                    inodes.add(fields[9])
    return inodes


def _unchanged(call: Call, machine: Machine, sessions: set[str], threads: int) -> float:
    """Return for how many seconds no thread has become free, as far as monitors have seen it."""
    path, now = of_resource(DIRECTORY, call.resource), machine.clock.monotonic()
    try:
        since, before = unpack(machine.files.read(path))
        lasted = now - float(since)
        if lasted >= 0 and len(sessions.intersection(before.split())) >= threads:
            return lasted
    except (OSError, ValueError, errors.MailhaError):
        pass
    machine.files.make_directory(DIRECTORY)
    machine.files.write_atomic(path, pack([str(now), " ".join(sorted(sessions))]))
    return 0.0
