# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent ocf:mailha:site-services: any number of systemd units as one resource.

Each resource runs one "part" of the site's units: services, mailserver, mta or jobs.

The agent knows no program but Docker. A unit counts as started when it listens on a socket
that it had on the single server before setup, and as dead when it has no process.

A systemd target is not enough: its start succeeds even if a member has failed, and its stop
returns while a member still has files open on the mail disk.
"""

from __future__ import annotations

import contextlib
import os
import shlex
from typing import Iterator, Mapping, Sequence

from mailha.agent.declaration import Action, Agent, Call, Parameter
from mailha.agent.values import Choice
from mailha.cluster import renames
from mailha.cluster.manual_calls import join_cluster
from mailha.common import errors
from mailha.node import deliveries, systemd
from mailha.node.cgroups import default_path
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.node.sockets import ports_and_paths
from mailha.node.systemd import Unit
from mailha.services import (contents, flush_request, guards, health, managers, partial, records,
                             silence, updating)
from mailha.services.contents import MAILSERVER, MTA, PARTS, SERVICES, Contents, SiteUnit
from mailha.services.grace_period import FaultTimer
from mailha.services.partial import Shortfall
from mailha.services.service import SYSTEMD, Group, Service
from mailha.site.addresses import closed_ports
from mailha.site.agents import mounts_agent, unit_guards
from mailha.site.docker import engine
from mailha.site.docker import health as containers
from mailha.site.docker import service as docker
from mailha.sync import accounts, deferral

READY_TIMEOUT = 60.0
"""Guarantee: a slow or dead service delays the mail server's start by at most this many seconds."""

RESTART_TIMEOUT = 15.0
"""Seconds that the monitor waits for a service that it has restarted."""

STOP_GRACE_PERIOD = 60.0
"""Seconds for which the monitor neither starts nor reports a service that was stopped.

Backups and certbot stop a service for a moment.
"""

RECOVER_AFTER = 120.0
"""Seconds for which a mail server or MTA may be down before Pacemaker must recover it."""

KILL_AFTER = 90.0
"""How long the units are given to stop, in seconds. This matches systemd's default."""

DOWN_DIRECTORY = "/run/mailha/site-down"
"""One file for each unit that is down, recording when it went down."""


def _prepare(call: Call, machine: Machine) -> None:
    """Make a renamed resource work under its name in the site list, which the guards name too."""
    join_cluster(call, machine)
    if call.problems or records.is_active(machine, call.resource):
        return
    try:
        site = contents.read(machine)
    except errors.MailhaError:
        return      # the action reports that
    if call.resource in map(site.resource, PARTS):
        return
    listed = site.resource(call.parameters["part"])
    with contextlib.suppress(errors.Failed):        # without the CIB, a rename is the likely cause
        if not renames.missing(call, machine, [listed]):
            return
    call.resource = listed


def start(call: Call, machine: Machine) -> None:
    """Start the units of one part, and wait until they listen.

    The start fails only if a mail server or MTA does not come up, and another node can try. A typo
    in the configuration of a web server must not move the mail server.
    """
    with partial.starting(call, machine) as shortfall:
        _start(call, machine, shortfall)


