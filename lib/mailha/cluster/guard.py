# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:fencing-guard: start a group only if fencing works and its disks are free.

The guard is the first resource of every group, before the file system, the address and the service.
So it starts before the disks are mounted, and stops after they have been unmounted. start checks
that Pacemaker can fence every other node, and waits for a node that may still run after fencing by
its watchdog. It then unmounts any leftover mounts of the disks, and writes a state file. monitor
reports later problems as "degraded", and never fails because of them.

A guard holds no process, no address and no mount. Its state file is in /run, so a power loss
removes it together with everything else that was started.
"""

from __future__ import annotations

import contextlib
from typing import Iterator

from mailha.agent.declaration import Action, Agent, Call, Parameter
from mailha.agent.state_file import StateFile
from mailha.agent.values import Name
from mailha.cluster import cib, devices, disks, mirrors, pacemaker, power, quorum, stonith, watchdog
from mailha.cluster.absence import FencedPeers
from mailha.common import errors, text_files
from mailha.node.files import pack
from mailha.node.machine import Machine

DIRECTORY = "/run/mailha/fencing-guard"

QUERY_TIMEOUT = 40.0
"""Seconds for one query of Pacemaker, which normally takes 0.1 s. A longer limit would only delay
the error message if start has more than the advertised 60 s."""

VALIDATE_TIMEOUT = 1.5
"""Seconds for reading the CIB in validate-all, where an administrator waits."""

UNMOUNT_TIMEOUT = 8.0
"""Promise: foreign mounts of the disks are unmounted within this many seconds. Existing
configurations give stop a timeout of 20 s."""

PAUSE = 0.5
"""Seconds between two checks of a node that was fenced by its watchdog."""

_DISKS_UNKNOWN = "cannot check whether a disk of the group is mounted elsewhere"


def start(call: Call, machine: Machine) -> None:
    """Write the state file if this node may start a service that only one node may run.

    Raises errors.NotAllowedHere if it may not. Raises errors.Failed if the check cannot be made or
    the state file cannot be written.
    """
    mark = StateFile(machine, DIRECTORY, call.resource)
    if call.in_cluster:
        # 40 % of the time for each of two queries, and 20 % for the disks and the state file.
        warning = stonith.verdict(machine, node=call.node, resource=call.resource,
                                  manual_node=call.parameters["manual_node"],
                                  timeout=min(QUERY_TIMEOUT, call.time_left() * 0.4))
        if warning is not None:
            call.log.warning(str(warning))
        configuration = _configuration(call, machine)
        _wait_for_watchdogs(call, machine, configuration)
        held = _release(call, machine, configuration)
        if held:
            raise errors.NotAllowedHere(
                f"{held}, and would be damaged if the group also mounted it",
                remedy="unmount it there, then clean up the failure")
    else:
        call.log.info("called by hand, outside a cluster: there is no automatic failover, so "
                      "fencing is not checked")
    if not mark.is_set():
        mark.write(pack([], end=False))


def _wait_for_watchdogs(call: Call, machine: Machine, configuration: cib.Cib | None) -> None:
    """Wait until each node fenced by its watchdog is off. Raises errors.Failed at the timeout."""
    if configuration is None:
        if machine.processes.find(watchdog.PROGRAM):
            raise errors.Failed("sbd runs and the CIB cannot be read, so a node that was fenced by "
                                "its watchdog may still run",
                                remedy="check that pacemaker-based runs on this node")
        return
    peers, reported = FencedPeers(machine), ""
    deadline = machine.clock.monotonic() + call.time_left() - UNMOUNT_TIMEOUT
    while True:
        try:
            # Four queries, and time for the disks.
            peers.require_off(configuration, call.node,
                              min(devices.QUERY_TIMEOUT, call.time_left() / 5))
            return
        except errors.Failed as error:
            if machine.clock.monotonic() + PAUSE > deadline:
                raise
            if error.reason != reported:
                reported = error.reason
                call.log.warning(f"waiting: {reported}")
        machine.clock.sleep(PAUSE)


def monitor(call: Call, machine: Machine) -> None:
    """Raise errors.NotRunning unless start has written the state file since the boot.

    A recurring monitor also raises errors.Degraded for a problem with fencing or the disks. It
    reports nothing while Pacemaker does not answer.
    """
    if not StateFile(machine, DIRECTORY, call.resource).is_set():
        raise errors.NotRunning("the guard has not been started since this node booted")
    if call.in_cluster and call.is_recurring:
        try:
            _check_fencing(call, machine)
        except errors.Failed as error:
            call.log.debug(f"fencing was not checked: {error}")


def _check_fencing(call: Call, machine: Machine) -> None:
    """Raise errors.Degraded for a problem, and errors.Failed if Pacemaker does not answer."""
    configuration = cib.read(machine, call.time_left() / 4)
    # One query for each node, one for the resources, and one for the state of the nodes.
    share = call.time_left() / (len(configuration.members()) + 2)
    mirrors.watch(machine, configuration, call.resource, call.node)
    manual_node = call.parameters["manual_node"]
    failed = pacemaker.status(machine, share).failed
    result = stonith.check_fencing(machine, configuration, call.node, call.resource, share,
                                   _still_failed(call, machine, configuration, failed))
    try:
        stonith.require_allowed(result, node=call.node, manual_node=manual_node)
    except errors.NotAllowedHere as error:
        raise errors.Degraded(error.reason, remedy=error.remedy) from None
    warning = (result.warning or _watchdog_warning(call, machine, configuration)
               or disks.conflict(machine, configuration, call.resource)
               or disks.damage(machine, configuration, call.resource))
    if warning is not None:
        raise warning


def _watchdog_warning(call: Call, machine: Machine, configuration: cib.Cib
                      ) -> errors.Degraded | None:
    """Return the worst finding about fencing by a watchdog and its witness, if they are in use."""
    if not devices.has_watchdog(configuration, call.node):
        return None
    try:
        corosync = text_files.decode(machine.files.read(stonith.COROSYNC))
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

    Pacemaker keeps a failure for minutes or until a cleanup, but still fences with the device. The
    device that fences this node is not tested, because only the other nodes' result counts for it.
    """
    candidates = [device for name, device in devices.devices(configuration).items()
                  if name in failed and power.can_be_called(device)
                  and device.nodes != frozenset({call.node.lower()})]
    share = call.time_left() / (len(candidates) + 1)
    recovered = {device.name for device in candidates
                 if power.responds(machine, configuration, device, share)}
    return {name: reason for name, reason in failed.items() if name not in recovered}


