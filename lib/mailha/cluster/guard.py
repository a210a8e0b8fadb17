# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:fencing-guard: start a group only if fencing works and its disks are free.

The guard is the first resource of every group, before the file system, the address and the service.
So it starts before the disks are mounted, and stops after they have been unmounted. Its start asks
Pacemaker whether every other node can be fenced, and waits for a node that may have outlived its
watchdog. Then it unmounts the disks where they are still mounted, and writes a mark for this boot.
The monitor reports what has become wrong since. It never fails for that.

A guard holds no process, no address and no mount. Its mark is a file in /run, which is gone after a
power loss, as is everything else that was started.
"""

from __future__ import annotations

import contextlib
from typing import Iterator

from mailha.agent.declaration import Action, Agent, Call, Parameter
from mailha.agent.state_file import Mark
from mailha.agent.values import Name
from mailha.cluster import cib, devices, disks, mirrors, pacemaker, power, quorum, stonith, watchdog
from mailha.cluster.absence import FencedPeers
from mailha.common import errors, text_files
from mailha.node.files import pack
from mailha.node.machine import Machine

DIRECTORY = "/run/mailha/fencing-guard"

LONGEST_QUESTION = 40.0
"""Seconds for one answer of Pacemaker, which takes a tenth of one. More, where a start has more
than the advertised 60 s, would only delay the report that it does not answer."""

SHORT_QUESTION = 1.5
"""Seconds for reading the CIB in validate-all, where an administrator waits."""

LONGEST_RELEASE = 8.0
"""Promise: disks that others have mounted are unmounted within these seconds. Existing
configurations give a stop 20."""

PAUSE = 0.5
"""Seconds between two looks at a node that was fenced by its watchdog."""

_DISKS_UNKNOWN = "whether a disk of the group is mounted elsewhere is unknown"


def start(call: Call, machine: Machine) -> None:
    """Leave the mark if this node may run what only one node may run.

    Raises errors.NotAllowedHere if it may not, errors.Failed if that cannot be found out or the
    mark cannot be left.
    """
    mark = Mark(machine, DIRECTORY, call.resource)
    if call.in_cluster:
        # Two questions, and a fifth for the disks and the mark.
        warning = stonith.verdict(machine, node=call.node, resource=call.resource,
                                  manual_node=call.parameters["manual_node"],
                                  timeout=min(LONGEST_QUESTION, call.left() * 0.4))
        if warning is not None:
            call.log.warning(str(warning))
        configuration = _configuration(call, machine)
        _wait_for_watchdogs(call, machine, configuration)
        held = _release(call, machine, configuration)
        if held:
            raise errors.NotAllowedHere(
                f"{held}, and would be damaged if the group mounted it, too",
                remedy="unmount it there, then clean up the failure")
    else:
        call.log.info("called by hand, outside a cluster: nothing fails over by itself here, so "
                      "there is nothing to guard against")
    if not mark.is_set():
        mark.write(pack([], end=False))


def _wait_for_watchdogs(call: Call, machine: Machine, configuration: cib.Cib | None) -> None:
    """Return when no node can have outlived its watchdog. Raises errors.Failed at the timeout."""
    if configuration is None:
        if machine.processes.find(watchdog.PROGRAM):
            raise errors.Failed("sbd runs and the CIB cannot be read, so a node that was fenced by "
                                "its watchdog may still run",
                                remedy="see whether pacemaker-based runs on this node")
        return
    peers, reported = FencedPeers(machine), ""
    deadline = machine.clock.monotonic() + call.left() - LONGEST_RELEASE
    while True:
        try:
            # Four questions, and time for the disks.
            peers.require_off(configuration, call.node, min(devices.LONGEST, call.left() / 5))
            return
        except errors.Failed as error:
            if machine.clock.monotonic() + PAUSE > deadline:
                raise
            if error.reason != reported:
                reported = error.reason
                call.log.warning(f"waiting: {reported}")
        machine.clock.sleep(PAUSE)


def monitor(call: Call, machine: Machine) -> None:
    """Raise errors.NotRunning unless start has left its mark in this boot.

    A recurring one also raises errors.Degraded with what has become wrong with fencing or the
    disks. Where Pacemaker gives no answer for a moment, nothing is reported.
    """
    if not Mark(machine, DIRECTORY, call.resource).is_set():
        raise errors.NotRunning("the guard has not been started since this node booted")
    if call.in_cluster and call.is_recurring:
        try:
            _check_fencing(call, machine)
        except errors.Failed as error:
            call.log.debug(f"fencing was not looked at: {error}")


def _check_fencing(call: Call, machine: Machine) -> None:
    """Raise errors.Degraded with what is wrong, errors.Failed if Pacemaker does not answer."""
    configuration = cib.read(machine, call.left() / 4)
    # One question for each node, one for the resources, one for the state of the nodes.
    share = call.left() / (len(configuration.members()) + 2)
    mirrors.watch(machine, configuration, call.resource, call.node)
    manual_node = call.parameters["manual_node"]
    failed = pacemaker.status(machine, share).failed
    found = stonith.examine(machine, configuration, call.node, call.resource, share,
                            _still_failed(call, machine, configuration, failed))
    try:
        stonith.judge(found, node=call.node, manual_node=manual_node)
    except errors.NotAllowedHere as error:
        raise errors.Degraded(error.reason, remedy=error.remedy) from None
    warning = (found.warning or _watchdog_warning(call, machine, configuration)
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
                and not watchdog.ask_witness(machine, call.left() / 4):
            return watchdog.witness_away(corosync)
    return None


def _still_failed(call: Call, machine: Machine, configuration: cib.Cib, failed: dict[str, str]
                  ) -> dict[str, str]:
    """Return the failed devices without those that answer now.

    Pacemaker repeats a failure for minutes, or until somebody cleans up, and fences with the device
    all the same. Of the device for this node only the other nodes' answer counts.
    """
    asked = [device for name, device in devices.devices(configuration).items()
             if name in failed and power.can_be_called(device)
             and device.nodes != frozenset({call.node.lower()})]
    share = call.left() / (len(asked) + 1)
    over = {device.name for device in asked
            if power.answers(machine, configuration, device, share)}
    return {name: reason for name, reason in failed.items() if name not in over}


def stop(call: Call, machine: Machine) -> None:
    """Take the mark away. Raises errors.Failed only where a disk of the group is still mounted.

    The other node is about to mount it. Without a mark nothing was started here, and there is
    nothing to release.
    """
    mark = Mark(machine, DIRECTORY, call.resource)
    if call.in_cluster and _was_started(mark):
        held = _release(call, machine, _configuration(call, machine))
        if held:
            raise errors.Failed(f"{held}, and the next node would damage it",
                                remedy="end what holds it; Pacemaker switches this node off")
        mirrors.leave(machine, call.resource, call.node)
    warning = mark.clear()
    if warning:
        call.log.warning(warning)


def _was_started(mark: Mark) -> bool:
    """Return whether the mark is there; False if that cannot be found out."""
    try:
        return mark.is_set()
    except errors.Failed:
        return False


def _configuration(call: Call, machine: Machine) -> cib.Cib | None:
    """Return the cluster's configuration; None, with a warning, if it cannot be read."""
    try:
        return cib.read(machine, min(5.0, call.left() / 4))
    except errors.Failed as error:
        call.log.warning(f"{_DISKS_UNKNOWN}: {error}")
        return None


