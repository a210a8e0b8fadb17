# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:fencing-guard: start a group only if fencing works and its disks are free.

The guard is the first resource of every group, before the file system, the address and the service.
It therefore starts before the disks are mounted, and stops after they have been unmounted.

The start action checks that Pacemaker can fence every other node, and waits for any node that may
still be running after watchdog fencing. It then removes any leftover mounts of the disks, and
writes a state file. The monitor action reports later problems as "degraded", and never fails
because of them.

A guard holds no process, no address and no mount, so only its state file shows that it is running.
That file is in /run. After a power loss, the guard therefore counts as stopped, like the rest of
the group. The file lists the devices of the disks, for a stop that cannot read the CIB.
"""

from __future__ import annotations

import contextlib
import os
import signal
from typing import Iterator

from mailha.agent.budget import ActionAlarm
from mailha.agent.declaration import Action, Agent, Call, Parameter
from mailha.agent.state_file import StateFile
from mailha.agent.values import Name
from mailha.cluster import (cib, devices, disks, mirrors, pacemaker, power, quorum, renames,
                            stonith, stray_mounts, watchdog)
from mailha.cluster.absence import FencedPeers
from mailha.cluster.disks import GuardedDevices
from mailha.cluster.manual_calls import join_cluster
from mailha.common import errors
from mailha.node.files import pack, unpack
from mailha.node.machine import Machine
from mailha.node.processes import Process

DIRECTORY = "/run/mailha/fencing-guard"

QUERY_TIMEOUT = 40.0
"""Maximum timeout for one Pacemaker query, in seconds. A query normally takes 0.1 s.

The limit matters only if the start timeout is much longer than the advertised 60 s. Waiting longer
for a query would then merely delay the error message.
"""

VALIDATE_TIMEOUT = 1.5
"""Timeout for reading the CIB in validate-all, in seconds. An administrator is waiting."""

UNMOUNT_TIMEOUT = 8.0
"""Guarantee: stray mounts of the disks are removed within this many seconds.

