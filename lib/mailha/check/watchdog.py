# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about the witness (Corosync's quorum device) and the watchdog (sbd).

With a watchdog, Pacemaker treats a lost node as fenced after a timeout. These rules find settings
that let such a node run past the timeout, or that reset a healthy node. They report nothing if the
cluster has neither sbd nor a witness. Many clusters use their vendor's default settings, so in a
cluster without a mail server, findings about those defaults are only notes.
"""

from __future__ import annotations

import math
from typing import Iterator

from mailha.check import maintenance, sbd
from mailha.check.cluster import Situation
from mailha.check.node import local_disks
from mailha.check.sbd import SbdFacts
from mailha.cluster import boot
from mailha.cluster import cib as cibs
from mailha.cluster import disks, durations, mirrors, quorum, watchdog, witness
from mailha.cluster.cib import (Cib, all_resources, name_in_force, only_value, property_command,
                                property_values)
from mailha.cluster.devices import devices, has_watchdog, uses_watchdog
from mailha.cluster.fence_agents import WATCHDOG
from mailha.cluster.pacemaker import Failure
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, NOTE, WARNING, Finding
from mailha.node.machine import Machine
from mailha.products.catalog import in_cluster, mail_servers

STONITH_TIMEOUT = 60.0
"""Pacemaker's default, in seconds."""

_START_CLUSTER_REMEDY = "systemctl start corosync pacemaker; do not end the maintenance before that"
_TWO_WRITERS = "The other node treats it as fenced after a timeout, and mounts the same disk."


def sbd_devices(cib: Cib) -> list[str]:
    """Return the enabled fencing devices that write their request to an sbd disk."""
    return [name for name, device in devices(cib).items()
            if device.method.kind == WATCHDOG and not device.is_stopped]


def is_diskless(cib: Cib) -> bool:
    """Return True if sbd has no disk, so that Pacemaker simply waits for a lost node's watchdog."""
    return uses_watchdog(cib) and not sbd_devices(cib)


def relies_on_sbd(cib: Cib, node: str) -> bool:
    """Return True if Pacemaker would treat a node as fenced because of its watchdog."""
    configured = devices(cib)
    return has_watchdog(cib, node) or any(configured[name].may_fence(node)
                                          for name in sbd_devices(cib))


def cluster_findings(situation: Situation) -> Iterator[Finding]:
    """Yield the findings that do not depend on per-node facts."""
    yield from _witness_away(situation)
    yield from _disarmed(situation)
    yield from _missing_heuristic(situation)
    if is_diskless(situation.cib):
        yield from _wrong_properties(situation)
        yield from _two_node(situation)


def node_findings(situation: Situation) -> Iterator[Finding]:
    """Yield the findings about sbd on each node."""
    timeouts: dict[Finding, None] = {}
    for node, facts in situation.facts.items():
        if facts.sbd is None:
            continue
        if not relies_on_sbd(situation.cib, node):
            yield from find_unused_sbd(situation.cib, node, facts.sbd, situation.votes.two_node)
        elif not facts.sbd.is_running:
            yield from [_not_running(node)] * (node in situation.status.online)
        else:
            yield from _running_sbd_problems(situation, node, facts.sbd)
            timeouts.update(dict.fromkeys(_wrong_timeouts(situation, facts.sbd)))
    yield from timeouts


def _level_for_defaults(situation: Situation) -> str:
    return WARNING if situation.service else NOTE


# The witness

