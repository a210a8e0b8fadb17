# SPDX-License-Identifier: GPL-2.0-or-later
"""The ocf:mailha:mariadb agent, which runs the database server and restarts it when it hangs.

Pacemaker's systemd:mariadb checks only that the unit is active, but the unit stays active when the
server hangs. This agent also reads the server's banner on its local socket. Any reply means that
the server is working, because a restart would not fix "Too many connections". Only a timeout counts
as a failure. A missing socket, or one without a listener, is only "degraded", because the server
may be configured with a different socket.
"""

from __future__ import annotations

import functools
import shlex
from typing import Collection, Iterator

from mailha.agent.declaration import Action, Agent, Call, Parameter, reload_agent
from mailha.agent.values import Name, Path
from mailha.cluster import boot, cib
from mailha.cluster.manual_calls import join_cluster
from mailha.common import errors
from mailha.node.cgroups import default_path
from mailha.node.files import pack, resource_path, unpack
from mailha.node.machine import Machine
from mailha.products.mariadb import data_directory, database, durability, release
from mailha.products.mariadb.database import DatabaseAddress
from mailha.products.mariadb.durability import Danger
from mailha.services import (data, disk_hang, guards, health, managers, partial, records, renames,
                             silence, updating)
from mailha.services.grace_period import FaultTimer
from mailha.services.health import STARTING, STOPPING
from mailha.services.launch import Launcher
from mailha.services.mailserver import MailServer
from mailha.services.managers import SystemdManager
from mailha.services.partial import Shortfall
from mailha.services.service import SYSTEMD, Group, Service
from mailha.services.start import stop_failed
from mailha.services.stop import stop

USER = b"root"
"""The user for the check. MariaDB's packages accept root on the local socket without a password
(unix_socket). A check that does not log in would fill the log: MariaDB 10.11 logs a warning for
each refused user, and for each connection that is closed without a login.
"""

SERVICE = Service("mariadb", "mariadb.service", touches_data=True, stop_timeout=0, min_uptime=0.0)

BANNER_TIMEOUT = 10.0
"""The timeout for the server's banner in seconds. A healthy server takes milliseconds."""

STOP_TIMEOUT_WHEN_HUNG = 60.0
"""The stop timeout for a hung server, in seconds. InnoDB handles SIGKILL like a power loss."""

UNRESPONSIVE_DIRECTORY = "/run/mailha/mariadb-silent"
"""Holds a file for each resource whose server is unresponsive, recording when the hang began."""

SETTINGS_DIRECTORY = "/run/mailha/mariadb-settings"
"""Holds a file for each resource: when the server's settings were queried, and the result."""

SETTINGS_INTERVAL = 600.0
"""Seconds between queries of the settings, which can change while the server is running."""


def _prepare(call: Call, machine: Machine) -> None:
    def group_under_real_name() -> Group:
        units = machine.systemd.units([_unit(call)], timeout=call.time_left() / 8)
        return _group(call, machine, units[_unit(call)].name)

    join_cluster(call, machine)
    renames.inherit(call, machine, group_under_real_name)


def _start(call: Call, machine: Machine) -> None:
    """Start the unit, and return when systemd reports it as active, which means that it is ready.

    An InnoDB recovery that exceeds the timeout is not interrupted, because it would start over.
    The start then succeeds, and the monitor reports "degraded" until the server is ready.
    """
    deadline = machine.clock.monotonic() + call.time_left()
    with records.lock(machine, call.resource, call.time_left() / 4):
        records.clear_stop_request(machine, call.resource)
        with partial.starting(call, machine) as shortfall:
            _launch(call, machine, shortfall, deadline)


