# SPDX-License-Identifier: GPL-2.0-or-later
"""The start action for a mail server, which checks all preconditions before any service runs.

It first checks that the cluster allows this node to start, then validates the node, then waits for
external dependencies. Only then does it write the record (the file in /run that marks the group as
active) and the guards (the systemd drop-ins that let the units start only while the record
exists). So a refused start leaves nothing behind. launch.py then starts the services.

On the last node, the start goes on without the services that fail (partial.py). The monitor then
repeats the same steps for those services.
"""

from __future__ import annotations

from typing import Collection

from mailha.agent.declaration import Call
from mailha.cluster import stonith
from mailha.cluster.cib import Cib
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import data, flush_request, guards, health, partial, records, storage_gate
from mailha.services.health import Health
from mailha.services.launch import Launcher
from mailha.services.mailserver import MailServer
from mailha.services.managers import Manager, manager_of
from mailha.services.partial import Shortfall
from mailha.services.release import VersionCheck
from mailha.services.service import SYSTEMD, Group, Service
from mailha.services.stop import Stop

# The fraction of the remaining time to spend waiting for another start or stop to finish.
SHARE_OF_LOCK = 0.3

# Reading the CIB may take this fraction of the remaining time, but at most CIB_TIMEOUT seconds.
SHARE_OF_CIB = 0.2
CIB_TIMEOUT = 30.0

# The fraction of the timeout for stopping services that started before their guard existed.
SHARE_OF_STOP = 0.4
# Seconds of tolerance when comparing the start time of a process with the mtime of a file.
CLOCK_TOLERANCE = 1.0
# Seconds after which a missing service that runs without its sockets is started again.
STUCK_AFTER = 600.0


def start(server: MailServer) -> None:
    """Start the group, and return when every service is ready.

    Raises errors.NotAllowedHere if this node must not run the group, errors.Failed if the start
    failed or is not possible yet, or errors.ActionTimedOut on timeout.
    """
    call, machine = server.call, server.machine
    with records.lock(machine, call.resource, call.time_left() * SHARE_OF_LOCK):
        # Remove a stop request left over from an earlier stop that was killed before it finished.
        records.clear_stop_request(machine, call.resource)
        _require_single_node(server)
        record = _read_record(server)
        is_partial = bool(partial.read(machine, call.resource).missing)
        if record is not None and not is_partial and _is_running(server, record):
            call.log.info("all services are already running")
            return
        with partial.starting(call, machine) as shortfall:
            _start_group(server, shortfall, record)


def retry(server: MailServer, shortfall: Shortfall, deadline: float) -> None:
    """Try to start the missing services in a monitor. See partial.monitor()."""
    call, machine = server.call, server.machine
    server.deadline = deadline
    record = _read_record(server)
    recorded = record.without(shortfall.retried).services if record else ()
    running = {service.name for service in recorded}
    try:
        group, release = _check_and_prepare(server, shortfall, record, running)
        manager = _record_and_guard(server, group, release, {*running, *shortfall.missing})
    except errors.MailhaError as error:
        records.abort_if_stop_requested(machine, call.resource)
        _keep_missing(server, shortfall, error)
        return
    group = group.without(running)
    _stop_services(server, group.only(_find_stuck(server, group)))
    started = _launch(server, shortfall, group, manager, release)
    if started.services and not shortfall.missing:
        flush_request.send(machine, call.log.warning, call.time_left() / 4)


def _keep_missing(server: MailServer, shortfall: Shortfall, error: errors.MailhaError) -> None:
    """End an attempt that has launched nothing. Not even a refusal stops what is running."""
    known = {service.name: service for service in server.bare_group().services}
    shortfall.missing.clear()
    for name in shortfall.retried:
        shortfall.add(known.get(name, Service(name, "")), str(error))


def _require_single_node(server: MailServer) -> None:
    """Raise errors.NotAllowedHere unless the cluster ensures that only this node runs the group.

    Raises errors.WrongParameter if the resource is cloned and accesses the data.
    """
    call = server.call
    clone_max = call.meta("clone_max")
    if clone_max.isdigit() and int(clone_max) > 1 and server.touches_data():
        raise errors.WrongParameter(
            f"the resource is in a clone of {clone_max} instances, and two servers would destroy "
            "the data", remedy="remove it from the clone, or set clone-max=1")
    server.checked_cib = require_fencing(call, server.machine)


def require_fencing(call: Call, machine: Machine) -> Cib | None:
    """Raise errors.NotAllowedHere unless STONITH, 'require_stonith' or 'manual_node' allow a start.

    Raises errors.Failed if that is unknown. Returns the cluster's configuration if it was read.
    """
    if not call.parameters["require_stonith"]:
        return None
    if not call.in_cluster:
        call.log.info("called by hand, so there is no automatic failover: STONITH is not checked")
        return None
    return stonith.require_start_allowed(machine, node=call.node, resource=call.resource,
                                         manual_node=call.parameters["manual_node"],
                                         timeout=min(CIB_TIMEOUT, call.time_left() * SHARE_OF_CIB),
                                         warn=call.log.warning)