def _start(call: Call, machine: Machine, shortfall: Shortfall) -> None:
    begin = machine.clock.wall()
    site, part = contents.read(machine), call.parameters["part"]
    if part == SERVICES:
        for problem in _merge_accounts(machine, site):
            call.log.warning(problem)
        try:
            _defer_for_missing_users(call, machine)
        except errors.MailhaError as error:
            call.log.warning(f"cannot check whether users are missing: {error}")
    if part in (SERVICES, MAILSERVER):  # a flush of the firewall restarts only Docker
        _close_ports(call, machine, site.floating)
    units = _units_to_run(machine, site, part)
    # Reload systemd for the services even if no drop-in has changed: generators, such as
    # PostgreSQL's, read files that config-sync may have changed.
    if unit_guards.install(machine, site) or part == SERVICES and units:
        machine.systemd.reload(timeout=call.time_left() / 4)
    if _is_docker(site, part):
        docker.prepare(call, machine, site)
    records.write(machine, Group(call.resource, SYSTEMD, [
        Service(name, name) for name in [unit.name for unit in units] or [f"{part}.none"]]))
    if part == MTA and _goes_on_without_mta(call, machine, shortfall, units):
        return
    # systemd honours After=docker.service only if Docker's job is already queued.
    names = sorted((unit.name for unit in units), key=lambda name: name not in engine.OWN_UNITS)
    _systemctl(call, machine, "reset-failed", names)
    _systemctl(call, machine, "start", names)
    is_essential = part in (MAILSERVER, MTA)
    now = machine.clock.monotonic()
    deadline = now + call.time_left() - 2
    if is_essential:
        deadline = shortfall.limit(deadline, names)
    else:
        deadline = min(deadline, now + READY_TIMEOUT)
    late = _wait_until_up(call, machine, units, deadline - machine.clock.monotonic())
    failed = [unit.name for unit in units if is_essential and unit.listens and unit.name in late]
    if failed and not shortfall.is_last_node(failed):
        raise errors.Failed(_describe(late), remedy=_journal_hint(late))
    for name in failed:
        cause = managers.telling_line(machine, name, begin)
        shortfall.add(_service(name, part), cause or f"it {late[name]}")
    if late:
        call.log.warning(f"{_describe(late)}; {_journal_hint(late)}")
    if part != contents.JOBS:
        flush_request.send(machine, call.log.warning, call.time_left() / 4)
    if _is_docker(site, part) and not failed:
        try:
            docker.wait_until_ready(call, machine, site)
        except errors.Failed as error:
            if not shortfall.is_last_node(names):
                raise
            call.log.warning(str(error))        # the monitor starts the container again


def _goes_on_without_mta(call: Call, machine: Machine, shortfall: Shortfall,
                         units: Sequence[SiteUnit]) -> bool:
    """Return True if the monitor must start the MTA, because it could bounce mail now."""
    try:
        partial.require_deferral(call, machine)
    except errors.Failed as error:
        if not shortfall.accept([_service(unit.name, MTA) for unit in units], error):
            raise
        return True
    return False


def _service(unit: str, part: str) -> Service:
    return Service(unit, unit, receives_mail=part == MAILSERVER)


def _merge_accounts(machine: Machine, site: Contents) -> list[str]:
    """Merge the other node's accounts, and return the problems."""
    try:
        return accounts.merge(machine, site)
    except errors.MailhaError as error:
        return [f"the accounts may be out of date: {error}"]


def _defer_for_missing_users(call: Call, machine: Machine) -> list[str]:
    """Begin or end the deferral of mail, and return the missing users. Raises errors.Failed."""
    missing = accounts.missing_users(machine)
    if missing:
        deferral.begin_for_users(machine, call.log.warning)
    else:
        deferral.end_for_users(machine)
    return missing


def _retry_missing_users(call: Call, machine: Machine, site: Contents) -> errors.Degraded | None:
    """Repeat a merge that has left users out, and report those who are still missing."""
    if call.parameters["part"] != SERVICES or not machine.files.exists(deferral.MISSING_USERS):
        return None

    def merge() -> bytes:   # in a child, because the SSH keys are on the mail disk
        return os.fsencode("".join(_merge_accounts(machine, site)[:1]))

    problem = os.fsdecode(machine.children.bounded(merge, timeout=call.time_left() / 3))
    missing = _defer_for_missing_users(call, machine)
    if not missing:
        return None
    more = f" and {len(missing) - 1} more" if missing[1:] else ""
    return errors.Degraded(f"this node lacks the user {missing[0]}{more}, and defers the mail that "
                           "it would reject", remedy=problem)


def _is_docker(site: Contents, part: str) -> bool:
    return part == MAILSERVER and engine.is_mail_server(site)