def _launch(call: Call, machine: Machine, shortfall: Shortfall, deadline: float) -> None:
    """Start the server, or add it to the shortfall. A monitor repeats this while it is missing."""
    begin = machine.clock.wall()
    try:
        group, manager = _check_and_guard(call, machine)
        with errors.protecting_data():
            is_instance = _is_instance(group.services[0].unit)
            replaced = None if is_instance else release.check_and_record(call, machine)
    except errors.MailhaError as error:
        if shortfall.is_retry:
            shortfall.add(SERVICE, str(error))
        elif not shortfall.accept([SERVICE], error):
            raise
        records.remove_or_warn(call, machine)       # the guard blocks the unit again
        return

    def explain(service: Service) -> str:
        message = _first_error(machine, service.unit, begin)
        if replaced and release.REFUSES_CRASHED_DATA in message:
            raise errors.for_the_data(errors.Failed(
                f"{service.name} exited right after its start; last log line: {message}"))
        return message

    launcher = Launcher(machine, group, manager, deadline=deadline, log=call.log, explain=explain,
                        full_disk=lambda: _full_disk(call, machine), shortfall=shortfall)
    try:
        launcher.run()
    except errors.ActionTimedOut as error:
        [state] = health.read_states(machine, group, timeout=1.0, sockets=False)
        if state.phase == STARTING and state.processes:
            call.log.warning(f"{error.reason}; startup continues in the background")
        elif not launcher.go_on_without_late(error):
            raise
    except errors.MailhaError as error:
        if replaced and release.REFUSES_CRASHED_DATA in str(error):
            release.retract(call, machine, replaced)
        raise
    stop_failed(MariaDB(call, machine), group.only(launcher.failed))


