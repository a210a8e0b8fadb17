# SPDX-License-Identifier: GPL-2.0-or-later
"""The monitor action for a mail server, including the probe.

Depth 0 needs only the record, the file in /run in which the start action lists the services that
it has started. It reads no configuration file, unless a listener is closed. Greater depths also
write to the disks, and connect to every service that passed the checks at depth 0.
"""

from __future__ import annotations

import functools
import shlex
from typing import Collection

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.node.mounts import Mount
from mailha.node.sockets import is_local
from mailha.services import (data, disk_hang, guards, health, partial, records, reloads, restarts,
                             silence, start, updating)
from mailha.services.health import DOWN, Health
from mailha.services.mailserver import MailServer
from mailha.services.parameters import optional_services
from mailha.services.service import SYSTEMD, Group

# Guarantee: a listen address may be missing for this many seconds before the monitor fails. An IPv6
# address disappears briefly after a link flap.
ADDRESS_TIMEOUT = 3.0

POLL_INTERVAL = 0.5


def monitor(server: MailServer) -> None:
    """Return normally if the group is running here.

    Raises the same errors as check_services(), or, during a probe, the same errors as probe().
    """
    call, machine = server.call, server.machine
    retry = functools.partial(start.retry, server)
    check = functools.partial(_check, server)
    silence.limit_monitor(call, machine, lambda: updating.monitor_unless_updating(
        call, machine, lambda: partial.monitor(call, machine, retry, check)))


def _check(server: MailServer, missing: Collection[str]) -> None:
    """Check all services but the missing ones."""
    call, machine = server.call, server.machine
    record, record_damaged = None, False
    try:
        record = records.read(machine, call.resource)
    except records.RecordUnreadable as error:
        record_damaged = True
        call.log.warning(str(error))
    if missing and (record is None or not record.without(missing).services):
        return
    group = record.without(missing)._replace(optional=optional_services(call)) \
        if record is not None else server.unrecorded_group()
    states = _read_states(call, machine, group)
    if record is not None and (reloaded := reloads.follow(server, group, states)) != group:
        group, states = reloaded, _read_states(call, machine, reloaded)
    if call.is_probe:
        try:
            probe(machine, group, states, active=record_damaged or record is not None)
        except LeftOver as finding:
            call.log.warning(str(finding))
            raise
        except errors.Failed:
            if record is None or server.tolerate_outage(group, states) is None:
                raise
        return
    states = restarts.wait_for_restarts(call, machine, group, states)
    degraded = _check_group(server, group, states, is_recorded=record is not None)
    _require_disks_and_addresses(call, machine, group)
    if server.validates_while_running and not missing:
        updating.validate_between_updates(call, machine)
    if record is None:
        call.log.warning(f"{call.resource} is running, but {records.path_of(call.resource)} is "
                         "missing: its units cannot restart until the resource is restarted")
    _renew_guards(call, machine, group)
    disk_full = None
    if call.check_level >= 10 or disk_hang.unresponsive_timer(call, machine).is_running():
        # Check the disk first. A service that is waiting for the disk does not respond, and a
        # restart would not help.
        disk_full = disk_hang.check(call, machine, data.directories(call, group))
    degraded = server.check_state(group, states) or degraded
    if call.check_level >= 10:
        restarts.restart_optional(call, machine, group, states)
        server.check_responses(group, states)
        degraded = disk_full or degraded
    if degraded is not None:
        raise degraded


def _renew_guards(call: Call, machine: Machine, group: Group) -> None:
    try:
        guards.renew(machine, group.services, call.time_left() / 4)
    except errors.MailhaError as error:
        call.log.warning(f"cannot update the guards: {error}")


def _read_states(call: Call, machine: Machine, group: Group) -> list[Health]:
    return health.read_states(machine, group, timeout=call.time_left() * restarts.SYSTEMD_SHARE,
                              main_process_only=not call.is_probe)