def _close_ports(call: Call, machine: Machine, floating: Sequence[str]) -> None:
    """Close the listed ports, in case their table was flushed. A failure stops nothing."""
    try:
        closed_ports.load(machine, floating)
    except errors.MailhaError as error:
        call.log.warning(f"cannot apply {closed_ports.FILE}: {error}")


def _wait_until_up(call: Call, machine: Machine, units: Sequence[SiteUnit], seconds: float
                   ) -> dict[str, str]:
    """Wait until each unit is up or has failed. Return the problem of each unit that is not up."""
    begin = machine.clock.monotonic()
    given_up: dict[str, str] = {}
    waiting = list(units)
    while waiting:
        states = machine.systemd.units([unit.name for unit in waiting],
                                       timeout=max(1.0, call.time_left() / 4))
        sockets = ports_and_paths(machine.sockets)
        late = {}
        for unit in waiting:
            state = states[unit.name]
            if state.job or state.active == "activating" and state.sub != "auto-restart":
                late[unit.name] = "is still starting"
            elif unit.daemon and not _has_process(machine, state):
                given_up[unit.name] = _describe_problem(state)
            elif unit.listens and state.active == "active" and not unit.listens_on_any(sockets):
                late[unit.name] = f"is not listening on {unit.listens[0]}"
        waited = machine.clock.monotonic() - begin
        if waited >= seconds:
            return {**given_up, **late}
        waiting = [unit for unit in waiting if unit.name in late]
        machine.clock.sleep(health.poll_interval(waited) if waiting else 0)
    return given_up


def stop(call: Call, machine: Machine) -> None:
    """Stop the units of one part and all other units in their packages. Kill what remains."""
    patterns = _units_to_stop(call, machine)
    records.remove_or_warn(call, machine)
    ordinary, of_docker, runtime = engine.stop_order(patterns)
    _stop_units(call, machine, ordinary)
    if of_docker:
        _stop_units(call, machine, of_docker)
        docker.end_containers(call, machine)
    # The helpers that containerd leaves after a crash of Docker never exit by themselves.
    _stop_units(call, machine, runtime, kill_after=5.0)
    for name in patterns:
        _downtime(call, machine, name).reset()
    silence.forget(call, machine)
    partial.forget(call, machine)
    if call.parameters["part"] == SERVICES:
        with contextlib.suppress(errors.Failed):    # a failed stop would fence the node
            deferral.end_for_users(machine)


def _stop_units(call: Call, machine: Machine, patterns: Sequence[str],
                kill_after: float = KILL_AFTER) -> None:
    begin = machine.clock.monotonic()
    kill_at = begin + min(kill_after, call.time_left() * 0.75)
    is_requested = False
    exim_units = [name for name in deliveries.EXIM_UNITS if name in patterns]
    while running := _running(call, machine, patterns):
        if call.time_left() < 1:
            raise errors.Failed(f"{errors.join_names(running)} did not stop, even after SIGKILL",
                                remedy=f"see 'systemctl status {shlex.quote(running[0])}'")
        if machine.clock.monotonic() >= kill_at:
            call.log.warning(f"{errors.join_names(running)} did not stop, and is being killed")
            _systemctl(call, machine, "kill", running, "--signal=SIGKILL")
            _systemctl(call, machine, "stop", running, "--job-mode=ignore-dependencies")
            machine.clock.sleep(1)
        elif not is_requested:
            # During a shutdown, each stop job would wait for Pacemaker, which waits for this agent.
            # Ignoring the dependencies avoids that deadlock.
            is_blocked = _is_cluster_stopping(call, machine)
            _systemctl(call, machine, "stop", running,
                       *(["--job-mode=ignore-dependencies"] if is_blocked else []))
            is_requested = True
        else:
            exim_units = [name for name in exim_units if not _end_sessions(call, machine, name)]
        machine.clock.sleep(health.poll_interval(machine.clock.monotonic() - begin))


