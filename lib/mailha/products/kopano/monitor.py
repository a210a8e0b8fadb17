# SPDX-License-Identifier: GPL-2.0-or-later
"""The monitor for ocf:mailha:kopano: checks banners, server threads and, at depth 20, users.

The dagent sends "220" only after it has opened a session with the server, which queries the
database. The banners of IMAP, POP3 and CalDAV prove only that their own service works. Each server
thread has its own database connection, so one good reply proves only one connection. The monitor
therefore makes a series of calls (a sample), which is likely to reach every thread.

The result depends on the cause. While the database is unreachable, a restart of Kopano would fail
and ban it from this node, so that state is "degraded". Kopano has failed only if the database
responds and Kopano still cannot use it.
"""

from __future__ import annotations

from contextlib import contextmanager
from functools import partial
from typing import Iterator

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.cgroups import default_path
from mailha.node.machine import Machine
from mailha.products.kopano import busy, soap
from mailha.products.kopano.busy import DAGENT
from mailha.products.kopano.group import configuration_for_monitor
from mailha.products.mariadb import database
from mailha.products.mariadb.database import DatabaseAddress
from mailha.services import banners, silence
from mailha.services.banners import BadBanners
from mailha.services.grace_period import FaultTimer
from mailha.services.health import Health
from mailha.services.responses import Responses, recover
from mailha.services.service import Group, Service

# The number of calls in one sample of the server's threads. If one thread out of eight is dead, a
# random sample misses it 2% of the time, so two clean samples are needed to leave the "database
# unusable" state.
SAMPLE_SIZE = 30
# The timeout for one sample, in seconds.
SAMPLE_TIMEOUT = 5.0
# The seconds that the monitor must have left to take a sample.
MIN_TIME_FOR_SAMPLE = 3.0
# Services that do not respond, or refuse clients, when the database is down.
SERVICES_NEEDING_DATABASE = ("server", "dagent")
# Holds a file for each resource whose server cannot use its database even though the database
# responds, recording when that began.
UNUSABLE_DIRECTORY = "/run/mailha/kopano-database"
# Guarantee: Kopano is restarted when its server has been unable to use a responding database for
# this many seconds, and not earlier.
UNUSABLE_TIMEOUT = 60.0
# Seconds after which such a file is ignored. Maintenance mode pauses the monitors, so the file may
# have outlived the fault.
EXPIRES_AFTER = 3600.0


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
    responses = Responses(call, machine, group, partial(busy.find_cause, call, machine))
    responses.read(services)
    # Sample before any banner is retried, because each 421 may leak a thread of the dagent.
    _sample_server(call, machine, services)
    database_responds = _needs_database(responses.failures) and _check_database(call, machine)
    responses.investigate()
    try:
        responses.conclude()
    except errors.MailhaError as error:
        if database_responds and _needs_database(responses.failures):
            _sample_server(call, machine, services)
            error.reason += "; the database responds"
        raise


def _needs_database(failures: BadBanners) -> bool:
    """Return True if an unreachable database could explain one of the bad banners."""
    return any(service.name in SERVICES_NEEDING_DATABASE for service, _ in failures)


def _check_stalled_dagent(call: Call, machine: Machine, group: Group, dagent: Service,
                          sessions: set[str]) -> None:
    """Restart a dagent that neither responds nor accepts connections.

    A dagent that still accepts connections may be waiting for the server; depth 10 checks that.

    sessions: the dagent's sessions before this check.
    """
    if silence.describe_load(machine, default_path(dagent.unit)):
        return
    failures = banners.check_all(call, machine, [dagent])
    if not failures or failures[0][1].cause != "timeout":
        return
    failures = banners.retry(call, machine, failures)
    if failures and failures[0][1].cause == "timeout" \
            and not busy.has_accepted(call, machine, dagent, sessions):
        # Without the database a new dagent would leak its threads too, so report "degraded"
        # instead of killing this one.
        _check_database(call, machine)
        recover(call, machine, group, failures)


