# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent ocf:mailha:mariadb, which runs the database server and restarts it when it hangs.

Pacemaker's own systemd:mariadb checks only whether the unit is active, and that of a server that
hangs is. This agent also reads the server's greeting on its local socket. Any answer means that the
server works: a restart would not cure "Too many connections". Only silence counts as a failure: a
socket that is missing, or on which no process listens, may belong to another configuration.
"""

from __future__ import annotations

import shlex

from mailha.agent.declaration import Action, Agent, Call, Parameter, take_over_parameters
from mailha.agent.values import Name, Path
from mailha.cluster import cib
from mailha.common import errors
from mailha.node.files import of_resource, pack, unpack
from mailha.node.machine import Machine
from mailha.products.mariadb import database, durability
from mailha.products.mariadb.database import Database
from mailha.products.mariadb.durability import Danger
from mailha.services import data, disk_hang, evidence, managers, records, updating
from mailha.services.evidence import STARTING, STOPPING
from mailha.services.grace_period import Lasting
from mailha.services.launch import Start
from mailha.services.mailserver import MailServer
from mailha.services.managers import SystemdManager
from mailha.services.service import SYSTEMD, Group, Service
from mailha.services.stop import stop

USER = b"root"
"""The user that MariaDB's packages accept at the local socket without a password, because the
kernel identifies it (unix_socket). Any other way fills the log: MariaDB 10.11 logs a warning for
each user that it refuses, and for each connection that is closed without a login."""

SERVICE = Service("mariadb", "mariadb.service", touches_data=True, stop_timeout=0, settle=0.0)

GREETING = 10.0
"""Seconds that the server has for its greeting; a healthy one takes milliseconds."""

LONGEST_SILENCE = 300.0
"""Seconds without a greeting after which the monitor fails."""

STOP_TIMEOUT_WHEN_SILENT = 60.0
"""Seconds that such a server has to end. InnoDB survives SIGKILL as it survives a power loss."""

SILENCE_DIRECTORY = "/run/mailha/mariadb-silent"
"""Holds a file for each resource whose server is silent: since when, by the monotonic clock."""


SETTINGS_DIRECTORY = "/run/mailha/mariadb-settings"
"""Holds a file for each resource: when its server was asked for settings, and what was found."""

ASK_AGAIN = 600.0
"""Seconds after which the server is asked again. What one can change while it runs may change."""


def _start(call: Call, machine: Machine) -> None:
    """Start the unit and return when systemd calls it active, which it does when it is ready.

    A recovery of InnoDB that outlasts the timeout is not cut short, as it would begin anew: then
    the start succeeds, and the monitor says "degraded" until the server is ready.
    """
    deadline = machine.clock.monotonic() + call.left()
    held = records.take(machine, call.resource, call.left() / 4)
    try:
        records.forget_stop(machine, call.resource)
        name = _unit(call)
        unit = machine.systemd.units([name], timeout=call.left() / 4)[name]
        if unit.load in ("masked", "not-found"):
            raise errors.NotInstalled(f"the unit {name} is {unit.load} on this node",
                                      remedy="install MariaDB, or correct the parameter unit")
        _silence(call, machine).end()
        Lasting(call, machine, SETTINGS_DIRECTORY, call.resource).end()
        # By its own name, where that is an alias: its guard has to be found by systemd.
        group = _group(call, machine, unit.name)
        manager = SystemdManager(machine, group)
        begin = machine.clock.wall()
        manager.prepare(call.left() / 4)
        try:
            Start(machine, group, manager, deadline=deadline, log=call.log,
                  explain=lambda service: _last_words(machine, service.unit, begin),
                  full_disk=lambda: _full_disk(call, machine)).run()
        except errors.BudgetSpent as error:
            [seen] = evidence.look(machine, group, timeout=1.0, sockets=False)
            if seen.phase != STARTING or not seen.processes:
                raise
            call.log.warning(f"{error.reason}; it is left to go on")
    finally:
        held.release()


def _full_disk(call: Call, machine: Machine) -> errors.Degraded | None:
    """Return that the disk with the data is full; None if it is not, or if that is not known."""
    try:
        directory = durability.configured(machine).get("datadir", durability.DATA)
    except errors.Failed:
        return None
    return data.full_disk(call, machine, [directory])


def _last_words(machine: Machine, unit: str, since: float) -> str:
    """Return the log message that says why the server has ended, "" if there is none."""
    if not machine.systemd.units([unit])[unit].assertion:
        raise errors.Failed(f"an assertion of {unit} does not hold, such as that its disk is "
                            "mounted", remedy=f"see 'systemctl status {shlex.quote(unit)}'")
    # The first one is the cause; what follows it is "Unknown/unsupported storage engine: InnoDB".
    return next((line.partition("[ERROR] ")[2] for line in managers.lines(machine, unit, since)
                 if "[ERROR] " in line), "")


class MariaDB(MailServer):
    """A call of ocf:mailha:mariadb, as far as its stop is that of every mail server."""

    def bare_group(self) -> Group:
        """Return the unit as a group of one service, with little time to end where it hangs."""
        group = _group(self.call, self.machine)
        silence = _silence(self.call, self.machine)
        if silence.is_known() and silence.seconds() >= LONGEST_SILENCE:
            return group._replace(services=[
                each._replace(stop_timeout=STOP_TIMEOUT_WHEN_SILENT) for each in group.services])
        return group

    def tidy_up(self, group: Group) -> None:
        """Remove the record of a silence."""
        _silence(self.call, self.machine).end()


def _stop(call: Call, machine: Machine) -> None:
    """Stop the unit and return when not one process of it lives; kill them near the end."""
    stop(MariaDB(call, machine))


def _monitor(call: Call, machine: Machine) -> None:
    updating.unless_announced(call, machine, lambda: _check(call, machine))


def _check(call: Call, machine: Machine) -> None:
    """Return if the server answers; a probe asks only whether a process of the unit lives.

    Raises errors.NotRunning, errors.Failed after a long silence, and errors.Degraded before that
    and for any other fault of a server that runs.
    """
    [seen] = evidence.look(machine, _group(call, machine), timeout=call.left() / 3, sockets=False)
    in_transition = seen.phase in (STARTING, STOPPING)
    if not seen.processes:
        if call.is_probe or seen.unit is not None and not in_transition:
            raise errors.NotRunning(seen.reason)
        raise errors.Degraded(seen.reason if in_transition else "systemd does not answer, and no "
                              f"process of {_unit(call)} is where it usually is",
                              remedy="see 'systemctl status'")
    if call.is_probe:
        return
    if in_transition:
        raise errors.Degraded(seen.reason, remedy="it may be recovering its data: let it")
    if seen.unit is not None and seen.unit.active in ("inactive", "failed"):
        raise errors.Failed(seen.reason)
    # The server works in its data directory.
    places = {each.directory() for each in seen.processes} - {"", "/"}
    full = disk_hang.check(call, machine, sorted(places))
    _check_greeting(call, machine)
    if full is not None:
        raise full
    if call.in_cluster:
        _check_settings(call, machine)


def _check_greeting(call: Call, machine: Machine) -> None:
    """Return if the server answers. Raises errors.Degraded, errors.Failed after a long silence."""
    socket = _socket(call, machine)
    try:
        database.reach(machine, Database("localhost", 0, socket, "", ""),
                       min(GREETING, call.left() / 2), user=USER)
    except database.DatabaseUnreachable as error:
        if error.cause == "timeout":
            _report_silence(call, machine, socket)
        if error.cause:
            raise errors.Degraded(f"MariaDB runs and does not serve at {socket}", remedy="if that "
                                  "is not its socket, set the parameter socket") from None
    _silence(call, machine).end()


def _check_settings(call: Call, machine: Machine) -> None:
    """Raise errors.Degraded while the server has settings that lose acknowledged mail."""
    path = of_resource(SETTINGS_DIRECTORY, call.resource)
    now = machine.clock.monotonic()
    try:
        asked, reason, remedy = unpack(machine.files.read(path))
        is_known = 0 <= now - float(asked) < ASK_AGAIN
    except (OSError, ValueError, errors.MailhaError):
        is_known = False
    if not is_known:
        reason, remedy = _danger(call, machine)
        try:
            machine.files.make_directory(SETTINGS_DIRECTORY)
            machine.files.write_atomic(path, pack([str(now), reason, remedy]))
        except errors.MailhaError as error:
            call.log.warning(f"{error}; so MariaDB is asked for its settings each time")
    if reason:
        raise errors.Degraded(reason, remedy=remedy)


def _danger(call: Call, machine: Machine) -> tuple[str, str]:
    """Return the first dangerous setting of the server and the remedy, "" for none.

    Where the server or the cluster does not say what it has, nothing is known to be wrong.
    """
    found: list[Danger] = []
    try:
        settings = durability.running(machine, _socket(call, machine), call.left() / 4)
        found = durability.examine(machine, settings, ["/"])
        if not found:
            shared = durability.moving(machine, cib.read(machine, call.left() / 4))
            found = durability.examine(machine, settings, shared)
    except errors.MailhaError as error:
        call.log.info(f"not all settings of MariaDB were examined: {error}")
    return (f"{found[0].found}: {found[0].why}", found[0].remedy) if found else ("", "")


def _report_silence(call: Call, machine: Machine, socket: str) -> None:
    """Raise errors.Degraded for a server that is silent, errors.Failed if it is for too long."""
    lasted = _silence(call, machine).seconds()
    what = f"MariaDB runs and sends no greeting at {socket}, for {lasted:.0f} s now"
    if lasted >= LONGEST_SILENCE:
        raise errors.Failed(what, remedy="it hangs and is restarted")
    raise errors.Degraded(what, remedy=f"it is restarted after {LONGEST_SILENCE:.0f} s; see its "
                                       "log, and whether its disk answers")


def _socket(call: Call, machine: Machine) -> str:
    """Return the socket of the server."""
    named: str = call.parameters["socket"]
    return named or next(filter(machine.files.exists, database.SOCKETS), database.SOCKETS[0])


def _silence(call: Call, machine: Machine) -> Lasting:
    """Return the state in which the server is silent."""
    return Lasting(call, machine, SILENCE_DIRECTORY, call.resource)


def _unit(call: Call) -> str:
    """Return the whole name of the unit."""
    name: str = call.parameters["unit"]
    return name if name.endswith(".service") else name + ".service"


def _group(call: Call, machine: Machine, unit: str = "") -> Group:
    """Return the unit as a group of one service."""
    return Group(call.resource, SYSTEMD, [SERVICE._replace(unit=unit or _unit(call))])


AGENT = Agent(
    "mariadb",
    short="Runs MariaDB and restarts it when it hangs",
    long="""