def _read_record(server: MailServer) -> Group | None:
    """Return the group that an earlier start recorded, or None if there is no readable record."""
    try:
        return records.read(server.machine, server.call.resource)
    except records.RecordUnreadable:
        return None


def _is_running(server: MailServer, record: Group) -> bool:
    """Return True if all recorded services are ready, so that the start has nothing to do."""
    if not server.is_complete({service.name for service in record.services}):
        return False
    return health.all_ready(health.read_states(server.machine, record,
                                               timeout=server.call.time_left() / 4))


def _start_group(server: MailServer, shortfall: Shortfall, record: Group | None) -> None:
    """Check the remaining preconditions, then start the group.

    record: the group that an earlier start recorded.
    """
    call, machine = server.call, server.machine
    try:
        group, release = _check_and_prepare(server, shortfall, record)
        manager = _record_and_guard(server, group, release, shortfall.missing)
    except errors.MailhaError as error:
        records.abort_if_stop_requested(machine, call.resource)
        _go_on_without_all(server, shortfall, error)
        return
    started = _launch(server, shortfall, group, manager, release, holds_up_mta=server.holds_up_mta)
    if started.services:
        flush_request.send(machine, call.log.warning, call.time_left() / 4)


def _launch(server: MailServer, shortfall: Shortfall, group: Group, manager: Manager,
            release: VersionCheck | None, *, holds_up_mta: bool = False) -> Group:
    """Launch the services, and return those that are not missing."""
    call, machine = server.call, server.machine
    launcher = Launcher(machine, group, manager, deadline=server.deadline, log=call.log,
                        explain=lambda service: server.explain_exit(service, release),
                        check_ready=server.check_ready, shortfall=shortfall,
                        holds_up_mta=holds_up_mta,
                        is_recovering=lambda: server.is_still_starting(group),
                        full_disk=lambda: data.find_full_or_warn(call, machine,
                                                                 data.directories(call, group)))
    try:
        launcher.run()
    except errors.ActionTimedOut as error:
        if server.is_still_starting(group):
            call.log.warning(f"{error.reason}; startup continues in the background")
        elif not launcher.go_on_without_late(error):
            raise
    stop_failed(server, group.only(launcher.failed))
    started = group.without(shortfall.missing)
    if started.services:
        server.after_start(started)
    return started


def _check_and_prepare(server: MailServer, shortfall: Shortfall, record: Group | None,
                       running: Collection[str] = ()) -> tuple[Group, VersionCheck | None]:
    """Return the group to record and its version check, when the services may be launched.

    running: the recorded services that a monitor's attempt leaves as they are.
    """
    call, machine = server.call, server.machine
    server.shortfall = shortfall
    group = server.validate()
    wanted = group.without(running)
    storage_gate.hold_back(call, machine, wanted, shortfall)
    release = server.release(wanted)
    _check_release(release)
    server.deadline = shortfall.limit(server.deadline, [entry.name for entry in wanted.services])
    # A preparation may stop a unit, or remove its files.
    if not (shortfall.is_retry and record is not None and _has_processes(server, record)):
        server.prepare_start(group)
    if server.wait_for_dependencies(wanted.without(shortfall.missing)):
        # Minutes may have passed, so check the cluster, the address and the disk again.
        if not shortfall.is_retry:
            with errors.protecting_data():
                _require_single_node(server)
        wanted = server.validate().without(running)
        _check_release(release)
    records.abort_if_stop_requested(machine, call.resource)
    for name in running:
        shortfall.missing.pop(name, None)       # a finding concerns only its next start
    if record is None:
        return wanted, release
    services = [*record.only(running).services, *wanted.services]
    return wanted._replace(services=services, processes=record.processes), release


def _check_release(release: VersionCheck | None) -> None:
    if release is not None:
        with errors.protecting_data():
            release.check()


def _record_and_guard(server: MailServer, group: Group, release: VersionCheck | None,
                      skipped: Collection[str]) -> Manager:
    """Write the record, the guards and the version, and return the manager of the group.

    skipped: the services that will not be launched.
    """
    call, machine = server.call, server.machine
    manager = manager_of(machine, group, server.environment)
    server.begin = machine.clock.wall()
    was_active = records.is_active(machine, call.resource)
    guard_times = _read_guard_times(machine, group)
    try:
        manager.prepare(max(1.0, call.time_left() / 4), skipped)
        if release is not None:
            # This comes last, because a recorded version blocks older software on the other node.
            with errors.protecting_data():
                release.record()
        server.before_launch()
    except errors.MailhaError:
        # Nothing was started. Remove the record, so that the guards block the units again.
        if not was_active:
            records.remove_or_warn(call, machine)
        raise
    if not was_active:
        with errors.protecting_data():
            _stop_unguarded(call, machine, group, manager, guard_times)
    return manager