def _check_and_guard(call: Call, machine: Machine) -> tuple[Group, SystemdManager]:
    """Raise the first finding, or else write the record and the guard."""
    unit = _validate(call, machine)
    _unresponsive_timer(call, machine).reset()
    FaultTimer(call, machine, SETTINGS_DIRECTORY, call.resource).reset()
    # Use the unit's real name instead of an alias. The drop-in that keeps the unit from starting
    # outside the cluster is written under this name, and systemd must find it.
    group = _group(call, machine, unit)
    manager = SystemdManager(machine, group)
    manager.prepare(call.time_left() / 4)
    return group, manager


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield the problems that would make a start fail on this node."""
    try:
        unit = _validate(call, machine)
        if not _is_instance(unit):
            release.check(call, machine)
    except errors.MailhaError as error:
        yield error


def _validate(call: Call, machine: Machine) -> str:
    """Return the real name of the unit. Raises an error if the unit or its disk is missing."""
    name = _unit(call)
    unit = machine.systemd.units([name], timeout=call.time_left() / 4)[name]
    if unit.load in ("masked", "not-found"):
        raise errors.NotInstalled(f"the unit {name} is {unit.load} on this node",
                                  remedy="install MariaDB, or correct the 'unit' parameter")
    if call.in_cluster:
        with errors.protecting_data():
            _require_cluster_disk(call, machine)
    return unit.name


def _is_instance(unit: str) -> bool:
    """An instance of the template has settings of its own, so its directory is unknown."""
    return "@" in unit


def _require_cluster_disk(call: Call, machine: Machine) -> None:
    """Raise an error if the server would evidently miss its disk, or if there is no CIB.

    A doubt about the server's settings permits the start.
    """
    timeout = min(durability.TIMEOUT, call.time_left() / 8)
    configuration = boot.current_or_stored_cib(machine, timeout)
    try:
        settings = durability.read_configured_settings(machine, timeout)
        refusal = data_directory.find_refusal(machine, configuration, settings)
    except errors.Failed as error:
        call.log.warning(f"cannot check that the data are on a disk of the cluster: {error.reason}")
        return
    if refusal:
        raise refusal


def _full_disk(call: Call, machine: Machine) -> errors.Degraded | None:
    """Return an error if the data disk is full, or None if it is not or that is unknown."""
    try:
        directory = release.data_directory(machine)
    except errors.Failed:
        return None
    return data.find_full_or_warn(call, machine, [directory])


def _first_error(machine: Machine, unit: str, since: float) -> str:
    """Return the log message that explains why the server has exited, or ""."""
    if not machine.systemd.units([unit])[unit].assertion:
        raise errors.Failed(f"an assertion of {unit} failed, possibly because its disk is not "
                            "mounted", remedy=f"see 'systemctl status {shlex.quote(unit)}'")
    # The first error is the cause. Later ones, such as "Unknown/unsupported storage engine:
    # InnoDB", are only consequences.
    return next((line.partition("[ERROR] ")[2]
                 for line in managers.journal_lines(machine, unit, since)
                 if "[ERROR] " in line), "")


class MariaDB(MailServer):
    """One invocation of ocf:mailha:mariadb. It subclasses MailServer only to share stop()."""

    def bare_group(self) -> Group:
        """Return the unit as a group of one service, with a short stop timeout if it is hung."""
        group = _group(self.call, self.machine)
        timer = _unresponsive_timer(self.call, self.machine)
        if timer.is_running() and timer.seconds() >= silence.HUNG_AFTER:
            return group._replace(services=[
                service._replace(stop_timeout=STOP_TIMEOUT_WHEN_HUNG)
                for service in group.services])
        return group

    def clean_up(self, group: Group) -> None:
        """Reset the timer for an unresponsive server."""
        _unresponsive_timer(self.call, self.machine).reset()


def _stop(call: Call, machine: Machine) -> None:
    """Stop the unit and wait for its processes to exit, killing them shortly before the timeout."""
    stop(MariaDB(call, machine))


def _monitor(call: Call, machine: Machine) -> None:
    retry = functools.partial(_launch, call, machine)
    check = functools.partial(_check, call, machine)
    silence.limit_monitor(call, machine, lambda: updating.monitor_unless_updating(
        call, machine, lambda: partial.monitor(call, machine, retry, check)))


def _check(call: Call, machine: Machine, missing: Collection[str]) -> None:
    """Return normally if the server responds. A probe checks only that the unit has a process.

    Raises errors.NotRunning if the server is stopped, or errors.Failed if it has been unresponsive
    for too long. Raises errors.Degraded until then, and for any other fault in a running server.
    """
    if missing:
        return
    [state] = health.read_states(machine, _group(call, machine), timeout=call.time_left() / 3,
                                 sockets=False)
    in_transition = state.phase in (STARTING, STOPPING)
    if not state.processes:
        if call.is_probe or state.unit is not None and not in_transition:
            _go_on_without_server(call, machine, state.reason)
            raise errors.NotRunning(state.reason)
        raise errors.Degraded(state.reason if in_transition else "systemd does not respond, and "
                              f"the usual cgroup of {_unit(call)} has no process",
                              remedy="see 'systemctl status'")
    if call.is_probe:
        return
    if in_transition:
        raise errors.Degraded(state.reason, remedy="it may be recovering its data, so wait")
    if state.unit is not None and state.unit.active in ("inactive", "failed"):
        raise errors.Failed(state.reason)
    # The server's working directory is its data directory.
    directories = {process.directory() for process in state.processes} - {"", "/"}
    disk_full = disk_hang.check(call, machine, sorted(directories))
    _check_banner(call, machine)
    if disk_full is not None:
        raise disk_full
    updating.validate_between_updates(call, machine)
    if call.in_cluster:
        _check_settings(call, machine)


def _go_on_without_server(call: Call, machine: Machine, reason: str) -> None:
    """Raise errors.Degraded if the next monitors must restart the server, not Pacemaker."""
    if call.is_probe or not records.is_active(machine, call.resource):
        return
    if partial.must_not_fail(call, machine):
        shortfall = Shortfall(call, machine, is_retry=True)
        shortfall.add(SERVICE, reason)
        raise shortfall.save().degraded()


def _check_banner(call: Call, machine: Machine) -> None:
    """Check that the server responds. Raises errors.Degraded at first, and later errors.Failed."""
    socket = _socket(call, machine)
    timeout = call.time_left() / 2
    if not _unresponsive_timer(call, machine).is_running():
        timeout = min(BANNER_TIMEOUT, timeout)
    begin = machine.clock.monotonic()
    try:
        database.probe(machine, DatabaseAddress("localhost", 0, socket, "", ""), timeout, user=USER)
    except database.DatabaseUnreachable as error:
        if error.cause == "timeout":
            _report_unresponsive(call, machine, socket)
        _unresponsive_timer(call, machine).reset()
        if error.cause:
            raise errors.Degraded(
                f"MariaDB is running but does not accept connections at {socket}",
                remedy="if that is not its socket, set the 'socket' parameter") from None
        if error.reply:
            raise errors.Degraded(f"MariaDB refuses new clients: '{error.reply}'",
                                  remedy=error.remedy) from None
    _unresponsive_timer(call, machine).reset()
    seconds = machine.clock.monotonic() - begin
    if seconds > BANNER_TIMEOUT:
        raise errors.Degraded(f"MariaDB is slow: it takes {seconds:.0f} s to answer",
                              remedy="check the load of this node")


def _check_settings(call: Call, machine: Machine) -> None:
    """Raise errors.Degraded while the server has settings that could lose acknowledged mail."""
    path = resource_path(SETTINGS_DIRECTORY, call.resource)
    now = machine.clock.monotonic()
    try:
        queried_at, reason, remedy = unpack(machine.files.read(path))
        is_cached = 0 <= now - float(queried_at) < SETTINGS_INTERVAL
    except (OSError, ValueError, errors.MailhaError):
        is_cached = False
    if not is_cached:
        reason, remedy = _find_danger(call, machine)
        try:
            machine.files.make_directory(SETTINGS_DIRECTORY)
            machine.files.write_atomic(path, pack([str(now), reason, remedy]))
        except errors.MailhaError as error:
            call.log.warning(f"{error}; so every monitor queries MariaDB's settings")
    if reason:
        raise errors.Degraded(reason, remedy=remedy)


def _find_danger(call: Call, machine: Machine) -> tuple[str, str]:
    """Return the server's first dangerous setting and the remedy, or ("", "") if there is none.

    Raises errors.Degraded if the settings are unknown. Without the CIB, no directory is judged.
    """
    dangers: list[Danger] = []
    settings = _read_settings(call, machine)
    try:
        # Passing "/" accepts every directory, so this finds dangerous values without the CIB.
        dangers = durability.find_dangers(machine, settings, ["/"])
        if not dangers:
            running = cib.read(machine, min(durability.TIMEOUT, call.time_left() / 4))
            shared = durability.cluster_directories(machine, running)
            dangers = durability.find_dangers(machine, settings, shared)
            local = data_directory.find_danger(machine, running, settings)
            if local and local.damage == data_directory.WRONG_DIRECTORY:
                dangers.insert(0, local)
    except errors.MailhaError as error:
        call.log.info(f"cannot check all settings of MariaDB: {error}")
    if not dangers:
        return "", ""
    return f"{dangers[0].setting}: {dangers[0].damage}", dangers[0].remedy


def _read_settings(call: Call, machine: Machine) -> dict[str, str]:
    """Ask the server for its settings, or else read its files. Raises errors.Degraded."""
    try:
        return durability.query_running_settings(machine, _socket(call, machine),
                                                 call.time_left() / 4)
    except errors.Failed as error:
        call.log.info(f"{error.reason}; reading the configuration files instead")
    try:
        return durability.read_configured_settings(machine, call.time_left() / 8)
    except errors.Failed as error:
        unreadable = durability.unreadable_error(error)
        raise errors.Degraded(unreadable.reason, remedy=unreadable.remedy) from None


def _report_unresponsive(call: Call, machine: Machine, socket: str) -> None:
    """Raise errors.Degraded for an unresponsive server, and errors.Failed after the limit."""
    duration = _unresponsive_timer(call, machine).seconds()
    reason = f"MariaDB is running but has sent no banner at {socket} for {duration:.0f} s"
    raise silence.judge(call, machine, reason, duration, default_path(_unit(call)))


def _socket(call: Call, machine: Machine) -> str:
    """Return the socket of the server."""
    configured: str = call.parameters["socket"]
    return configured or database.default_socket(machine)


def _unresponsive_timer(call: Call, machine: Machine) -> FaultTimer:
    """Return the timer for an unresponsive server."""
    return FaultTimer(call, machine, UNRESPONSIVE_DIRECTORY, call.resource)


def _unit(call: Call) -> str:
    """Return the name of the unit, with ".service"."""
    name: str = call.parameters["unit"]
    return name if name.endswith(".service") else name + ".service"


def _group(call: Call, machine: Machine, unit: str = "") -> Group:
    """Return the unit as a group of one service."""
    return Group(call.resource, SYSTEMD, [SERVICE._replace(unit=unit or _unit(call))])


AGENT = Agent(
    "mariadb",
    short="Runs MariaDB and restarts it when it hangs",
    long=f"""