def _check_group(server: MailServer, group: Group, states: list[Health], *, is_recorded: bool
                 ) -> errors.Degraded | None:
    """Return an error if the group is degraded, or None if all is well. Raise any worse error."""
    try:
        check_services(server.machine, group, states)
    except errors.Degraded as error:
        return error
    except (errors.Failed, errors.NotRunning):
        degraded = server.tolerate_outage(group, states) if is_recorded else None
        if degraded is None and is_recorded:
            _go_on_without_dead(server, group, states)
        if degraded is None:
            raise
        return degraded
    if group.left_out:
        return errors.Degraded(
            f"optional services were skipped at the start: {', '.join(group.left_out)}",
            remedy="see the log of that start for the reason; run 'crm_resource --restart' to try "
                   "again")
    return None


def _go_on_without_dead(server: MailServer, group: Group, states: list[Health]) -> None:
    """Raise errors.Degraded if the next monitors must restart the dead services, not Pacemaker."""
    call, machine = server.call, server.machine
    if not partial.must_not_fail(call, machine):
        return
    earlier = partial.read(machine, call.resource)
    _require_disks_and_addresses(call, machine, group)
    # The record has only the fields that a monitor needs.
    known = {service.name: service for service in server.bare_group().services}
    shortfall = partial.Shortfall(call, machine, is_retry=True, earlier=earlier)
    for state in states:
        if not state.is_ready and group.required(state.service):
            shortfall.add(known.get(state.service.name, state.service), state.reason)
    dependents = shortfall.add_dependents(
        [known.get(service.name, service) for wave in group.waves() for service in wave])
    degraded = shortfall.save().degraded()
    start.stop_failed(server, group.only(dependents))
    raise degraded


def check_services(machine: Machine, group: Group, states: list[Health]) -> None:
    """Return normally if the whole group is ready.

    Raises errors.NotRunning if no process is running. Raises errors.Degraded if only optional
    services are down, or if the next start of a running service would fail. Otherwise raises
    errors.Failed.
    """
    not_ready = [state for state in states if not state.is_ready]
    if not not_ready:
        missing = [state for state in states if state.missing]
        if missing:
            # The service is running, so leave it alone.
            raise errors.Degraded(
                f"{missing[0].service.name} is running, but its unit {missing[0].service.unit} is "
                f"{missing[0].unit.load if missing[0].unit else ''}, so it could not start again",
                remedy=_remedy_for_missing(missing[0]))
        return
    if len(not_ready) == len(states) and health.is_stopped(machine, group, states):
        missing_units = [state for state in states
                         if state.missing and group.required(state.service)]
        if missing_units:
            raise errors.Failed(f"no service is running, and {missing_units[0].reason}",
                                remedy=_remedy_for_missing(missing_units[0]))
        raise errors.NotRunning(f"no service is running ({health.format_problems(states)})")
    required_not_ready = [state for state in not_ready if group.required(state.service)]
    if not required_not_ready:
        raise errors.Degraded(
            f"optional services are not available: {health.format_problems(not_ready)}",
            remedy=_remedy_for_optional(group, not_ready))
    if all(map(restarts.is_restarting, required_not_ready)):
        raise errors.Degraded(
            f"{health.format_problems(required_not_ready)}: it is being restarted",
            remedy="the cluster waits until the restart has finished")
    raise errors.Failed(health.format_problems(not_ready))


def _remedy_for_missing(state: Health) -> str:
    """Return the remedy for a unit that is masked or does not exist."""
    return f"systemctl unmask {shlex.quote(state.service.unit)}, or reinstall it"


def _remedy_for_optional(group: Group, not_ready: list[Health]) -> str:
    """Return where to find the log of dead optional services."""
    if group.manager != SYSTEMD:
        return ""
    return "see 'journalctl -u " + " -u ".join(state.service.unit for state in not_ready) + "'"


# Probes

class LeftOver(errors.NotRunning):
    """The resource is stopped, but a service that cannot access the data is still running."""