def _release(call: Call, machine: Machine, configuration: cib.Cib | None) -> str:
    """Unmount the group's disks where others have them mounted; return what is still held.

    The answer is empty if nothing is held, or if that cannot be found out.
    """
    if configuration is None:
        return ""
    try:
        return disks.release(machine, configuration, call.resource, call.node,
                             min(LONGEST_RELEASE, call.left() / 2))
    except errors.Failed as error:
        call.log.warning(f"{_DISKS_UNKNOWN}: {error}")
        return ""


def reload_agent(call: Call, machine: Machine) -> None:
    """Take over changed parameters, of which there is none that counts before the next start."""
    node = call.parameters["manual_node"]
    call.log.info(f"the next start will allow for manual_node={node or '(not set)'}; what runs "
                  "stays as it is")


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield what a start on this node would be refused for, if Pacemaker is in reach.

    An administrator may ask from a machine without a cluster or as a user who may not read the
    CIB: that is no finding.
    """
    manual_node = call.parameters["manual_node"]
    timeout = min(SHORT_QUESTION, call.left())
    try:
        configuration = cib.read(machine, timeout)
        node = call.node or pacemaker.own_name(machine, timeout)
        found = stonith.examine(machine, configuration, node, call.resource, timeout)
    except errors.Failed as error:
        call.log.debug(f"fencing was not looked at: {error}")
        return
    try:
        # crm and pcs name no node: then the question is whether the named one might start.
        stonith.judge(found, node=call.node or manual_node, manual_node=manual_node)
    except errors.NotAllowedHere as error:
        yield error


AGENT = Agent(
    "fencing-guard",
    short="Lets a group start only where the other nodes can be fenced",
    long="""