def _end_sessions(call: Call, machine: Machine, unit: str) -> bool:
    """End the sessions that Exim's init script leaves behind. Return False if it is too early.

    A sender that keeps its connection would hold up the stop for as long as it has mail.
    """
    try:
        state = machine.systemd.units([unit], timeout=call.time_left() / 4)[unit]
        if state.active not in ("inactive", "failed"):
            return False
        deliveries.end_exim_sessions(machine, machine.cgroups.processes(default_path(unit)))
    except errors.MailhaError as error:
        call.log.warning(f"cannot end the sessions of {unit}: {error}")
    return True


def _is_cluster_stopping(call: Call, machine: Machine) -> bool:
    """Return True if systemd is stopping the machine or Pacemaker."""
    unit = "pacemaker.service"
    return machine.systemd.state(timeout=call.time_left() / 4) == "stopping" \
        or machine.systemd.units(
            [unit], timeout=call.time_left() / 4)[unit].active == "deactivating"


def _units_to_stop(call: Call, machine: Machine) -> list[str]:
    """Return the units of the resource as patterns; a template stands for its instances."""
    names: set[str] = set()
    try:
        record = records.read(machine, call.resource)
        names.update(service.unit for service in (record.services if record else ()))
    except errors.MailhaError as error:
        call.log.warning(str(error))
    try:
        names.update(unit for unit, resource in contents.read(machine).guarded.items()
                     if resource == call.resource)
    except errors.MailhaError as error:
        call.log.warning(str(error))
    return sorted(map(unit_guards.pattern, names))


def _running(call: Call, machine: Machine, patterns: Sequence[str]) -> list[str]:
    """Return the units that are not inactive, or that have left a process behind."""
    if not patterns:
        return []
    listed = systemd.list_units(machine.children, "--all", "--", *patterns,
                                timeout=max(1.0, call.time_left()))
    states = {unit.name: unit.active for unit in listed}
    return [name for name in dict.fromkeys([*states, *patterns])
            if states.get(name, "inactive") not in ("inactive", "failed")
            or machine.cgroups.populated(default_path(name))]


def monitor(call: Call, machine: Machine) -> None:
    """Restart only the dead services. Raises errors.Degraded while one stays down."""
    silence.limit_monitor(call, machine, lambda: updating.monitor_unless_updating(
        call, machine, lambda: _monitor(call, machine)))


def _monitor(call: Call, machine: Machine) -> None:
    if not records.is_active(machine, call.resource):
        # Report a stray process only on a node that has the site's directories mounted. On the
        # standby it cannot touch the mail disk, and a failed probe there would restart the mail
        # service on the active node.
        if call.is_probe and machine.files.names(mounts_agent.DIRECTORY) and (
                running := [name for name in _units_to_stop(call, machine)
                            if machine.cgroups.populated(default_path(name))]):
            raise errors.Failed(f"{errors.join_names(running)} is running outside the cluster")
        raise errors.NotRunning("it is stopped")
    if call.is_probe:
        return
    try:
        site = contents.read(machine)
        units = _units_to_run(machine, site, call.parameters["part"])
        down = _restart_dead_units(call, machine,
                                   [unit for unit in units if unit.daemon or unit.listens
                                    or not unit.name.endswith(".service")])
        missing_users = _retry_missing_users(call, machine, site)
        state = _review_missing_units(call, machine, units, down)
    except errors.MailhaError as error:
        raise errors.Degraded(error.reason, remedy=error.remedy) from None
    if state.missing:
        raise state.degraded()
    updating.validate_between_updates(call, machine)
    if not down:
        if _is_docker(site, call.parameters["part"]) and engine.is_running(machine):
            containers.monitor(call, machine, site)
        if missing_users:
            raise missing_users
        return
    if call.parameters["part"] in (MAILSERVER, MTA) and not _is_updating(machine) and any(
            unit.listens and _downtime(call, machine, unit.name).seconds() >= RECOVER_AFTER
            for unit in units if unit.name in down):
        if not partial.must_not_fail(call, machine):
            raise errors.Failed(_describe(down), remedy=_journal_hint(down))
    raise errors.Degraded(_describe(down), remedy=_journal_hint(down))