This must fit into the stop timeout, which is 20 s in existing configurations.
"""

PAUSE = 0.5
"""Pause between checks of a node that was fenced by its watchdog, in seconds."""

_DISKS_UNKNOWN = "cannot check whether a disk of the group is mounted elsewhere"


def start(call: Call, machine: Machine) -> None:
    """Write the state file if this node may start a service that only one node may run.

    Raises errors.NotAllowedHere if this node is not allowed to start it.
    Raises errors.Failed if the check cannot be made or the state file cannot be written.
    """
    state_file, configuration = StateFile(machine, DIRECTORY, call.resource), None
    if call.in_cluster:
        # 40 % of the time for each of two queries, and 20 % for the disks and the state file.
        checked = stonith.require_start_allowed(machine, node=call.node, resource=call.resource,
                                                manual_node=call.parameters["manual_node"],
                                                timeout=min(QUERY_TIMEOUT, call.time_left() * 0.4),
                                                warn=call.log.warning)
        configuration = (_read_configuration(call, machine) if checked is None
                         else checked.on(call.node))
        _wait_for_watchdogs(call, machine, configuration)
        held_message = _unmount_stray_mounts(call, machine, configuration)
        if held_message:
            raise errors.NotAllowedHere(
                f"{held_message}, and would be damaged if the group also mounted it",
                remedy="unmount it there, then clean up the failure")
        renames.remove_orphans(call, machine, DIRECTORY)
    else:
        call.log.info("called by hand, outside a cluster: there is no automatic failover, so "
                      "fencing is not checked")
    if not state_file.is_set():
        state_file.write(_list_of_devices(call, machine, configuration))


def _devices(call: Call, machine: Machine, configuration: cib.Cib | None) -> GuardedDevices:
    """Return the devices in the configuration, or else those that the last monitor saw."""
    if configuration is not None:
        return disks.guarded_devices(configuration, call.resource)
    try:
        listed = unpack(StateFile(machine, DIRECTORY, call.resource).read(), end=False)
    except (errors.Failed, ValueError):
        listed = []
    return GuardedDevices(certain=[], possible=listed)


def _list_of_devices(call: Call, machine: Machine, configuration: cib.Cib | None) -> bytes:
    """Return the content of the state file."""
    certain, possible = _devices(call, machine, configuration)
    return pack(filter(str.isprintable, [*certain, *possible]), end=False)


def _update_list_of_devices(call: Call, machine: Machine, configuration: cib.Cib) -> None:
    state_file = StateFile(machine, DIRECTORY, call.resource)
    content = _list_of_devices(call, machine, configuration)
    with contextlib.suppress(errors.Failed):        # /run may be full or read-only
        if state_file.read() != content:
            state_file.write(content)


def _wait_for_watchdogs(call: Call, machine: Machine, configuration: cib.Cib | None) -> None:
    """Wait until every node fenced by its watchdog is off. Raises errors.Failed on timeout."""
    if configuration is None:
        if machine.processes.find(watchdog.PROGRAM):
            raise errors.Failed(
                "sbd is running and the CIB cannot be read, so a node that was fenced by its "
                "watchdog may still be running",
                remedy="check that pacemaker-based is running on this node")
        return
    peers, logged_reason = FencedPeers(machine), ""
    deadline = machine.clock.monotonic() + call.time_left() - UNMOUNT_TIMEOUT
    while True:
        try:
            # Divide the time among four queries and the disks.
            peers.require_off(configuration, call.node,
                              min(devices.QUERY_TIMEOUT, call.time_left() / 5))
            return
        except errors.Failed as error:
            if machine.clock.monotonic() + PAUSE > deadline:
                raise
            if error.reason != logged_reason:
                logged_reason = error.reason
                call.log.warning(f"waiting: {logged_reason}")
        machine.clock.sleep(PAUSE)


def monitor(call: Call, machine: Machine) -> None:
    """Raise errors.NotRunning unless start has written the state file since the node booted.

    A recurring monitor also raises errors.Degraded for a problem with fencing or the disks. It
    reports no problems while Pacemaker is not answering, or if the check runs out of time.
    """
    renames.inherit_state_file(call, machine, DIRECTORY)
    if not StateFile(machine, DIRECTORY, call.resource).is_set():
        raise errors.NotRunning("the guard has not been started since this node booted")
    if call.in_cluster and call.is_recurring:
        # This replaces the action's alarm, which would fail the monitor and so restart the group.
        alarm = ActionAlarm(lambda location: errors.ActionTimedOut(f"timed out at {location}"))
        try:
            alarm.limit(lambda: _check_fencing(call, machine), call.time_left())
        except errors.Failed as error:
            call.log.debug(f"fencing was not checked: {error}")


def _check_fencing(call: Call, machine: Machine) -> None:
    """Raise errors.Degraded for a problem, and errors.Failed if Pacemaker does not answer."""
    configuration = cib.read(machine, call.time_left() / 4).on(call.node)
    _update_list_of_devices(call, machine, configuration)
    # One query for each node, one for the resources, and one for the state of the nodes.
    query_timeout = call.time_left() / (len(configuration.members()) + 2)
    mirrors.update_constraint_and_attribute(machine, configuration, call.resource, call.node,
                                            call.log.warning)
    manual_node = call.parameters["manual_node"]
    failed = pacemaker.status(machine, query_timeout).failed
    result = stonith.check_fencing(machine, configuration, call.node, call.resource, query_timeout,
                                   _still_failed(call, machine, configuration, failed))
    try:
        stonith.require_allowed(result, node=call.node, manual_node=manual_node)
    except errors.NotAllowedHere as error:
        raise errors.Degraded(error.reason, remedy=error.remedy) from None
    warning = (result.warning or _watchdog_warning(call, machine, configuration)
               or disks.find_uncertain_device(configuration, call.resource)
               or disks.find_duplicate_mount(machine, configuration, call.resource)
               or disks.find_filesystem_errors(machine, configuration, call.resource))
    if warning is not None:
        raise warning


def _watchdog_warning(call: Call, machine: Machine, configuration: cib.Cib
                      ) -> errors.Degraded | None:
    """Return the most serious finding about watchdog fencing and the witness, if they are used."""
    if not devices.has_watchdog(configuration, call.node):
        return None
    try:
        corosync = os.fsdecode(machine.files.read(stonith.COROSYNC))
    except (OSError, errors.MailhaError):
        corosync = ""
    sbd = watchdog.read(machine)
    findings = [*(watchdog.wrong_timeouts(configuration, corosync, sbd) if sbd else ()),
                *watchdog.wrong_reaction(configuration)]
    if findings:
        return findings[0]
    with contextlib.suppress(errors.MailhaError):
        if quorum.parse_partial(corosync).device_votes \
                and not watchdog.query_witness_vote(machine, call.time_left() / 4):
            return watchdog.no_vote_finding(corosync)
    return None


def _still_failed(call: Call, machine: Machine, configuration: cib.Cib, failed: dict[str, str]
                  ) -> dict[str, str]:
    """Return the failed devices, except those that respond now.

    Pacemaker remembers a failure for minutes, or until a cleanup, but still fences with the device.
    The device that fences this node is not tested. Only the other nodes use that device, so a test
    from here would prove nothing.
    """
    candidates = [device for name, device in devices.devices(configuration).items()
                  if name in failed and power.can_be_called(device)
                  and device.nodes != frozenset({call.node.lower()})]
    device_timeout = call.time_left() / (len(candidates) + 1)
    recovered = {device.name for device in candidates
                 if power.responds(machine, configuration, device, device_timeout)}
    return {name: reason for name, reason in failed.items() if name not in recovered}


def stop(call: Call, machine: Machine) -> None:
    """Remove the state file. Raises errors.Failed only if a disk of the group stays mounted.

    The other node is about to mount that disk. After a refused start, nothing is unmounted.
    """
    state_file = StateFile(machine, DIRECTORY, call.resource)
    if call.in_cluster and _was_started(call, machine, state_file):
        held_message = _unmount_stray_mounts(call, machine, _read_configuration(call, machine),
                                             may_kill=not call.is_manual)
        if held_message:
            consequence = "" if call.is_manual else "; Pacemaker will fence this node"
            raise errors.Failed(
                f"{held_message}, and the next node would damage it",
                remedy=f"stop the process that is using it{consequence}")
        mirrors.leave(machine, call.resource, call.node, call.log.warning)
    warning = state_file.clear()
    if warning:
        call.log.warning(warning)


def _was_started(call: Call, machine: Machine, state_file: StateFile) -> bool:
    """Return True if the state file exists, or if a monitor has missed it; False if unknown."""
    try:
        if state_file.is_set():
            return True
        failures = pacemaker.status(machine, min(5.0, call.time_left() / 4)).failures
    except errors.Failed:
        return False
    missed = (call.resource, call.node, "monitor", str(errors.NOT_RUNNING))
    return any((failure.resource, failure.node, failure.action, failure.code) == missed
               for failure in failures)


def _read_configuration(call: Call, machine: Machine) -> cib.Cib | None:
    """Return the cluster's configuration; None, with a warning, if it cannot be read."""
    try:
        return cib.read(machine, min(5.0, call.time_left() / 4)).on(call.node)
    except errors.Failed as error:
        call.log.warning(f"{_DISKS_UNKNOWN}: {error}")
        return None