def _witness_away(situation: Situation) -> Iterator[Finding]:
    ballot = situation.ballot
    if ballot is None or not situation.votes.device_votes or not ballot.witness_problem:
        return
    remedy = witness.no_vote_remedy(situation.corosync)
    if ballot.can_spare_a_node:
        yield Finding(catalog.QUORUM_DEVICE, WARNING, ballot.witness_problem,
                      "The cluster can lose one node fewer before it loses quorum.", remedy)
        return
    without_vote = [node for node, has_vote in ballot.members.items() if not has_vote]
    reaction = "resets itself" if is_diskless(situation.cib) else "stops its services"
    node = without_vote[0] if len(without_vote) == 1 < len(ballot.members) else ""
    kind = catalog.WITNESS_AWAY_FROM_NODE if node else catalog.WITNESS_AWAY
    yield Finding(kind, WARNING, ballot.witness_problem,
                  "Do not stop or restart a node: without a quorum, "
                  f"the remaining node {reaction}.", remedy, node)


def is_about_witness(situation: Situation, failure: Failure) -> bool:
    """Return True if fencing-guard is degraded only by the witness, which has its own rule."""
    return situation.ballot is not None and failure.is_monitored and failure.reason.startswith(
        watchdog.no_vote_finding(situation.corosync).reason.rpartition(": ")[0])


def _missing_heuristic(situation: Situation) -> Iterator[Finding]:
    """Yield a finding if the witness has no heuristic that makes it vote for the active node.

    With several mail servers, both nodes may be active, so nothing is reported.
    """
    values = quorum.settings(situation.corosync)[0]
    prefix = "quorum.device.heuristics."
    if not situation.votes.device_votes or len(situation.cib.members()) != 2 \
            or len(mail_servers(situation.cib)) > 1 \
            or values.get(f"{prefix}mode", "off") != "off" \
            and any(name.startswith(f"{prefix}exec_") for name in values):
        return
    directory = next(iter(situation.service.directories if situation.service else ()), "DIRECTORY")
    yield Finding(catalog.WITNESS_HEURISTIC, _level_for_defaults(situation),
                  "the witness has no heuristic",
                  "If the nodes lose contact, the healthy active node may lose the vote.",
                  "add a 'heuristics' section to 'device' in corosync.conf on both nodes, with "
                  f"'mode: sync' and 'exec_mail: {watchdog.HEURISTIC} {directory}'")


# The cluster's configuration

def _wrong_properties(situation: Situation) -> Iterator[Finding]:
    for error in watchdog.wrong_reaction(situation.cib):
        yield Finding(catalog.WATCHDOG_REACTION, _level_for_defaults(situation), error.reason,
                      "A node that stalls and rejoins is treated as fenced, but writes to its disk "
                      "until its services have stopped.", error.remedy)
    policy = only_value(property_values(situation.cib, "no-quorum-policy")).lower() or "stop"
    if situation.votes.device_votes and policy not in ("suicide", "fence"):
        yield Finding(catalog.WATCHDOG_POLICY, _level_for_defaults(situation),
                      f"no-quorum-policy is {policy}",
                      "A node that regains the witness's vote keeps running, although the other "
                      "node treats it as fenced.",
                      property_command(situation.cib, "no-quorum-policy", "suicide"))


def _two_node(situation: Situation) -> Iterator[Finding]:
    """Yield a finding for diskless sbd with two_node.

    A cluster without fencing devices is skipped, because the verdict of fencing-guard covers it.
    """
    votes = situation.votes
    if votes.two_node and not votes.device_votes and len(situation.cib.members()) == 2 \
            and devices(situation.cib):
        yield Finding(catalog.WATCHDOG_TWO_NODE, WARNING, "sbd has neither a disk nor a witness",
                      "If one node stops, the other node resets itself, even after successful "
                      "fencing.", "add a witness or a disk for sbd, or disable the watchdog")


