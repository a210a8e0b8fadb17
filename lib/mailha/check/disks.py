# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about disks: each must be mounted on one node only, before its service starts."""

from __future__ import annotations

import shlex
from typing import Iterator

from mailha.check import maintenance
from mailha.check.cluster import Situation
from mailha.check.node import LostDisks, local_disks, shared_disks
from mailha.cluster import disks
from mailha.cluster.cib import all_resources
from mailha.cluster.constraints import on_same_node, started_after
from mailha.common.errors import join_names
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, NOTE, WARNING, Finding
from mailha.node import drbd
from mailha.node.mounts import contains_any
from mailha.products.catalog import in_cluster

GUARD = "ocf:mailha:fencing-guard"

DOUBLE_MOUNT_HARM = "Two nodes that mount the same disk silently destroy the file system."

NO_COPY_HARM = "If the active node fails, a failover may be impossible."


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield findings about the disks."""
    yield from _mounted_elsewhere(situation)
    yield from _named_twice(situation)
    yield from _per_node_problems(situation)
    yield from _mirrors_out_of_sync(situation)
    yield from _start_order_problems(situation)


def _mounted_elsewhere(situation: Situation) -> Iterator[Finding]:
    """Yield the disks that are mounted on a node where their resource is not running."""
    devices = {resource.identifier: resource.value("device")
               for resource in local_disks(situation.cib)}
    for node, facts in situation.facts.items():
        for name, disk in facts.disks.items():
            # A second resource may mount the same disk there. _named_twice() reports that.
            users = {name,
                     *(resource for resource, device in devices.items() if device == disk.device)}
            if not disk.mounted or any(node in maintenance.places(situation, user)
                                       or user in situation.status.changing for user in users):
                continue
            active = sorted(situation.status.places.get(name, ()))
            where = f", and in use on {active[0]} ({name})" if active else \
                f", and '{name}' may mount it on another node at any moment"
            mount = disk.mounted[-1].partition(" (process ")
            namespace = f"--namespace {mount[2][:-1]} " if mount[2] else ""
            yield Finding(
                catalog.DISK_MOUNTED, CRITICAL,
                f"{disk.device} is mounted on {node} at {', '.join(disk.mounted)}{where}",
                DOUBLE_MOUNT_HARM, f"umount {namespace}{shlex.quote(mount[0])}", node)


def _named_twice(situation: Situation) -> Iterator[Finding]:
    """Yield each pair of resources that could mount the same disk on different nodes.

    Clusters with guest nodes are skipped, because virtual machines use the same device names for
    different disks.
    """
    if any(resource.meta("remote-node") != {None} for resource in all_resources(situation.cib)):
        return
    resources = [resource for resource in local_disks(situation.cib) if not resource.is_stopped]
    for number, first in enumerate(resources):
        colocated = on_same_node(situation.cib, first.identifier)
        for second in resources[number + 1:]:
            if first.value("device") == second.value("device") \
                    and second.identifier not in colocated:
                yield Finding(
                    catalog.DISK_NAMED_TWICE, CRITICAL,
                    f"'{first.identifier}' and '{second.identifier}' mount the same disk, "
                    f"{first.value('device')}", DOUBLE_MOUNT_HARM,
                    f"stop and delete the wrong resource: crm_resource -r {second.identifier} "
                    "--set-parameter target-role --meta --parameter-value Stopped")


def _per_node_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the disks that a node mounts at boot, that are missing, or that have errors."""
    for node, facts in situation.facts.items():
        for name, disk in facts.disks.items():
            if disk.at_boot:
                yield Finding(
                    catalog.DISK_IN_FSTAB, CRITICAL,
                    f"{disk.device} is in /etc/fstab on {node}, and '{name}' also mounts it",
                    f"When {node} boots, it mounts a disk that another node is using. "
                    f"{DOUBLE_MOUNT_HARM}",
                    f"remove this line from /etc/fstab: {disk.at_boot}", node)
            if not disk.present and any(resource.identifier == name
                                        for resource in shared_disks(situation.cib)):
                yield Finding(
                    catalog.DISK_MISSING, WARNING,
                    f"{disk.device} does not exist on {node} ('{name}')",
                    f"The mail service cannot move to {node}.",
                    "connect the disk, or use a device name that exists on all nodes, such as one "
                    "in /dev/disk/by-id", node)
            if disk.errors:
                yield Finding(
                    catalog.DISK_ERRORS, CRITICAL,
                    f"the file system on {disk.device} has recorded {disk.errors} errors",
                    "It is damaged, and may be losing mail.",
                    f"make sure that you have a backup, stop '{name}' in the cluster now, and run: "
                    f"e2fsck -f {shlex.quote(disk.device)}", node)


