# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about disks: one disk, one node, and before the service that keeps its data there."""

from __future__ import annotations

import shlex
from typing import Iterable, Iterator

from mailha.check import maintenance
from mailha.check.cluster import Situation
from mailha.check.finding import CRITICAL, NOTE, WARNING, Finding
from mailha.check.node import local_disks
from mailha.cluster import disks
from mailha.cluster.cib import Resource, every
from mailha.cluster.constraints import on_same_node, started_after
from mailha.node import drbd
from mailha.products.catalog import in_cluster, of_resource

GUARD = "ocf:mailha:fencing-guard"

DESTROYED = "Two nodes that mount one disk destroy the file system, and nothing shows it."

_WITHOUT_DEVICES = (GUARD, "ocf:heartbeat:Filesystem", "ocf:heartbeat:IPaddr2")
"""Agents that make no block device. Behind any other one, a disk may appear at its start only."""


def examine(found: Situation) -> Iterator[Finding]:
    """Yield what is wrong with the disks."""
    yield from _mounted_elsewhere(found)
    yield from _named_twice(found)
    yield from _of_each_node(found)
    yield from _mirrors(found)
    yield from _order(found)


def _mounted_elsewhere(found: Situation) -> Iterator[Finding]:
    """Yield the disks that are mounted on a node where no resource has them."""
    devices = {each.identifier: each.value("device") for each in local_disks(found.cib)}
    for node, facts in found.facts.items():
        for name, disk in facts.disks.items():
            # Another resource may have the same disk there; that is a finding of its own.
            users = {name, *(each for each, device in devices.items() if device == disk.device)}
            if not disk.mounted or any(node in maintenance.places(found, each)
                                       or each in found.status.changing for each in users):
                continue
            active = sorted(found.status.places.get(name, ()))
            where = f", and in use on {active[0]} ({name})" if active else \
                f", and '{name}' may mount it on another node at any moment"
            first = disk.mounted[-1].partition(" (process ")
            inside = f"--namespace {first[2][:-1]} " if first[2] else ""
            yield Finding(
                "disk-mounted", CRITICAL,
                f"{disk.device} is mounted on {node} at {', '.join(disk.mounted)}{where}",
                DESTROYED, f"umount {inside}{shlex.quote(first[0])}", node)


def _named_twice(found: Situation) -> Iterator[Finding]:
    """Yield two resources that may mount one disk on different nodes.

    Not where virtual machines are nodes, too: each has disks of its own, of the same names.
    """
    if any(each.meta("remote-node") != {None} for each in every(found.cib)):
        return
    resources = [each for each in local_disks(found.cib) if not each.is_stopped]
    for number, one in enumerate(resources):
        near = on_same_node(found.cib, one.identifier)
        for other in resources[number + 1:]:
            if one.value("device") == other.value("device") and other.identifier not in near:
                yield Finding(
                    "disk-named-twice", CRITICAL,
                    f"'{one.identifier}' and '{other.identifier}' mount the same disk, "
                    f"{one.value('device')}", DESTROYED,
                    f"stop and delete the one that is wrong: crm_resource -r {other.identifier} "
                    "--set-parameter target-role --meta --parameter-value Stopped")


def _of_each_node(found: Situation) -> Iterator[Finding]:
    """Yield disks that a node mounts at boot, does not have, or has seen errors of."""
    resources = {each.identifier: each for each in every(found.cib)}
    for node, facts in found.facts.items():
        for name, disk in facts.disks.items():
            if disk.at_boot:
                yield Finding(
                    "disk-in-fstab", CRITICAL,
                    f"{disk.device} is in /etc/fstab of {node}, and '{name}' mounts it, too",
                    f"When {node} boots it mounts the disk that another node uses. {DESTROYED}",
                    f"take this line out of /etc/fstab: {disk.at_boot}", node)
            if not disk.present and name in resources \
                    and not _needs_more(found, resources[name]):
                yield Finding(
                    "disk-missing", WARNING, f"{node} has no {disk.device} ('{name}')",
                    f"The mail cannot move to {node}.",
                    "connect the disk, or use a name that all nodes have, as in /dev/disk/by-id",
                    node)
            if disk.errors:
                yield Finding(
                    "disk-errors", CRITICAL,
                    f"the file system on {disk.device} has recorded {disk.errors} errors",
                    "It is damaged, and may be losing mail.",
                    f"at once, and with a backup at hand: stop '{name}' in the cluster, then "
                    f"e2fsck -f {shlex.quote(disk.device)}", node)


