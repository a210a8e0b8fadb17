# SPDX-License-Identifier: GPL-2.0-or-later
"""The monitor and the probe of a mail server, from what is found of its services.

Depth 0 needs the record that start has left, and no configuration file. The other depths begin with
it, then write to the disks, and talk to every service that serves by all other evidence.
"""

from __future__ import annotations

import shlex

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.node.mounts import Mount
from mailha.node.sockets import is_local
from mailha.services import data, disk_hang, evidence, records, restarts, updating
from mailha.services.evidence import DOWN, Health
from mailha.services.mailserver import MailServer
from mailha.services.parameters import optional_services
from mailha.services.service import SYSTEMD, Group

# Promise: an address may be away for these seconds. An IPv6 address is, after a link has come back.
ADDRESS_TIMEOUT = 3.0

PAUSE = 0.5


def monitor(server: MailServer) -> None:
    """Return if the group runs here; raise as judge_services() does, and for a probe as probe()."""
    updating.unless_announced(server.call, server.machine, lambda: _monitor(server))


def _monitor(server: MailServer) -> None:
    call, machine = server.call, server.machine
    record, damaged = None, False
    try:
        record = records.read(machine, call.resource)
    except records.RecordUnreadable as error:
        damaged = True
        call.log.warning(str(error))
    group = record._replace(optional=optional_services(call)) if record is not None \
        else server.unrecorded_group()
    seen = evidence.look(machine, group, timeout=call.left() * restarts.SYSTEMD_SHARE,
                         leaders=not call.is_probe)
    if call.is_probe:
        try:
            probe(machine, group, seen, active=damaged or record is not None)
        except LeftOver as finding:
            call.log.warning(str(finding))
            raise
        except errors.Failed:
            if record is None or server.excuse(group, seen) is None:
                raise
        return
    seen = restarts.settle(call, machine, group, seen)
    degraded = _judge(server, group, seen, is_recorded=record is not None)
    _require_disks_and_addresses(call, machine, group)
    if record is None:
        call.log.warning(f"{call.resource} serves, but {records.path_of(call.resource)} is gone: "
                         "its units could not be started again without a stop of the resource")
    full = None
    if call.check_level >= 10 or disk_hang.silence(call, machine).is_known():
        # First: a service that waits for its disk is mute, and no restart would cure that.
        full = disk_hang.check(call, machine, data.directories(call, group))
    degraded = server.check_state(group, seen) or degraded
    if call.check_level >= 10:
        restarts.revive(call, machine, group, seen)
        server.check_answers(group, seen)
        degraded = full or degraded
    if degraded is not None:
        raise degraded


def _judge(server: MailServer, group: Group, seen: list[Health], *, is_recorded: bool
           ) -> errors.Degraded | None:
    """Return what degrades the group, None if everything serves; raises all that is worse."""
    try:
        judge_services(server.machine, group, seen)
    except errors.Degraded as finding:
        return finding
    except (errors.Failed, errors.NotRunning):
        excused = server.excuse(group, seen) if is_recorded else None
        if excused is None:
            raise
        return excused
    if group.left_out:
        return errors.Degraded(
            f"optional services were left out at the start: {', '.join(group.left_out)}",
            remedy="the log of the start says why; 'crm_resource --restart' tries again")
    return None


def judge_services(machine: Machine, group: Group, seen: list[Health]) -> None:
    """Return if the whole group serves.

    Raises errors.NotRunning if nothing of it lives, errors.Degraded if only optional services do
    not serve, or if it serves and could not be started again, and errors.Failed otherwise.
    """
    bad = [state for state in seen if not state.serves]
    if not bad:
        missing = [state for state in seen if state.missing]
        if missing:
            # Its service serves, so it is left alone; the next start would be refused.
            raise errors.Degraded(
                f"{missing[0].service.name} serves, but its unit {missing[0].service.unit} is "
                f"{missing[0].unit.load if missing[0].unit else ''}: it could not be started again",
                remedy=_remedy_for_missing(missing[0]))
        return
    if len(bad) == len(seen) and evidence.nothing_lives(machine, group, seen):
        gone = [state for state in seen if state.missing and group.required(state.service)]
        if gone:
            raise errors.Failed(f"nothing of it runs, and {gone[0].reason}",
                                remedy=_remedy_for_missing(gone[0]))
        raise errors.NotRunning(f"nothing of it runs ({evidence.complaint(seen)})")
    required = [state for state in bad if group.required(state.service)]
    if not required:
        raise errors.Degraded(f"optional services do not serve: {evidence.complaint(bad)}",
                              remedy=_remedy_for_optional(group, bad))
    if all(map(restarts.is_under_way, required)):
        raise errors.Degraded(f"{evidence.complaint(required)}: it is being restarted",
                              remedy="the cluster waits for the end of that")
    raise errors.Failed(evidence.complaint(bad))


def _remedy_for_missing(state: Health) -> str:
    """Return what to do about a unit that is masked or not there."""
    return f"systemctl unmask {shlex.quote(state.service.unit)}, or install it again"