def _wrong_timeouts(situation: Situation, facts: SbdFacts) -> Iterator[Finding]:
    cib = situation.cib

    def finding(text: str, why: str, remedy: str) -> Finding:
        return Finding(catalog.WATCHDOG_TIMEOUTS, WARNING, text, why, remedy)

    if is_diskless(cib):
        for error in watchdog.wrong_timeouts(cib, situation.corosync, facts.settings):
            yield finding(error.reason, "Each timeout must be longer than the one it depends on.",
                          error.remedy)
    if 0 < facts.message_wait < 2 * facts.timeout:
        yield finding(f"msgwait on {facts.disks[0]} is {facts.message_wait} s, less than twice the "
                      f"watchdog's {facts.timeout} s",
                      "A node may still be running when it is reported as fenced.",
                      f"with the cluster stopped on all nodes: sbd -d {facts.disks[0]} -1 "
                      f"{facts.timeout} -4 {2 * facts.timeout} create")
    fencing_timeout = _seconds(only_value(property_values(cib, "stonith-timeout")), STONITH_TIMEOUT)

    def too_short(name: str, wait: float, limit: float, device: str = "") -> Iterator[Finding]:
        """device: the fencing device whose own timeout is the limit, if any."""
        if limit > wait:
            return
        enough = f"{math.ceil(1.2 * wait)}s"
        yield finding(f"{name} is {wait:g} s, but Pacemaker's fencing timeout is {limit:g} s",
                      "Fencing times out, and no node takes over.",
                      f"crm_resource -r {device} -p pcmk_reboot_timeout -v {enough}" if device
                      else property_command(cib, name_in_force(cib, "stonith-timeout"), enough))

    for resource in all_resources(cib):
        reboot_timeout = resource.value("pcmk_reboot_timeout")
        if resource.identifier in sbd_devices(cib) and facts.message_wait:
            yield from too_short("msgwait", facts.message_wait,
                                 _seconds(reboot_timeout, fencing_timeout),
                                 resource.identifier if reboot_timeout else "")
    # From Pacemaker 2.1.8 on, the fencing timeout is extended automatically.
    if is_diskless(cib) and (cibs.controller_version(cib) or (3,)) < (2, 1, 8):
        yield from too_short("stonith-watchdog-timeout", watchdog.fencing_time(cib, facts.settings),
                             fencing_timeout)


def _seconds(text: str, default: float) -> float:
    duration = durations.seconds(text)
    return default if duration is None else duration


# sbd on a node

def find_unused_sbd(cib: Cib | None, node: str, facts: SbdFacts,
                    two_node: bool) -> Iterator[Finding]:
    """Yield a finding if sbd is enabled but the cluster does not use it.

    Installing Debian's package is enough to cause this. Report nothing if sbd has a disk, or is
    running in a cluster without two_node: an administrator has then set it up deliberately.
    """
    if facts.disks or cib is not None and (uses_watchdog(cib) or sbd_devices(cib)) \
            or not (two_node if facts.is_running else facts.is_enabled):
        return
    yield Finding(
        catalog.SBD_UNUSED, WARNING,
        f"sbd is {'running' if facts.is_running else 'enabled'} on {node}, "
        "but the cluster is not configured for it",
        "With a watchdog it resets this node when the other one stops. Without a watchdog, "
        "Pacemaker does not start after the next boot.", "systemctl disable sbd"
        + "; then move all resources away, and reboot" * facts.is_running, node)


def _not_running(node: str) -> Finding:
    return Finding(catalog.SBD_NOT_RUNNING, CRITICAL,
                   f"sbd is not running on {node}, but the cluster relies on its watchdog",
                   f"When {node} is lost, nothing resets it. " + _TWO_WRITERS,
                   "systemctl enable sbd; then move all resources away, and reboot", node)


