# SPDX-License-Identifier: GPL-2.0-or-later
"""The monitor for ocf:mailha:kopano: checks banners, server threads and, at depth 20, users.

The dagent sends "220" only after it has opened a session with the server, which queries the
database. The banners of IMAP, POP3 and CalDAV prove only that their own service works. Each server
thread has its own database connection, so one good reply proves only one connection. The server is
therefore checked with a sample of calls.

The result depends on the cause. While the database is unreachable, a restart of Kopano would fail
and ban it from this node, so that state is "degraded". Kopano has failed only if the database
responds and Kopano still cannot use it.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import Iterator

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.kopano import busy, soap
from mailha.products.kopano.busy import DAGENT
from mailha.products.kopano.group import configuration_for_monitor
from mailha.products.mariadb import database
from mailha.products.mariadb.database import DatabaseAddress
from mailha.services import banners, restarts
from mailha.services.banners import BadBanners
from mailha.services.grace_period import FaultTimer
from mailha.services.health import Health
from mailha.services.service import Group, Service

# The number of calls in one sample of the server's threads. If one thread out of eight is dead, a
# random sample misses it 2% of the time, so two clean samples are needed to leave the "database
# unusable" state.
SAMPLE_SIZE = 30
# The timeout for one sample, and the time that the monitor must have left to take one, in seconds.
SAMPLE_TIMEOUT, MIN_FOR_SAMPLE = 5.0, 3.0
# Services that do not respond, or refuse clients, when the database is down.
BEHIND_DATABASE = ("server", "dagent")
# Holds a file for each resource whose server cannot use its database even though the database
# responds, recording when that began. A file older than EXPIRES_AFTER is ignored, because monitors
# pause while a resource is in maintenance mode.
UNUSABLE_DIRECTORY = "/run/mailha/kopano-database"
# Promise: in that state Kopano is restarted after UNUSABLE_FOR seconds, and not earlier.
UNUSABLE_FOR, EXPIRES_AFTER = 60.0, 3600.0


def deep_check(call: Call, machine: Machine, group: Group, states: list[Health]) -> None:
    """Return normally if every running service responds correctly.

    Raises errors.Degraded if the database is unreachable or only optional services do not respond,
    or errors.Failed if Kopano itself is at fault.
    """
    services = [state.service for state in states if state.is_ready]
    with _handle_unusable_database(call, machine):
        _check_services(call, machine, group, services)
        if call.check_level >= 20:
            _open_store(call, machine, services)


def shallow_check(call: Call, machine: Machine, group: Group, states: list[Health]) -> None:
    """At depth 0, connect to Kopano only if there is a sign of a fault.

    There are two such signs: an earlier monitor has found the database unusable, or clients are
    waiting for a dagent that should have free threads.

    Raises the same errors as deep_check().
    """
    services = [state.service for state in states if state.is_ready]
    dagent = next((service for service in services if service.name == DAGENT), None)
    sessions = None if dagent is None else busy.sessions_if_stalled(call, machine, dagent)
    with _handle_unusable_database(call, machine):
        if sessions is not None or unusable_timer(call, machine).is_running():
            _sample_server(call, machine, services)
    if dagent is not None and sessions is not None:
        _check_stalled_dagent(call, machine, group, dagent, sessions)


def _check_services(call: Call, machine: Machine, group: Group, services: list[Service]) -> None:
    """Check that all banners are valid and every sampled server thread can use the database."""
    bad = banners.check_all(call, machine, services)
    # Sample before any banner is retried, because each 421 may leak a thread of the dagent.
    _sample_server(call, machine, services)
    database_responds = _needs_database(bad) and _check_database(call, machine)
    overload = busy.describe_overload(call, machine, bad)
    bad = banners.retry(call, machine, _without_dagent(bad) if overload else bad)
    # The first count may have been taken just between two sessions, so count again.
    overload = overload or busy.describe_overload(call, machine, bad)
    bad = restarts.kill_and_retry(call, machine, group, _without_dagent(bad) if overload else bad)

    def explain(text: str) -> str:
        if database_responds and _needs_database(bad):
            _sample_server(call, machine, services)
            text += "; the database responds"
        return text

    banners.raise_if_bad(group, bad, explain)
    if overload:
        raise errors.Degraded(
            overload, remedy="other clients must wait; to keep sessions free, set "
                             "'lmtp_destination_concurrency_limit = 8' in Postfix")


def _needs_database(bad: BadBanners) -> bool:
    """Return True if an unreachable database could explain one of the bad banners."""
    return any(service.name in BEHIND_DATABASE for service, _ in bad)


def _without_dagent(bad: BadBanners) -> BadBanners:
    """Return the failed banner checks of all services except the dagent."""
    return [(service, error) for service, error in bad if service.name != DAGENT]


def _check_stalled_dagent(call: Call, machine: Machine, group: Group, dagent: Service,
                          sessions: set[str]) -> None:
    """Restart a dagent that neither responds nor accepts connections.

    A dagent that still accepts connections may be waiting for the server; depth 10 checks that.

    sessions: the dagent's sessions before this check.
    """
    bad = banners.check_all(call, machine, [dagent])
    if not bad or bad[0][1].cause != "timeout":
        return
    bad = banners.retry(call, machine, bad)
    if bad and not busy.has_accepted(call, machine, dagent, sessions):
        # Without the database a new dagent would leak its threads too.
        _check_database(call, machine)
        banners.raise_if_bad(group, restarts.kill_and_retry(call, machine, group, bad))


def _sample_server(call: Call, machine: Machine, services: list[Service]) -> None:
    """Raise soap.DatabaseUnusable if a server thread reports it. Otherwise reset the timer.

    A timeout or any other error is inconclusive and is ignored: the server may simply be busy.
    """
    pipe = _pipe(services)
    if pipe is None or call.time_left() < MIN_FOR_SAMPLE:
        return
    state = unusable_timer(call, machine)
    try:
        for _ in range(2 if state.is_running() else 1):
            soap.sample_threads(machine, pipe, min(SAMPLE_TIMEOUT, call.time_left() / 8),
                                SAMPLE_SIZE)
    except soap.DatabaseUnusable:
        raise
    except soap.LogonRefused as error:
        # This is the administrator's choice (local_admin_users), so do not restart Kopano.
        call.log.warning(str(error))
    except errors.Failed as error:
        call.log.debug(f"the sample of the server's threads is incomplete: {error.reason}")
    else:
        state.reset()


@contextmanager
def _handle_unusable_database(call: Call, machine: Machine) -> Iterator[None]:
    """Turn soap.DatabaseUnusable into errors.Degraded, and after a minute into errors.Failed.

    A server thread reconnects after a lost connection. After any other error, such as "Too many
    connections", it never tries again, and Kopano must be restarted (measured on 8.7.25). Before
    8.7.13, 9.0.7 and 10.0.5 this happens after every database outage. The database may just be
    coming back, so it must have responded for the whole minute.
    """
    try:
        yield
    except soap.DatabaseUnusable as error:
        address = _database(call, machine)
        if address is None:
            raise errors.Degraded(error.reason,
                                  remedy="see the logs of Kopano and the database") from None
        _reach(call, machine, address)
        reason = f"kopano-server responds, but cannot use {database.name_of(address)}"
        state = unusable_timer(call, machine)
        duration = state.seconds()
        if duration < UNUSABLE_FOR:
            raise errors.Degraded(
                f"{reason}, which is reachable; Kopano is restarted if this continues") from None
        state.reset()
        raise errors.Failed(
            f"{reason}, which has been reachable for {duration:.0f} s",
            remedy="Pacemaker restarts Kopano, which fixes this") from None


def unusable_timer(call: Call, machine: Machine) -> FaultTimer:
    """Return the timer for the state in which the server cannot use a responding database."""
    return FaultTimer(call, machine, UNUSABLE_DIRECTORY, call.resource, EXPIRES_AFTER)


def _check_database(call: Call, machine: Machine) -> bool:
    """Return True if the database responds, or False if its address is unknown.

    Raises the same errors as _reach().
    """
    address = _database(call, machine)
    if address is not None:
        _reach(call, machine, address)
    return address is not None


def _reach(call: Call, machine: Machine, address: DatabaseAddress) -> None:
    """Raise errors.Degraded, and reset the timer, if the database is unreachable.

    Each call leaves a line in the database's log.
    """
    try:
        database.probe(machine, address, min(10.0, max(1.0, call.time_left() / 4)))
    except database.DatabaseUnreachable as error:
        unusable_timer(call, machine).reset()
        raise errors.Degraded(f"{error.reason}; Kopano recovers by itself when it is back",
                              remedy=error.remedy) from None


def _open_store(call: Call, machine: Machine, services: list[Service]) -> None:
    """Log on to the server and open a store. Raises errors.Degraded or errors.Failed."""
    pipe = _pipe(services)
    if pipe is None:
        return
    try:
        soap.log_on(machine, pipe, min(15.0, max(1.0, call.time_left() / 2)))
    except (soap.UserPluginFailed, soap.UnexpectedSoapError) as error:
        # The server does respond. If a directory server is down, it is also down for the other
        # node, and an unknown error may have been caused by this request.
        raise errors.Degraded(error.reason, remedy=error.remedy) from None
    except soap.LogonRefused:
        pass        # already logged by _sample_server()
    except soap.ServerUnresponsive:
        # The server also stops responding if the database host drops every packet.
        _check_database(call, machine)
        raise


def _pipe(services: list[Service]) -> str | None:
    """Return the server's unix socket, None if it has none or is not among the services."""
    return next((service.pipes[0] for service in services
                 if service.name == "server" and service.pipes), None)


def _database(call: Call, machine: Machine) -> DatabaseAddress | None:
    """Return the address of the server's database, or None if the configuration is unreadable."""
    server = configuration_for_monitor(call, machine, "server")
    return None if server is None else server.database