Runs the systemd unit of a MariaDB or MySQL server. Use it in place of systemd:mariadb, which does
not notice a server that hangs.

start returns when the unit is ready. Nothing interrupts the recovery of InnoDB after a crash: if it
takes longer than the timeout, start succeeds, and the monitor says "degraded" (190) until the
server is ready. A server that cannot start because its disk is full is started again as soon as
there is room, within the timeout.

monitor asks for the greeting on the local socket. Any answer is good, also "Too many connections".
A silent server is "degraded" (190), and fails after five minutes, so that Pacemaker restarts it. A
server that is starting, or has no socket there, is "degraded" and left alone. monitor logs in as
root. If root needs a password, MariaDB logs "Access denied" each time; unix_socket prevents that.

monitor writes a nameless file to the data directory. A disk that is full or does not answer is
"degraded". One that stays silent fails after two minutes; iSCSI and multipath may have longer.

monitor also reads the server's settings, after a start and then every ten minutes. It reports
"degraded" (190) if a failover or a power cut would lose acknowledged mail: a binary or redo log
that does not move with the disks, or innodb_flush_log_at_trx_commit=2. It changes nothing.

stop succeeds when no process of the unit is left. It kills them shortly before its timeout, and
after a minute if the server has been silent for five. InnoDB survives that like a power cut.

A guard lets only the cluster start the unit. Add a drop-in with AssertPathIsMountPoint= for the
data directory; the examples have one.
""",
    parameters=(
        Parameter(
            "unit", Name(), default="mariadb", unique_group="unit",
            short="Its systemd unit",
            long="""
The systemd unit that runs the server, with or without ".service": mysql for MySQL on Debian, mysqld
on RHEL.
"""),
        Parameter(
            "socket", Path(), reloadable=True,
            short="The server's unix socket",
            long="""
The unix socket on which the server listens, as its configuration names it. Without it, the first
that is there of /run/mysqld/mysqld.sock (Debian), /var/lib/mysql/mysql.sock (RHEL) and
/run/mysql/mysql.sock (SUSE).
"""),
    ),
    actions=(
        Action("start", _start, timeout=900),
        Action("stop", _stop, timeout=300),
        Action("monitor", _monitor, timeout=100, interval=20),
        Action("reload-agent", take_over_parameters, timeout=20),
    ),
)