def stop(call: Call, machine: Machine) -> None:
    """Remove the state file. Raises errors.Failed only if a disk of the group stays mounted.

    The other node is about to mount that disk. Without a state file nothing was started here, so
    nothing is unmounted.
    """
    mark = StateFile(machine, DIRECTORY, call.resource)
    if call.in_cluster and _was_started(mark):
        held = _release(call, machine, _configuration(call, machine))
        if held:
            raise errors.Failed(f"{held}, and the next node would damage it",
                                remedy="stop the process that uses it; Pacemaker fences this node")
        mirrors.leave(machine, call.resource, call.node)
    warning = mark.clear()
    if warning:
        call.log.warning(warning)


def _was_started(mark: StateFile) -> bool:
    """Return True if the state file exists; False if it does not or cannot be checked."""
    try:
        return mark.is_set()
    except errors.Failed:
        return False


def _configuration(call: Call, machine: Machine) -> cib.Cib | None:
    """Return the cluster's configuration; None, with a warning, if it cannot be read."""
    try:
        return cib.read(machine, min(5.0, call.time_left() / 4))
    except errors.Failed as error:
        call.log.warning(f"{_DISKS_UNKNOWN}: {error}")
        return None


def _release(call: Call, machine: Machine, configuration: cib.Cib | None) -> str:
    """Unmount foreign mounts of the group's disks. Return a message if a disk is still held.

    The result is "" if no disk is held, or if the mounts cannot be checked.
    """
    if configuration is None:
        return ""
    try:
        return disks.release(machine, configuration, call.resource, call.node,
                             min(UNMOUNT_TIMEOUT, call.time_left() / 2))
    except errors.Failed as error:
        call.log.warning(f"{_DISKS_UNKNOWN}: {error}")
        return ""