Runs the systemd unit of a MariaDB or MySQL server. Use it in place of systemd:mariadb, which does
not notice a server that hangs.

start returns when the unit is ready. It never interrupts InnoDB's crash recovery: if that takes
longer than the timeout, start succeeds, and monitor reports "degraded" (190) until the server is
ready. If the server cannot start because its disk is full, start retries as soon as there is free
space, within the timeout.

start records MariaDB's release, such as 11.8, in the file .mailha-last-run in the data directory.
It refuses to start an older release. Without that file, any release may start.

start refuses a local data directory if the cluster mounts a disk for the database: one at
/var/lib/mysql or /var/lib/mariadb, or one that holds a database. A server that is already running
there is "degraded". This does not apply to a clone, a replica, Galera, a cluster with several
servers, or a data directory with the file {data.MARKER}.

monitor reads the banner on the local socket. A refusal, such as "Too many connections", is
"degraded" (190), and causes no restart. An unresponsive server is "degraded", and fails after five
minutes, or after 30 minutes under overload, so that Pacemaker restarts it.
A server that is starting, or does not listen on that socket, is "degraded" and is left alone.
monitor logs in as root. If root needs a password, MariaDB logs "Access denied" each time;
unix_socket authentication prevents that.

monitor writes an unnamed temporary file to the data directory. A full or unresponsive disk is
"degraded". If the disk stays unresponsive, monitor fails after two minutes, or later with iSCSI or
multipath.