def _review_missing_units(call: Call, machine: Machine, units: Sequence[SiteUnit],
                          down: Mapping[str, str]) -> partial.State:
    """Return which of the units that the start went on without are still missing."""
    state = partial.read(machine, call.resource)
    if not state.missing:
        return state
    sockets = ports_and_paths(machine.sockets)
    shortfall = Shortfall(call, machine, is_retry=True)
    for unit in units:
        if unit.name in state.missing and (unit.name in down or not unit.listens_on_any(sockets)):
            shortfall.add(_service(unit.name, call.parameters["part"]), state.missing[unit.name])
    # A unit that has had the time to open its sockets opens them only at another start.
    is_due = machine.clock.monotonic() - state.tried_at >= READY_TIMEOUT
    if is_due and not _is_updating(machine):
        # A restart of Docker would end the containers that work.
        active = machine.systemd.active(list(shortfall.missing), timeout=call.time_left() / 4)
        _systemctl(call, machine, "restart", sorted(active.keys() - set(engine.OWN_UNITS)))
    return shortfall.save() if is_due or shortfall.missing != state.missing else state


def _restart_dead_units(call: Call, machine: Machine, units: Sequence[SiteUnit]) -> dict[str, str]:
    """Restart the units that are down, and return the state of those that stay down."""
    suspects = [unit for unit in units if not machine.cgroups.populated(default_path(unit.name))]
    active = machine.systemd.active(
        [unit.name for unit in suspects], timeout=call.time_left() / 4) if suspects else {}
    suspects = [unit for unit in suspects if unit.daemon or unit.name not in active]
    states = machine.systemd.units([unit.name for unit in suspects], timeout=call.time_left() / 4)
    dead = [unit for unit in suspects
            if not (unit.daemon and _has_process(machine, states[unit.name]))]
    for unit in units:
        if unit not in dead:
            _downtime(call, machine, unit.name).reset()
    down = {unit.name: _describe_problem(states[unit.name]) for unit in dead}
    if not dead or _is_updating(machine):
        return {name: f"{state} during a package installation" for name, state in down.items()}
    to_restart = []
    for unit in dead:
        state, seconds_down = states[unit.name], _downtime(call, machine, unit.name).seconds()
        if state.load == "loaded" and state.active == "inactive" \
                and seconds_down < STOP_GRACE_PERIOD:
            del down[unit.name]
        elif state.load == "loaded":
            to_restart.append(unit)
    names = [unit.name for unit in to_restart]
    if names and not updating.is_announced(call, machine):      # a pause may just have begun
        if call.parameters["part"] == MTA:
            partial.require_deferral(call, machine)
        call.log.warning(f"{_describe({name: down.pop(name) for name in names})}; restarting")
        _systemctl(call, machine, "reset-failed", names)
        _systemctl(call, machine, "restart", names)
        down.update(_wait_until_up(call, machine, to_restart,
                                   min(RESTART_TIMEOUT, call.time_left() / 2)))
    return down


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield the errors that would prevent a start on this node."""
    try:
        part = call.parameters["part"]
        names = [unit.name for unit in contents.read(machine).of_part(part) if unit.listens]
        if part in (MAILSERVER, MTA) and machine.systemd.running():
            for name, unit in machine.systemd.units(names, timeout=call.time_left() / 4).items():
                if unit.load != "loaded":
                    yield errors.NotInstalled(f"{name} {_describe_problem(unit)}",
                                              remedy="unmask it, or install it again")
    except errors.MailhaError as error:
        yield error


def _units_to_run(machine: Machine, site: Contents, part: str) -> list[SiteUnit]:
    """Return the units to run. Setup's rehearsal runs only the units that listen on a socket.

    The rehearsal's data is discarded, and the other units may fetch or delete mail on their own.
    The exception is a unit that may start the containers.
    """
    is_rehearsal = machine.files.exists(contents.REHEARSAL) and not _is_docker(site, part)
    return [unit for unit in site.of_part(part) if unit.listens or not is_rehearsal]


def _systemctl(call: Call, machine: Machine, verb: str, names: Sequence[str],
               *options: str) -> None:
    """Run a systemctl command for the units without waiting. Errors are only logged."""
    if names:
        try:
            machine.children.run(["systemctl", verb, "--no-block", *options, "--", *names],
                                 timeout=max(1.0, call.time_left() / 2))
        except ChildFailed as error:
            call.log.debug(error.reason)


def _has_process(machine: Machine, state: Unit) -> bool:
    return machine.cgroups.populated(state.control_group)


def _is_updating(machine: Machine) -> bool:
    return any(map(machine.files.is_locked, updating.LOCKS))


def _downtime(call: Call, machine: Machine, unit: str) -> FaultTimer:
    return FaultTimer(call, machine, DOWN_DIRECTORY, f"{call.resource}-{unit}")


def _describe_problem(unit: Unit) -> str:
    """Return what is wrong with a unit that is down."""
    if unit.load != "loaded":
        return "is masked" if unit.load == "masked" else "is not installed"
    return {"inactive": "is stopped", "failed": "has failed"}.get(unit.active, "has no process")


def _describe(down: Mapping[str, str]) -> str:
    return ", ".join(f"{name} {state}" for name, state in down.items())


def _journal_hint(down: Mapping[str, str]) -> str:
    unit = shlex.quote(next(iter(down)))
    return f"see 'journalctl -u {unit}'; if it was removed, run 'mailha setup'"


AGENT = Agent(
    "site-services",
    short="Runs the services or the jobs of a mail site",
    long=f"""\