Two nodes that run the same mail server on the same disk destroy the data (split brain). Fencing
(STONITH) prevents that: before a node takes over, it switches the other one off. This resource lets
nothing start unless fencing is configured.

Put it first into each group that may run on one node only, also into that of the database. With
DRBD, let the promotion wait for it by an order and a colocation constraint. It has no data and no
process.

start succeeds if STONITH is enabled (stonith-enabled, or fencing-enabled since Pacemaker 3.0.2),
and if Pacemaker can fence every other node: by a device that this node may use, by all devices of a
level of the fencing topology, or by a watchdog (diskless SBD). Agents that report success without
switching anything off do not count. Else start refuses with "not installed" (5) and says what is
missing. The node is then banned until a cleanup, or until failure-timeout is over. If Pacemaker
does not answer, the result of the last start in this boot counts.

A fencing by the watchdog is only a timer, and a node that stalls and rejoins outlives it. So after
one, start waits until that node has been absent from Corosync for stonith-watchdog-timeout without
a break, and fails (1) if its own timeout comes first. Give start 120 s in such a cluster. With
mailha-vote(8) a dead node costs no further wait. Nor does a node that a device has fenced, that has
shut down cleanly, or that Pacemaker has taken in again. monitor then also reports a witness without
a vote, a fence-reaction other than panic, and timeouts that are too short for each other.

monitor reports later problems as "degraded" (190), which stops and moves nothing: STONITH was
disabled, a fencing device has failed or is for no node, a setting lets Pacemaker start without
fencing (requires=nothing, startup-fencing=false), a second resource mounts a disk of the group,
ext4 has recorded errors on one. Before DRBD, it also shows why there is no second copy of the data,
and until when: crm_mon -A has it as an attribute of the node, under the name of this resource.
While the other node's disk has failed or is being copied, monitor and stop bar that node from the
promotion; see mailha-drbd(8).

Nothing else may mount a disk that starts after the guard, in its group or by order and colocation.
start and stop unmount it if a container, a service with mounts of its own or a person still has it.
If it is in use there, start refuses (5), and stop fails, so that the node is fenced before the next
one mounts the disk.

Failover by hand: without STONITH no node can know that the other one is down. So name the only node
that may run the group in manual_node, in every guard of the cluster. For a failover, make sure that
this node is off or that the group is stopped on it. Then change the name and clean up the failures.
manual_node is not used while STONITH works.
""",
    parameters=(
        Parameter(
            "manual_node", Name(), reloadable=True,
            short="The only node that may start without STONITH",
            long="""
Failover by hand: the only node that may start the group without STONITH. No effect while STONITH is
enabled and covers all other nodes. For a failover, make sure that this node is off, or that the
group is stopped on it. Then set the other name. Pacemaker 2.0 restarts the resource at this change,
later releases do not.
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