monitor also reads the server's settings, after a start and then every ten minutes. It reports
"degraded" (190) if a failover or a power cut would lose acknowledged mail: a binary or redo log
that is not on the cluster's disks, or innodb_flush_log_at_trx_commit=2. It changes nothing. If root
needs a password, it uses /root/.my.cnf or /etc/mysql/debian.cnf, or else reads the configuration
files. Settings that cannot be read at all are "degraded", too.

stop succeeds when no process of the unit is left. It kills the processes shortly before its
timeout, or after one minute if the server has been unresponsive for five minutes. InnoDB recovers
from that as it does from a power cut.

{partial.DESCRIPTION}

{updating.DESCRIPTION}

{guards.DESCRIPTION}
Add a drop-in with AssertPathIsMountPoint= for the data directory; the examples include one.
""",
    parameters=(
        Parameter(
            "unit", Name(), default="mariadb", unique_group="unit",
            short="The server's systemd unit",
            long="""
The systemd unit that runs the server, with or without ".service": mysql for MySQL on Debian, mysqld
on RHEL.
"""),
        Parameter(
            "socket", Path(), reloadable=True,
            short="The server's unix socket",
            long="""
The unix socket on which the server listens, as set in its configuration. The default is the first
of these that exists: /run/mysqld/mysqld.sock (Debian), /var/lib/mysql/mysql.sock (RHEL),
/run/mysql/mysql.sock (SUSE).
"""),
    ),
    actions=(
        Action("start", _start, timeout=900),
        Action("stop", _stop, timeout=300),
        Action("monitor", _monitor, timeout=100, interval=20),
        Action("reload-agent", reload_agent, timeout=20),
    ),
    findings=lambda call, machine: findings(call, machine) if machine.systemd.running() else (),
    before=_prepare,
)