Runs systemd units that move with the mail and have no dedicated agent: databases, directory
servers, filters, webmail, cron and timers. 'mailha setup' finds them, and writes the list to
{contents.FILE} on both nodes. The list is not a parameter, so adding a service does
not restart anything.

start starts all units of its part together, and waits up to one minute until each listens on a
socket that it had on the single server. A service that does not come up causes only a warning.
The services part first closes the ports in /etc/mailha/closed-ports. They stay closed after a
stop.

monitor restarts only the dead services, and reports "degraded" (190) if one stays down. A service
that the administrator has stopped is started again after a minute. While dpkg or rpm is running,
nothing is started. A dead service never causes a restart of the mail server or a failover.

The mailserver and mta parts are the exception: they fail if a listening unit does not start, or is
down for two minutes. Pacemaker then restarts the resource or fails over. If no other node can try,
start succeeds without that unit, and monitor reports "degraded" until it has started it.

stop stops the units, and all other units in their packages. Processes that are still running after
90 seconds are killed. Exim's SMTP sessions and queue runners end at once, but its deliveries may
finish.

The agent does not connect to a service, so it does not notice one that hangs.

If Docker is the mail server, the mailserver part also watches the containers. It restarts one that
has been stopped for a minute, or that hangs. One that is full or slow, or has banned the node, is
only "degraded". After a container's start, Postfix's queue is flushed when the filters listen. The
stop succeeds only when no container has a process.

{guards.DESCRIPTION}
This agent also writes the missing guards of the site's other resources; 'mailha guards show' lists
them all. The start of the services part merges the accounts that config-sync has received into
/etc/passwd, /etc/shadow, /etc/group, /etc/gshadow and /etc/hosts. A stop does not undo that.
While a user is missing, the node defers the mail that it would reject, and monitor repeats the
merge and reports "degraded".

{updating.DESCRIPTION}""",
    parameters=(
        Parameter("part", Choice(*PARTS), default=SERVICES, unique_group="part",
                  short="which of the site's units to run",
                  long="""\
services: all units that start before the mail server. mailserver, mta: the units of an IMAP server
or an MTA for which mailha has no agent. jobs: cron, timers and path units, which start last."""),
    ),
    actions=(Action("start", start, timeout=180), Action("stop", stop, timeout=180),
             Action("monitor", monitor, timeout=60, interval=10)),
    findings=findings,
    before=_prepare,
)