def _mirrors(found: Situation) -> Iterator[Finding]:
    """Yield what DRBD mirrors and is not the same on all nodes; each node knows the others'."""
    if not set(found.status.nodes) <= set(found.status.online):
        return          # that is the finding, and the mirror follows when the node is back
    # Only one of the two may stand alone, and that reason says more.
    reasons = sorted(((name, why) for facts in found.facts.values()
                      for name, why in facts.mirrors.items() if why),
                     key=lambda reason: reason[1].endswith(drbd.STAND_ALONE))
    for name, why in dict(reasons).items():
        if why.startswith(drbd.DIFFER):
            yield Finding("mirror-differs", WARNING, f"DRBD's '{name}': {why}",
                          "One disk has damaged data, and a failover may serve them.",
                          "see 'man mailha-drbd', The copies differ")
            continue
        if why.endswith(drbd.STAND_ALONE):
            remedy = f"'drbdadm adjust {name}' on both nodes connects it; if the kernel then " \
                "logs 'Split-Brain', see 'man mailha-drbd', Split brain"
        else:
            remedy = f"where it is being copied, wait; else 'drbdadm status {name}' shows which " \
                f"node it is, and 'drbdadm adjust {name}' there attaches and connects its disk"
        yield Finding("mirror-behind", WARNING, f"DRBD's '{name}': {why}",
                      "When the active node dies, nothing may take over.", remedy)


def _needs_more(found: Situation, disk: Resource) -> bool:
    """Tell whether other resources have to start first: LVM, DRBD, iSCSI make the device."""
    return any(each.agent not in _WITHOUT_DEVICES
               and disk.identifier in started_after(found.cib, each.identifier)
               for each in every(found.cib) if each.identifier != disk.identifier
               and of_resource(each) is None)


def _order(found: Situation) -> Iterator[Finding]:
    """Yield services that may start without their disk, and disks that no guard stands before."""
    filesystems = [each for each in disks.filesystems(found.cib) if not each.is_stopped]
    for name, runs in in_cluster(found.cib).items():
        near = on_same_node(found.cib, name)
        own = [each for each in filesystems if _holds(each.value("directory"), runs.directories)]
        mine = [each for each in own if each.identifier in near]
        if own and not mine and not runs.has_instances:
            # Several instances may each have a disk of their own, at places of their own.
            mine = own[:1]
        for disk in mine:
            if name not in started_after(found.cib, disk.identifier) \
                    or disk.identifier not in near:
                yield Finding(
                    "service-before-disk", CRITICAL,
                    f"'{name}' ({runs.name}) may start without its disk, '{disk.identifier}'",
                    "In the empty directory it is a server without users, and returns all mail.",
                    f"put '{disk.identifier}' before '{name}' in one group")
    guards = [each.identifier for each in every(found.cib) if each.agent == GUARD]
    guarded = {name for guard in guards for name in started_after(found.cib, guard)
               if name in on_same_node(found.cib, guard)}
    served = {each for name in in_cluster(found.cib)
              for each in on_same_node(found.cib, name)}
    bare = [each.identifier for each in local_disks(found.cib)
            if each.identifier in served - guarded]
    if bare:
        yield Finding(
            "no-guard", WARNING if guards else NOTE,
            f"no {GUARD} starts before {', '.join(bare)}",
            "Without it the disk is mounted although fencing does not work, or somebody else "
            "still has it.", "put a fencing-guard first in the group; that restarts the group")


def _holds(directory: str, places: Iterable[str]) -> bool:
    """Tell whether a mount at a directory has one of these places in it, or is below one."""
    return bool(directory) and any(f"{each}/".startswith(f"{directory.rstrip('/')}/")
                                   for each in places)