def _sample_server(call: Call, machine: Machine, services: list[Service]) -> None:
    """Raise soap.DatabaseUnusable if a server thread reports it; else reset unusable_timer().

    A timeout or any other error is inconclusive and is ignored: the server may simply be busy.
    """
    pipe = _server_socket(services)
    if pipe is None or call.time_left() < MIN_TIME_FOR_SAMPLE:
        return
    timer = unusable_timer(call, machine)
    try:
        for _ in range(2 if timer.is_running() else 1):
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
        timer.reset()


@contextmanager
def _handle_unusable_database(call: Call, machine: Machine) -> Iterator[None]:
    """Turn soap.DatabaseUnusable into errors.Degraded, and after a minute into errors.Failed.

    A server thread reconnects after a lost connection. After any other error, such as "Too many
    connections", it never tries again, and Kopano must be restarted (measured on 8.7.25). Before
    8.7.13, 9.0.7 and 10.0.5, threads give up after every database outage. The database may just be
    coming back, so the monitor fails only if the database has responded for the whole minute.
    """
    try:
        yield
    except soap.DatabaseUnusable as error:
        address = _database_address(call, machine)
        if address is None:
            raise errors.Degraded(error.reason,
                                  remedy="see the logs of Kopano and the database") from None
        _require_reachable(call, machine, address)
        reason = f"kopano-server responds, but cannot use {database.name_of(address)}"
        timer = unusable_timer(call, machine)
        duration = timer.seconds()
        if duration < UNUSABLE_TIMEOUT:
            raise errors.Degraded(
                f"{reason}, which is reachable; Kopano is restarted if this continues") from None
        timer.reset()
        raise errors.Failed(
            f"{reason}, which has been reachable for {duration:.0f} s",
            remedy="Pacemaker restarts Kopano, which fixes this") from None


def unusable_timer(call: Call, machine: Machine) -> FaultTimer:
    """Return the timer for the state in which the server cannot use a responding database."""
    return FaultTimer(call, machine, UNUSABLE_DIRECTORY, call.resource, EXPIRES_AFTER)


def _check_database(call: Call, machine: Machine) -> bool:
    """Return True if the database responds, or False if its address is unknown.

    Raises the same errors as _require_reachable().
    """
    address = _database_address(call, machine)
    if address is not None:
        _require_reachable(call, machine, address)
    return address is not None


def _require_reachable(call: Call, machine: Machine, address: DatabaseAddress) -> None:
    """Raise errors.Degraded, and reset unusable_timer(), if the database is unreachable.

    Each call leaves a line in the database's log.
    """
    try:
        database.probe(machine, address, min(10.0, max(1.0, call.time_left() / 4)))
    except database.DatabaseUnreachable as error:
        unusable_timer(call, machine).reset()
        silence.forget(call, machine)
        raise errors.Degraded(f"{error.reason}; Kopano recovers by itself when it is back",
                              remedy=error.remedy) from None


def _open_store(call: Call, machine: Machine, services: list[Service]) -> None:
    """Log on to the server and open a store. Raises errors.Degraded or errors.Failed."""
    pipe = _server_socket(services)
    if pipe is None:
        return
    timer = silence.timer(call, machine, "logon")
    try:
        soap.log_on(machine, pipe, min(15.0, max(1.0, call.time_left() / 2)))
    except (soap.UserPluginFailed, soap.UnexpectedSoapError) as error:
        # The server does respond, so a recovery would not help. A directory server that is down is
        # down for the other node too, and an unknown error may have been caused by this request.
        timer.reset()
        raise errors.Degraded(error.reason, remedy=error.remedy) from None
    except soap.LogonRefused:
        pass        # already logged by _sample_server()
    except soap.ServerUnresponsive as error:
        # The server also stops responding if the database host drops every packet. That is not
        # Kopano's fault, so report "degraded" in that case.
        _check_database(call, machine)
        raise silence.judge(call, machine, error.reason, timer.seconds()) from None
    timer.reset()


def _server_socket(services: list[Service]) -> str | None:
    """Return the server's unix socket, None if it has none or is not among the services."""
    return next((service.pipes[0] for service in services
                 if service.name == "server" and service.pipes), None)


def _database_address(call: Call, machine: Machine) -> DatabaseAddress | None:
    """Return the address of the server's database, or None if the configuration is unreadable."""
    server = configuration_for_monitor(call, machine, "server")
    return None if server is None else server.database