def probe(machine: Machine, group: Group, states: list[Health], *, active: bool) -> None:
    """Return normally if the group is active on this node. Optional services may be down.

    active: True if the resource has been started here since boot, and not stopped. If it is False,
        only processes that access the data count, because a probe that reports "running" or
        "failed" on the standby makes Pacemaker restart the services on the active node.

    Raises errors.NotRunning or its subclass LeftOver if the resource is stopped,
    errors.NotAllowedHere if the software is not installed, or errors.Failed
    if only part of the group is running.
    """
    outside = _outside_units(machine, group, states)
    running = [service.name for service, state in zip(group.services, states)
               if state.phase != DOWN or service.name in outside]
    if not running:
        _require_software(machine, group, states)
        raise errors.NotRunning("no service is running")
    if not active and not any(service.touches_data and service.name in running
                              for service in group.services):
        raise LeftOver(f"{', '.join(running)} is running on this node, but the cluster did not "
                       "start it here; it cannot access the data and is left alone")
    # A second instance that does not access the data is harmless, so it causes no restart.
    duplicated = [service.name for service in group.services
                  if service.touches_data and service.name in outside]
    if duplicated:
        raise errors.Failed(f"{', '.join(duplicated)} is running outside its unit")
    required_not_ready = [state for state in states if not state.is_ready
                          and group.required(state.service)
                          and not restarts.is_restarting(state)]
    if required_not_ready:
        raise errors.Failed(health.format_problems(required_not_ready))


def _outside_units(machine: Machine, group: Group, states: list[Health]) -> list[str]:
    """Return the names of services that have a process outside their units."""
    if group.manager != SYSTEMD:
        return []
    unit_pids = {process.pid for state in states for process in state.processes}
    processes_by_service = health.find_processes(machine, list(group.services))
    return [name for name, processes in processes_by_service.items()
            if any(process.pid not in unit_pids for process in processes)]


def _require_software(machine: Machine, group: Group, states: list[Health]) -> None:
    """Raise errors.NotInstalled if this node lacks the mail store, or all required services.

    Pacemaker then never tries this node. One that lacks less may be needed as the last node.
    """
    required = [state for state in states if group.required(state.service)]
    absent = [state for state in required if _why_absent(machine, group, state)]
    for state in absent:
        is_store = state.service.receives_mail and state.service.touches_data
        if is_store or len(absent) == len(required):
            raise errors.NotInstalled(_why_absent(machine, group, state),
                                      remedy="install it on this node")


def _why_absent(machine: Machine, group: Group, state: Health) -> str:
    """Return which unit or program of a service does not exist, or ""."""
    service = state.service
    if state.unit is not None and state.unit.load == "not-found":
        return f"{service.name} cannot run here: {state.reason}"
    if group.manager != SYSTEMD and service.program and not machine.files.exists(service.program):
        return f"{service.program} does not exist on this node"
    return ""


# Disks and addresses

def _require_disks_and_addresses(call: Call, machine: Machine, group: Group) -> None:
    """Raise errors.Failed if a disk or an address used by the running services has disappeared.

    The services themselves do not notice. They keep writing to a disk that is no longer visible,
    and keep listening on an address that may already be on another node.
    """
    if group.mount_points and call.parameters.get("require_mount", True):
        table = mounts.mounts(machine)
        for mount_point in group.mount_points:
            _require_mount(table.find(mount_point), mount_point)
    hosts = {listening.host for service in group.services for listening in service.listens}
    addresses = machine.sockets.local_addresses()
    if not all(is_local(host, addresses) for host in hosts):
        _require_addresses(call, machine, group)


def _require_mount(mount: Mount, mount_point: str) -> None:
    """Raise errors.Failed unless a writable file system is mounted at the mount point."""
    if mount.mount_point != mount_point:
        raise errors.Failed(f"the data disk is no longer mounted at {mount_point}",
                            remedy="find out what unmounted it")
    if mount.read_only:
        raise errors.Failed(f"the data disk {mount.source} at {mount_point} has become read-only",
                            remedy="check the kernel log for errors on this disk")


def _require_addresses(call: Call, machine: Machine, group: Group) -> None:
    """Raise errors.Failed if an address of a required service is missing and stays missing."""
    hosts = {listening.host for service in group.services if group.required(service)
             for listening in service.listens}
    end = machine.clock.monotonic() + min(ADDRESS_TIMEOUT, call.time_left() / 4)
    while hosts:
        addresses = machine.sockets.local_addresses()
        hosts = {host for host in hosts if not is_local(host, addresses)}
        if hosts and machine.clock.monotonic() >= end:
            raise errors.Failed(
                f"the listen address {', '.join(sorted(hosts))} is no longer on this node",
                remedy="find out what removed it; the cluster adds it with ocf:heartbeat:IPaddr2")
        if hosts:
            machine.clock.sleep(POLL_INTERVAL)
