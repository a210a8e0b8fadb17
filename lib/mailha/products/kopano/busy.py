# SPDX-License-Identifier: GPL-2.0-or-later
"""Find out whether an unresponsive kopano-dagent is busy, or has leaked its threads.

The dagent is Kopano's LMTP server, and serves up to lmtp_max_threads sessions. When Postfix flushes
its queue, it opens that many sessions and keeps them open, so the next client gets no banner until
one ends. Restarting the dagent at that moment would cause all mail to be refused, and make the next
burst larger.

With process_model = thread, the default since 9.0, a thread that has replied 421 counts as busy for
ever (HandlerLMTP in DAgent.cpp; measured on 8.7.25). Clients then have to wait even though the
session limit has not been reached, and only restarting the dagent helps.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import Iterator

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.files import pack, resource_path, unpack
from mailha.node.machine import Machine
from mailha.products.kopano.group import configuration_for_monitor
from mailha.services import causes
from mailha.services.banners import BadBanner
from mailha.services.service import Service

DAGENT = "dagent"
MAX_THREADS = 20
"""The value of lmtp_max_threads if dagent.cfg does not set it, or sets 0."""

DIRECTORY = "/run/mailha/kopano-busy"
"""Holds a file for each resource with a busy dagent: when it became busy, and its sessions."""

# Guarantee: a busy dagent counts as hung if no session has ended for this many seconds.
HUNG_AFTER = 600.0


def find_cause(call: Call, machine: Machine, service: Service, error: BadBanner
               ) -> errors.Degraded | None:
    """Return a common cause of a bad banner, or that the dagent is busy. Raises errors.Failed."""
    cause = causes.find(machine, service, error)
    if cause is not None or service.name != DAGENT or error.cause != "timeout":
        return cause
    with _log_errors(call):
        threads = _max_threads(call, machine)
        sessions = _sessions(machine, service)
        if len(sessions) >= threads \
                and _seconds_without_progress(call, machine, sessions, threads) < HUNG_AFTER:
            return causes.Obstacle(
                f"dagent is busy: {len(sessions)} LMTP sessions are open, and it serves "
                f"{threads} at a time (lmtp_max_threads)",
                remedy="other clients must wait; to keep sessions free, set "
                       "'lmtp_destination_concurrency_limit = 8' in Postfix")
    return None


def sessions_if_stalled(call: Call, machine: Machine, dagent: Service) -> set[str] | None:
    """Return the open sessions if clients are waiting though threads should be free, else None."""
    with _log_errors(call):
        ports = {listening.port for listening in dagent.listens}
        if any(listener.waiting and listener.port in ports
               for listener in machine.sockets.listeners()):
            sessions = _sessions(machine, dagent)
            if len(sessions) < _max_threads(call, machine):
                return sessions
    return None


def has_accepted(call: Call, machine: Machine, dagent: Service, earlier_sessions: set[str]) -> bool:
    """Return True if the dagent has accepted a new session, or if that is unknown."""
    with _log_errors(call):
        return bool(_sessions(machine, dagent) - earlier_sessions)
    return True


@contextmanager
def _log_errors(call: Call) -> Iterator[None]:
    """Log an error raised in the block as a warning, and continue after the block."""
    try:
        yield
    except (errors.MailhaError, OSError, ValueError) as error:
        call.log.warning(f"cannot check whether the dagent is busy: {error}")


def _max_threads(call: Call, machine: Machine) -> int:
    """Return how many sessions the dagent serves at a time. Raises MailhaError or ValueError."""
    settings = configuration_for_monitor(call, machine, DAGENT)
    if settings is None:
        raise errors.Failed("its configuration cannot be read")
    if settings.value("process_model", "") == "single":
        return 1
    return int(settings.value("lmtp_max_threads", "0")) or MAX_THREADS


def _sessions(machine: Machine, dagent: Service) -> set[str]:
    """Return the inodes of the connections that the dagent has accepted."""
    return causes.sessions(machine, [listening.port for listening in dagent.listens])


def _seconds_without_progress(call: Call, machine: Machine, sessions: set[str],
                              threads: int) -> float:
    """Return for how many seconds the monitors have seen the same sessions occupy all threads."""
    path, now = resource_path(DIRECTORY, call.resource), machine.clock.monotonic()
    try:
        since, earlier_sessions = unpack(machine.files.read(path))
        duration = now - float(since)
        if duration >= 0 and len(sessions.intersection(earlier_sessions.split())) >= threads:
            return duration
    except (OSError, ValueError, errors.MailhaError):
        pass
    machine.files.make_directory(DIRECTORY)
    machine.files.write_atomic(path, pack([str(now), " ".join(sorted(sessions))]))
    return 0.0
