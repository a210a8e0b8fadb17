# SPDX-License-Identifier: GPL-2.0-or-later
"""The start action of a mail server: the preconditions, checked in order before any service runs.

It checks first that the cluster allows this node to start, then validates the node, then waits for
external dependencies. Nothing is changed before the record of the active group is written, so a
refused start leaves nothing behind. launch.py then starts the services.
"""

from __future__ import annotations

from mailha.agent.declaration import Call
from mailha.cluster import stonith
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import data, evidence, guards, records
from mailha.services.evidence import Health
from mailha.services.launch import Start
from mailha.services.mailserver import MailServer
from mailha.services.managers import Manager, manager_of
from mailha.services.service import SYSTEMD, Group
from mailha.services.stop import Stop

# The part of the timeout for which another start or stop is waited for.
SHARE_OF_LOCK = 0.3

# The part of the timeout that reading the CIB may take, and the most, in seconds.
SHARE_OF_CIB = 0.2
CIB_TIMEOUT = 30.0

# The part of the timeout in which services that ran before their guard have to end.
SHARE_OF_STOP = 0.4
# Seconds by which age of a process and time of a file may differ.
CLOCK_TOLERANCE = 1.0


def start(server: MailServer) -> None:
    """Start the group and return when every service truly serves.

    Raises errors.NotAllowedHere if this node must not run it, errors.Failed if it did not come
    up or cannot yet, errors.BudgetSpent with what is still missing.
    """
    call, machine = server.call, server.machine
    held = records.take(machine, call.resource, call.left() * SHARE_OF_LOCK)
    try:
        # What a stop has left that was killed before its end.
        records.forget_stop(machine, call.resource)
        _require_single_node(server)
        record = _read_record(server)
        if record is not None and _serves(server, record):
            call.log.info("everything serves already")
            return
        _start_group(server, server.examine(), record)
    finally:
        held.release()


def _require_single_node(server: MailServer) -> None:
    """Raise errors.NotAllowedHere unless the cluster lets only this node run the group.

    Reads the parameters require_stonith and manual_node. Raises errors.WrongParameter in a clone
    that works on the data.
    """
    call = server.call
    clone_max = call.meta("clone_max")
    if clone_max.isdigit() and int(clone_max) > 1 and server.touches_data():
        raise errors.WrongParameter(
            f"it is in a clone of {clone_max} instances, and two servers destroy the data",
            remedy="take it out of the clone, or set clone-max=1")
    if not call.parameters["require_stonith"]:
        return
    if not call.in_cluster:
        call.log.info("called by hand, so nothing fails over by itself: STONITH is not asked "
                      "for")
        return
    warning = stonith.verdict(server.machine, node=call.node, resource=call.resource,
                              manual_node=call.parameters["manual_node"],
                              timeout=min(CIB_TIMEOUT, call.left() * SHARE_OF_CIB))
    if warning is not None:
        call.log.warning(str(warning))


def _read_record(server: MailServer) -> Group | None:
    """Return what a start before this one has recorded, None if there is nothing to be read."""
    try:
        return records.read(server.machine, server.call.resource)
    except records.RecordUnreadable:
        return None


def _serves(server: MailServer, record: Group) -> bool:
    """Return whether all that was recorded serves, so that nothing may be disturbed."""
    if not server.is_complete({each.name for each in record.services}):
        return False
    return evidence.whole(evidence.look(server.machine, record, timeout=server.call.left() / 4))


def _start_group(server: MailServer, group: Group, record: Group | None) -> None:
    """Start the group when this node fulfils all that it needs.

    record: what a start before this one has recorded.
    """
    call, machine = server.call, server.machine
    release = server.release(group)
    if release is not None:
        release.check()
    server.make_room(group)
    if server.wait(group):
        # Minutes may have passed: address, disk and cluster are what they are now.
        _require_single_node(server)
        group = server.examine()
        if release is not None:
            release.check()
    records.give_way(machine, call.resource)
    if record is not None:
        group = group._replace(processes=record.processes)
    manager = manager_of(machine, group, server.environment)
    server.begin = machine.clock.wall()
    was_active = records.is_active(machine, call.resource)
    guarded = _guard_times(machine, group)
    try:
        manager.prepare(max(1.0, call.left() / 4))
        if release is not None:
            # Last, because a version that is recorded keeps older software off the other node.
            release.record()
        server.prepared()
    except errors.MailhaError:
        # Nothing was started, so nothing may be able to start by itself.
        if not was_active:
            records.remove_or_warn(call, machine)
        raise
    if not was_active:
        _stop_unguarded(call, machine, group, manager, guarded)
    try:
        Start(machine, group, manager, deadline=server.deadline, log=call.log,
              explain=lambda service: server.explain(service, release), ask=server.ask,
              full_disk=lambda: data.full_disk(call, machine, data.directories(call, group))).run()
    except errors.BudgetSpent as error:
        if not server.still_prepares(group):
            raise
        call.log.warning(f"{error.reason}; it is left to go on")
    server.end(group)


def _guard_times(machine: Machine, group: Group) -> dict[str, float]:
    """Return when each unit's guard was written, by unit; units without one of ours are left out.

    To be asked before the start writes any. In seconds since 1970. Raises errors.Failed.
    """
    found = {}
    for service in group.services:
        if guards.owner(machine, service.unit) == group.resource:
            written = machine.files.modified(guards.path_of(service.unit))
            if written is not None:
                found[service.unit] = written
    return found


def _stop_unguarded(call: Call, machine: Machine, group: Group, manager: Manager,
                    guarded: dict[str, float]) -> None:
    """Stop services on the data that run and were not started by the cluster.

    On a node that has no guards yet, the boot starts enabled units between the probe and the start
    of the resource, and before the disks are mounted. Such a PostgreSQL, Postfix or Cyrus has its
    files in the directories below the mounts: it greets like any other, and all that it takes is
    lost with the next failover. So it is restarted.

    What runs in a unit that was guarded before it began, on the other hand, has been started by the
    cluster, and only the record of that is lost; it is left alone.

    To be called where no record was, when the guards are in force. guarded: of _guard_times().
    Raises errors.Failed if one does not end.
    """
    if group.manager != SYSTEMD:
        return
    seen = evidence.look(machine, group, timeout=call.left() / 8, sockets=False)
    found = [state.service for state in seen if state.service.touches_data
             and _is_older_than_guard(machine, state, guarded.get(state.service.unit))]
    if not found:
        return
    call.log.warning(
        f"{', '.join(service.name for service in found)} runs already, and was not started by the "
        "cluster: it is restarted, because it may have its files below the mounts; 'mailha "
        "guards on' keeps it from being started by a boot")
    Stop(machine, group._replace(services=found), manager,
         deadline=machine.clock.monotonic() + call.left() * SHARE_OF_STOP, log=call.log).run()


def _is_older_than_guard(machine: Machine, state: Health, guarded: float | None) -> bool:
    """Return whether a process of a service is older than the guard of its unit."""
    if not state.processes or guarded is None:
        return bool(state.processes)
    oldest = max(machine.processes.age(process) for process in state.processes)
    return machine.clock.wall() - oldest < guarded - CLOCK_TOLERANCE