def _unmount_stray_mounts(call: Call, machine: Machine, configuration: cib.Cib | None, *,
                          may_kill: bool = False) -> str:
    """Remove stray mounts of the group's disks. Return a message if a disk is still in use.

    The result is "" if all disks are free, or if the mounts cannot be checked.

    may_kill: kill what the Filesystem agent cannot see, such as a container, or a shell in
        Postfix's queue. Otherwise fencing would kill it, together with the node.
    """
    def kill(process: Process) -> None:
        call.log.warning(f"process {process.pid} ({process.executable}) keeps an unmounted disk "
                         "open; sending SIGKILL")
        machine.processes.signal(process, signal.SIGKILL)

    try:
        return stray_mounts.unmount(machine, configuration, _devices(call, machine, configuration),
                                    min(UNMOUNT_TIMEOUT, call.time_left() / 2),
                                    kill if may_kill else None)
    except errors.Failed as error:
        call.log.warning(f"{_DISKS_UNKNOWN}: {error}")
        return ""


def reload_agent(call: Call, machine: Machine) -> None:
    """Accept changed parameters. They take effect at the next start."""
    node = call.parameters["manual_node"]
    call.log.info(f"the next start will use manual_node={node or '(not set)'}; running resources "
                  "are not affected")


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield the reasons why a start would be refused on this node, if Pacemaker is reachable.

    An unreadable CIB is not a finding, because the administrator may run validate-all on a machine
    without a cluster, or as an unprivileged user.
    """
    manual_node = call.parameters["manual_node"]
    timeout = min(VALIDATE_TIMEOUT, call.time_left())
    try:
        configuration = cib.read(machine, timeout)
        node = call.node or pacemaker.own_name(machine, timeout)
        result = stonith.check_fencing(machine, configuration, node, call.resource, timeout)
    except errors.Failed as error:
        call.log.debug(f"fencing was not checked: {error}")
        return
    try:
        # crm and pcs pass no node name. In that case, check a start on the node in manual_node.
        stonith.require_allowed(result, node=call.node or manual_node, manual_node=manual_node)
    except errors.NotAllowedHere as error:
        yield error


AGENT = Agent(
    "fencing-guard",
    short="Lets a group start only if the other nodes can be fenced",
    long="""