def _mirrors_out_of_sync(situation: Situation) -> Iterator[Finding]:
    """Yield the DRBD resources that are not in sync. The facts of one node cover both disks."""
    if not set(situation.status.nodes) <= set(situation.status.online):
        return          # the offline node is reported; DRBD resyncs when it is back
    # A node may report StandAlone while its peer gives a vaguer reason. Sort StandAlone last, so
    # that dict() keeps it.
    reasons = sorted(((name, reason) for facts in situation.facts.values()
                      for name, reason in facts.mirrors.items() if reason),
                     key=lambda item: item[1].endswith(drbd.STAND_ALONE))
    explained = set()
    for node, facts in situation.facts.items():
        for name, lost in facts.lost_disks.items():
            explained.add(name)
            yield _lost_disk(name, node, lost)
    for name, reason in dict(reasons).items():
        if name in explained and not reason.endswith(drbd.STAND_ALONE):
            continue
        if reason.endswith(drbd.DISKLESS) and (node := diskless_node(situation, name)):
            yield _lost_disk(name, node, LostDisks())
            continue
        if reason.startswith(drbd.COPIES_DIFFER):
            yield Finding(catalog.MIRROR_DIFFERS, WARNING, f"DRBD's '{name}': {reason}",
                          "One disk contains damaged data, which may be served after a failover.",
                          "see 'man mailha-drbd', The copies differ")
            continue
        if reason.endswith(drbd.STAND_ALONE):
            remedy = f"run 'drbdadm adjust {name}' on both nodes to reconnect; if the kernel " \
                "then logs 'Split-Brain', see 'man mailha-drbd', Split brain"
        else:
            remedy = "if a resync is running, wait; otherwise find the affected node with " \
                f"'drbdadm status {name}', and run 'drbdadm adjust {name}' there to attach and " \
                "connect its disk"
        yield Finding(catalog.MIRROR_BEHIND, WARNING, f"DRBD's '{name}': {reason}",
                      NO_COPY_HARM, remedy)


def diskless_node(situation: Situation, resource: str) -> str:
    """Return the node on which DRBD runs without a disk, as this node sees it; or ""."""
    facts = situation.facts[situation.here]
    if not facts.mirrors.get(resource, "").endswith(drbd.DISKLESS):
        return ""
    if resource in facts.lost_disks:
        return situation.here
    others = [node for node in situation.status.nodes if node != situation.here]
    return others[0] if len(others) == 1 else ""


def _lost_disk(resource: str, node: str, lost: LostDisks) -> Finding:
    """Return the finding about a node that lacks a disk.

    The finding is not limited to that node, because the other one must not go out of service.
    """
    replace = f"mailha replace {node}" + " --disk DEVICE" * max(1, len(lost.dead))
    attach = f"run 'drbdadm adjust {resource}' on {node}"
    if lost.dead:
        found = f"the disk {join_names(lost.dead)} on {node} is dead or new"
        remedy = f"connect a new disk, and run: {replace}"
    elif lost.detached:
        found = f"the disk {join_names(lost.detached)} on {node} is only detached"
        remedy = f"{attach}; if 'dmesg' there shows that the disk is failing: {replace}"
    else:
        found = f"{drbd.DISKLESS} on {node}"
        remedy = f"if the disk is only detached, {attach}; if it is dead or new: {replace}"
    return Finding(catalog.MIRROR_BEHIND, WARNING, f"DRBD's '{resource}': no second copy: {found}",
                   NO_COPY_HARM, remedy)


def _start_order_problems(situation: Situation) -> Iterator[Finding]:
    """Yield services that may start before their disk, and disks without a fencing-guard."""
    filesystems = [resource for resource in disks.filesystems(situation.cib)
                   if resource.value("directory") and not resource.is_stopped]
    for name, product in in_cluster(situation.cib).items():
        colocated = on_same_node(situation.cib, name)
        data_disks = [resource for resource in filesystems
                      if contains_any(resource.value("directory"), product.directories)]
        needed = [resource for resource in data_disks if resource.identifier in colocated]
        if data_disks and not needed and not product.has_instances:
            # None of its data disks is colocated with it, so report the first one. A product
            # with several instances is exempt: the disk could belong to another instance.
            needed = data_disks[:1]
        for disk in needed:
            if name not in started_after(situation.cib, disk.identifier) \
                    or disk.identifier not in colocated:
                yield Finding(
                    catalog.SERVICE_BEFORE_DISK, CRITICAL,
                    f"'{name}' ({product.name}) may start without its disk, '{disk.identifier}'",
                    "With an empty data directory, the server has no users and bounces all mail.",
                    f"put '{disk.identifier}' before '{name}' in the same group")
    guards = [resource.identifier
              for resource in all_resources(situation.cib) if resource.agent == GUARD]
    guarded = {name for guard in guards for name in started_after(situation.cib, guard)
               if name in on_same_node(situation.cib, guard)}
    with_a_product = {member for name in in_cluster(situation.cib)
                      for member in on_same_node(situation.cib, name)}
    unguarded = [resource.identifier for resource in local_disks(situation.cib)
                 if resource.identifier in with_a_product - guarded]
    if unguarded:
        yield Finding(
            catalog.NO_GUARD, WARNING if guards else NOTE,
            f"no {GUARD} starts before {', '.join(unguarded)}",
            "Without the guard, the disk is mounted even if fencing does not work or another node "
            "still uses it.", "put a fencing-guard first in the group; that restarts the group")