def _remedy_for_optional(group: Group, bad: list[Health]) -> str:
    """Return where the reason of a dead optional service can be read."""
    if group.manager != SYSTEMD:
        return ""
    return "see 'journalctl -u " + " -u ".join(state.service.unit for state in bad) + "'"


# Probes

class LeftOver(errors.NotRunning):
    """Cleanly stopped as far as the data is concerned, yet something runs that should not."""


def probe(machine: Machine, group: Group, seen: list[Health], *, active: bool) -> None:
    """Return if the group is active here, whole or with only optional services missing.

    active: whether start has been here in this boot and stop has not. A probe that says "running"
    or "failed" on a passive node makes Pacemaker restart the services on the active one. So without
    that mark only a process that works on the data counts.

    Raises errors.NotRunning, LeftOver (which is one, and says what is odd), errors.NotAllowedHere
    where software or a unit is missing and nothing runs, and errors.Failed where it runs in part.
    """
    outside = _outside_units(machine, group, seen)
    lives = [service.name for service, state in zip(group.services, seen)
             if state.phase != DOWN or service.name in outside]
    if not lives:
        missing = [state for state in seen if state.missing and group.required(state.service)]
        if missing:
            raise errors.NotAllowedHere(f"{missing[0].service.name} cannot run here: "
                                        f"{missing[0].reason}", remedy="install it on this node")
        program = _missing_program(machine, group)
        if program:
            raise errors.NotInstalled(f"there is no {program} on this node",
                                      remedy="install it on this node")
        raise errors.NotRunning("nothing of it runs")
    if not active and not any(service.touches_data and service.name in lives
                              for service in group.services):
        raise LeftOver(f"{', '.join(lives)} runs on this node although the cluster has not started "
                       "it here; it cannot touch the data and is left alone")
    # A second dagent is of no use to anybody, and no harm: nothing is restarted for it.
    doubled = [service.name for service in group.services
               if service.touches_data and service.name in outside]
    if doubled:
        raise errors.Failed(f"{', '.join(doubled)} runs outside of its unit")
    required = [state for state in seen if not state.serves and group.required(state.service)
                and not restarts.is_under_way(state)]
    if required:
        raise errors.Failed(evidence.complaint(required))


def _outside_units(machine: Machine, group: Group, seen: list[Health]) -> list[str]:
    """Return the names of services that have a process outside their units."""
    if group.manager != SYSTEMD:
        return []
    known = {process.pid for state in seen for process in state.processes}
    found = evidence.find_processes(machine, list(group.services))
    return [name for name, processes in found.items()
            if any(process.pid not in known for process in processes)]


def _missing_program(machine: Machine, group: Group) -> str:
    """Return a program that is missing here, "" for none, or if units run the programs."""
    if group.manager == SYSTEMD:
        return ""
    return next((service.program for service in group.services if group.required(service)
                 and service.program and not machine.files.exists(service.program)), "")


# Disks and addresses

def _require_disks_and_addresses(call: Call, machine: Machine, group: Group) -> None:
    """Raise errors.Failed if disk or address of services that run has gone.

    They do not notice: what is written goes to a disk that nobody sees any more, and the address
    may be on another node by now.
    """
    if group.mount_points and call.parameters.get("require_mount", True):
        table = mounts.mounts(machine)
        for place in group.mount_points:
            _require_mount(table.find(place), place)
    hosts = {listening.host for service in group.services for listening in service.listens}
    here = machine.sockets.local_addresses()
    if not all(is_local(host, here) for host in hosts):
        _require_addresses(call, machine, group)


def _require_mount(mount: Mount, mount_point: str) -> None:
    """Raise errors.Failed unless a disk that can be written to is visible at the mount point."""
    if mount.mount_point != mount_point:
        raise errors.Failed(f"the disk with its data is no longer mounted at {mount_point}",
                            remedy="see who has unmounted it")
    if mount.read_only:
        raise errors.Failed(f"the disk with its data, {mount.source} at {mount_point}, has become "
                            "read-only", remedy="see the kernel's log for errors of it")


def _require_addresses(call: Call, machine: Machine, group: Group) -> None:
    """Raise errors.Failed unless each address of a required service is here, or comes back soon."""
    hosts = {listening.host for service in group.services if group.required(service)
             for listening in service.listens}
    end = machine.clock.monotonic() + min(ADDRESS_TIMEOUT, call.left() / 4)
    while hosts:
        here = machine.sockets.local_addresses()
        hosts = {host for host in hosts if not is_local(host, here)}
        if hosts and machine.clock.monotonic() >= end:
            raise errors.Failed(f"{', '.join(sorted(hosts))}, on which it listens, is no longer an "
                                "address of this node", remedy="see who has taken it away; the "
                                "cluster brings it up with ocf:heartbeat:IPaddr2")
        if hosts:
            machine.clock.sleep(PAUSE)