If two nodes run the same mail server on the same disk, they destroy the data (split brain). Fencing
(STONITH) prevents this: before a node takes over, it powers off the other node. This resource keeps
its group from starting unless fencing is configured.

Put it first in every group that must run on only one node, including the database group. With DRBD,
make the promotion depend on it with an order constraint and a colocation constraint. The guard has
no data and runs no process.

The start action succeeds if STONITH is enabled (stonith-enabled, or fencing-enabled since Pacemaker
3.0.2) and Pacemaker can fence every other node: with a device that this node may use, with all
devices in one level of the fencing topology, or with a watchdog (diskless SBD). Agents that report
success without powering anything off do not count. Otherwise the start fails with "not installed"
(5) and reports what is missing. The node is then banned until a cleanup, or until failure-timeout
expires. If Pacemaker does not answer, the result of the last start since the node booted is used.

Watchdog fencing is only a timer, so a node that stalls and then rejoins survives it. After watchdog
fencing, the start action therefore waits until the fenced node has been continuously absent from
Corosync for stonith-watchdog-timeout. It fails (1) if its own timeout expires first, so use a start
timeout of 120 s in such a cluster. With mailha-vote(8), a dead node causes no additional wait. Nor
is there a wait for a node that was fenced by a device, has shut down cleanly, or has rejoined
Pacemaker. When a watchdog is used, the monitor action also reports a witness that is not voting, a
fence-reaction other than panic, and timeouts that are too short relative to one another.

The monitor action reports later problems as "degraded" (190), which does not stop or move anything.
These problems are: STONITH has been disabled, a fencing device has failed or matches no node, a
setting lets Pacemaker start resources without fencing (requires=nothing, startup-fencing=false), a
second resource mounts one of the group's disks, the device of such a disk depends on a rule about
anything but the node's name, or ext4 has recorded errors on such a disk. If the
guard is ordered before DRBD, it also shows why the second copy of the data is missing, and when it
is expected to be complete again. crm_mon -A shows this as a node attribute named after this
resource. While the other node's disk is in a failed state or is being synced, the monitor and stop
actions prevent that node from being promoted; see mailha-drbd(8).

A disk whose resource starts after the guard, either in the same group or through order and
colocation constraints, must not be mounted by anything else. The start and stop actions unmount the
disk if a container, a service with a private mount namespace, or a manual mount still holds it. If
the disk is busy, a start is refused (5). A stop then kills the processes that use the disk, and all
processes of a container whose copy cannot be unmounted. If the disk still stays mounted, the stop
fails, so that the node is fenced before the next node mounts the disk.

Manual failover: without STONITH, a node cannot know that the other node is down. In every guard in
the cluster, set manual_node to the only node that may run the group. To fail over, make sure that
the named node is off or that the group is stopped on it. Then change the name and clean up the
failures. manual_node is ignored while STONITH is working.
""",
    parameters=(
        Parameter(
            "manual_node", Name(), reloadable=True,
            short="The only node that may start without STONITH",
            long="""
For manual failover: the only node that may start the group without STONITH. It has no effect while
STONITH is enabled and covers all other nodes. To fail over, make sure that the named node is off or
that the group is stopped on it. Then set this parameter to the name of the other node. Pacemaker
2.0 restarts the resource after this change; later releases do not.
"""),
    ),
    actions=(
        Action("start", start, timeout=60),
        Action("stop", stop, timeout=20),
        Action("monitor", monitor, timeout=20, interval=30),
        Action("reload-agent", reload_agent, timeout=20),
    ),
    findings=findings,
    before=join_cluster,
)