def _running_sbd_problems(situation: Situation, node: str, facts: SbdFacts) -> Iterator[Finding]:
    cib = situation.cib
    if not facts.is_enabled:
        yield Finding(catalog.SBD_DISABLED, WARNING, f"sbd is not enabled on {node}",
                      "After the next boot the node has no watchdog, but the cluster relies on it.",
                      "systemctl enable sbd", node)
    if facts.delays_start and situation.service:
        yield Finding(catalog.SBD_DELAY_START, WARNING if situation.votes.device_votes else NOTE,
                      f"SBD_DELAY_START is set on {node}", "It delays only Pacemaker. As a result, "
                      "a booting node blocks the failover, and may take the witness's vote.",
                      "set SBD_DELAY_START=no, and enable mailha-boot-delay.service", node)
    if facts.is_softdog:
        yield Finding(catalog.SOFTDOG, NOTE, f"the watchdog of {node} is softdog",
                      "softdog is a kernel timer, so it cannot reset a hung kernel.",
                      "if the machine has a hardware watchdog, set it in SBD_WATCHDOG_DEV", node)
    has_only_watchdog = not any(device.may_fence(node) and not device.is_stopped
                                and not device.why_unproven
                                and device.method.kind != WATCHDOG
                                for device in devices(cib).values())
    is_mirrored = any(resource.agent == mirrors.AGENT for resource in all_resources(cib))
    if facts.is_virtual and has_only_watchdog and local_disks(cib) and not is_mirrored:
        yield Finding(catalog.WATCHDOG_VIRTUAL, _level_for_defaults(situation),
                      f"{node} is a virtual machine on a "
                      "shared disk, and only its watchdog fences it",
                      "The watchdog of a paused machine is paused too. When the machine resumes, "
                      "it writes to the disk that the other node has mounted.",
                      "add the hypervisor as a fencing device, in the level before the watchdog")


# A cluster that was stopped while the mail server kept running

def _disarmed(situation: Situation) -> Iterator[Finding]:
    """Yield other nodes that left the cluster cleanly and might be running an unmanaged server.

    A lost node is skipped, because its watchdog has reset it. So is a node where sbd has a disk and
    Corosync is still running, because sbd there still obeys fencing requests.
    """
    cib, ballot = situation.cib, situation.ballot
    nodes = {node for resource in all_resources(cib) if resource.identifier in in_cluster(cib)
             and not resource.is_stopped
             for node in maintenance.unseen(situation, resource.identifier)} \
        if uses_watchdog(cib) or sbd_devices(cib) else set()
    for node in sorted(nodes.difference(situation.status.lost)):
        has_corosync = ballot is None or len(ballot.members) == len(cib.members())
        if relies_on_sbd(cib, node) and (is_diskless(cib) or not has_corosync):
            yield Finding(catalog.WATCHDOG_DISARMED, CRITICAL,
                          f"the cluster is stopped on {node}, so the mail "
                          "service might be running there without a watchdog",
                          f"When the maintenance ends, this node treats {node} as fenced after a "
                          "timeout, and mounts the same disk.", _START_CLUSTER_REMEDY, node)


def find_disarmed_here(machine: Machine, node: str) -> list[Finding]:
    """Return a finding if this node has the mail disk mounted, with no Pacemaker and no watchdog.

    This is _disarmed() as seen from the stopped node, which has only the CIB stored on its disk.
    Raises errors.MailhaError or OSError if that cannot be determined.
    """
    if not machine.files.exists(boot.STORED_CIB):
        return []
    cib = cibs.parse(machine.files.read(boot.STORED_CIB, 8 * cibs.MAX_SIZE))
    if not relies_on_sbd(cib, node) or not mail_servers(cib):
        return []
    if not is_diskless(cib) and sbd.is_running(machine):
        return []
    numbers = {disks.device_number(machine, disk.value("device")) for disk in local_disks(cib)}
    holders = disks.mounts_of(machine, numbers - {""})
    return [Finding(catalog.WATCHDOG_DISARMED, CRITICAL,
                    f"the cluster is stopped on {node}, so the mail service is "
                    f"running there without a watchdog: {mount.mount_point} is mounted",
                    _TWO_WRITERS, _START_CLUSTER_REMEDY, node) for _, mount in holders[:1]]


def stored_cib(machine: Machine) -> Cib | None:
    """Return the configuration that Pacemaker has stored on this node's disk, or None."""
    try:
        return cibs.parse(machine.files.read(boot.STORED_CIB, 8 * cibs.MAX_SIZE))
    except (OSError, errors.MailhaError):
        return None