def reload_agent(call: Call, machine: Machine) -> None:
    """Accept changed parameters. They take effect at the next start."""
    node = call.parameters["manual_node"]
    call.log.info(f"the next start will use manual_node={node or '(not set)'}; running resources "
                  "are not affected")


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield the reasons for which start would refuse this node, if Pacemaker is reachable.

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
        # crm and pcs pass no node name. In that case, check whether manual_node could start.
        stonith.require_allowed(result, node=call.node or manual_node, manual_node=manual_node)
    except errors.NotAllowedHere as error:
        yield error


AGENT = Agent(
    "fencing-guard",
    short="Allows a group to start only if the other nodes can be fenced",
    long="""
Two nodes that run the same mail server on the same disk destroy the data (split brain). Fencing
(STONITH) prevents that: before a node takes over, it powers off the other node. This resource lets
nothing start unless fencing is configured.

Put it first in each group that may run on only one node, including the group of the database. With
DRBD, make the promotion depend on it with an order and a colocation constraint. It has no data and
no process.

start succeeds if STONITH is enabled (stonith-enabled, or fencing-enabled since Pacemaker 3.0.2),
and if Pacemaker can fence every other node: with a device that this node may use, with all devices
of a level of the fencing topology, or with a watchdog (diskless SBD). Agents that report success
without powering anything off do not count. Otherwise start fails with "not installed" (5) and
reports what is missing. The node is then banned until a cleanup, or until failure-timeout expires.
If Pacemaker does not answer, the result of the last start since the boot is used.

Fencing by a watchdog is only a timer, and a node that stalls and rejoins survives it. After such a
fencing, start therefore waits until the fenced node has been continuously absent from Corosync for
stonith-watchdog-timeout. It fails (1) if its own timeout expires first, so give start 120 s in such
a cluster. With mailha-vote(8), a dead node causes no additional wait. There is also no wait for a
node that a device has fenced, that has shut down cleanly, or that has rejoined Pacemaker. With a
watchdog, monitor also reports a witness that does not vote, a fence-reaction other than panic, and
timeouts that are too short for each other.

monitor reports later problems as "degraded" (190), which stops and moves nothing: STONITH was
disabled, a fencing device has failed or matches no node, a setting lets Pacemaker start without
fencing (requires=nothing, startup-fencing=false), a second resource mounts a disk of the group, or
ext4 has recorded errors on such a disk. If the guard is ordered before DRBD, it also shows why the
second copy of the data is missing, and until when. crm_mon -A shows this as a node attribute with
the name of this resource. While the other node's disk has failed or is being synced, monitor and
stop prevent the promotion of that node; see mailha-drbd(8).

Nothing else may mount a disk that starts after the guard, in its group or by order and colocation.
start and stop unmount the disk if a container, a service with a private mount namespace, or a
manual mount still holds it. If the disk is busy, start refuses (5). stop fails in that case, so
that the node is fenced before the next node mounts the disk.

Manual failover: without STONITH, a node cannot know that the other node is down. Set manual_node to
the only node that may run the group, in every guard of the cluster. For a failover, make sure that
this node is off or that the group is stopped on it. Then change the name and clean up the failures.
manual_node is not used while STONITH works.
""",
    parameters=(
        Parameter(
            "manual_node", Name(), reloadable=True,
            short="The only node that may start without STONITH",
            long="""
For manual failover: the only node that may start the group without STONITH. It has no effect while
STONITH is enabled and covers all other nodes. For a failover, make sure that this node is off, or
that the group is stopped on it. Then set the name of the other node. Pacemaker 2.0 restarts the
resource after this change; later releases do not.
"""),
    ),
    actions=(
        Action("start", start, timeout=60),
        Action("stop", stop, timeout=20),
        Action("monitor", monitor, timeout=20, interval=30),
        Action("reload-agent", reload_agent, timeout=20),
    ),
    findings=findings,
)