def _go_on_without_all(server: MailServer, shortfall: Shortfall, error: errors.MailhaError) -> None:
    """Handle an error that keeps all services from being launched. Raises it if the start fails."""
    call, machine = server.call, server.machine
    if partial.protects_data(error) or call.is_manual:
        raise error
    group = server.bare_group()
    if not shortfall.accept(group.services, error):
        raise error
    if not records.is_active(machine, call.resource):
        # No stop follows, and a service that was started at boot may use a hidden directory.
        _stop_services(server, records.without_others(call, machine, group))


def stop_failed(server: MailServer, group: Group) -> None:
    """End what failed services have left: processes, and systemd's restarts. Errors are logged."""
    try:
        _stop_services(server, group)
    except errors.Failed as error:
        server.call.log.warning(str(error))


def _stop_services(server: MailServer, group: Group) -> None:
    """Stop some services of an active resource. Raises errors.Failed.

    Their tools are left alone, because the administrator may be repairing the data.
    """
    call, machine = server.call, server.machine
    if not group.services:
        return
    group = group._replace(services=[service._replace(tools=()) for service in group.services])
    deadline = machine.clock.monotonic() + max(1.0, call.time_left() * SHARE_OF_STOP)
    Stop(machine, group, manager_of(machine, group, dict), deadline=deadline, log=call.log).run()


def _has_processes(server: MailServer, group: Group) -> bool:
    timeout = server.call.time_left() / 8
    states = health.read_states(server.machine, group, timeout=timeout, sockets=False)
    return any(state.processes for state in states)


def _find_stuck(server: MailServer, group: Group) -> list[str]:
    """Return the services that run without a socket, and open it only at another start."""
    machine, stuck = server.machine, []
    for state in health.read_states(machine, group, timeout=server.call.time_left() / 8):
        if state.lacks_listener:
            age = max(map(machine.processes.age, state.processes))
            if age >= (partial.RETRY_AFTER if state.service.ready_when_active else STUCK_AFTER):
                stuck.append(state.service.name)
    return stuck


def _read_guard_times(machine: Machine, group: Group) -> dict[str, float]:
    """Return the mtime of each guard of this resource, by unit.

    Call this before the start writes any guard. Raises errors.Failed.
    """
    times = {}
    for service in group.services:
        if guards.owner(machine, service.unit) == group.resource:
            modified_at = machine.files.modified(guards.path_of(service.unit))
            if modified_at is not None:
                times[service.unit] = modified_at
    return times


def _stop_unguarded(call: Call, machine: Machine, group: Group, manager: Manager,
                    guard_times: dict[str, float]) -> None:
    """Stop running services that access the data and that the cluster did not start.

    On a node without guards, systemd starts enabled units at boot: after the probe, and before the
    disks are mounted. A PostgreSQL, Postfix or Cyrus server started this way uses the directories
    that the mounts later hide. It sends a normal banner, but all mail that it accepts is lost at
    the next failover. Such a service is therefore restarted.

    A service that started after its guard was written is left alone. Only the cluster can have
    started it, so the record has merely been lost.

    Call this only if there was no record, and only after the guards are in effect.

    guard_times: the result of _read_guard_times().

    Raises errors.Failed if a service does not stop.
    """
    if group.manager != SYSTEMD:
        return
    states = health.read_states(machine, group, timeout=call.time_left() / 8, sockets=False)
    unguarded = [state.service for state in states if state.service.touches_data
                 and _is_older_than_guard(machine, state, guard_times.get(state.service.unit))]
    if not unguarded:
        return
    call.log.warning(
        f"{', '.join(service.name for service in unguarded)} is already running, but the cluster "
        "did not start it: restarting it, because it may be using files that the mounts hide; "
        "'mailha guards on' prevents it from starting at boot")
    Stop(machine, group._replace(services=unguarded), manager,
         deadline=machine.clock.monotonic() + call.time_left() * SHARE_OF_STOP, log=call.log).run()


def _is_older_than_guard(machine: Machine, state: Health, guard_time: float | None) -> bool:
    """Return True if a process of the service is older than the guard of its unit."""
    if not state.processes or guard_time is None:
        return bool(state.processes)
    oldest_age = max(machine.processes.age(process) for process in state.processes)
    return machine.clock.wall() - oldest_age < guard_time - CLOCK_TOLERANCE
