# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about a shared disk: each node must be able to read it, and see the same one.

They prevent a failover to a node that cannot mount the disk, or that would serve a copy of it. They
are silent for DRBD, for a volume that the cluster activates, and for a node without these facts.
"""

from __future__ import annotations

from typing import Iterator

from mailha.check.cluster import Situation
from mailha.check.disk_access import DiskAccess
from mailha.check.node import local_disks
from mailha.common.errors import join_names
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node.disks import PATH_REMEDY
from mailha.pair.paths import SAN_MANUAL


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the findings about each node's access to each shared disk."""
    for resource in local_disks(situation.cib):
        name, device = resource.identifier, resource.value("device")
        active = situation.status.places.get(name, set())
        readable = {}
        for node, facts in situation.facts.items():
            access = facts.disks[name].access if name in facts.disks else None
            if access and not access.problem:
                readable[node] = access
            # The monitors judge the disk of the active node, which may only be slow.
            elif access and node not in active:
                yield Finding(
                    catalog.DISK_MISSING,
                    WARNING,
                    f"{node} cannot read {device} ('{name}'): {access.problem}",
                    f"The mail service cannot move to {node}.",
                    PATH_REMEDY,
                    node,
                )
            elif access and access.lost_paths:
                yield _lost_paths(node, device, access)
        yield from _missing_paths(device, readable)
        yield from _queue_limits(device, readable)
        for source in sorted(active.intersection(readable)):
            for node in sorted(readable.keys() - active):
                yield from _differences(device, source, node, readable)


def _missing_paths(device: str, readable: dict[str, DiskAccess]) -> Iterator[Finding]:
    """A path that was down at boot has no device at all. It shows only next to the other node."""
    redundant = [node for node, access in readable.items() if len(access.paths) > len(access.luns)]
    for node, access in readable.items():
        if access.lost_paths:
            yield _lost_paths(node, device, access)
        elif access.luns and redundant and node not in redundant:
            yield Finding(
                catalog.DISK_PATH,
                WARNING,
                f"{node} has only one path to {device}, and {redundant[0]} has several",
                f"If that path fails, {node} cannot serve the mail.",
                f"{PATH_REMEDY}; with iSCSI, then run: iscsiadm -m node --loginall=automatic",
                node,
            )


def _lost_paths(node: str, device: str, access: DiskAccess) -> Finding:
    return Finding(
        catalog.DISK_PATH,
        WARNING,
        f"{node} has lost a path to {device}: {join_names(access.lost_paths)}",
        f"Without any path, {node} cannot serve the mail.",
        PATH_REMEDY,
        node,
    )


def _queue_limits(device: str, readable: dict[str, DiskAccess]) -> Iterator[Finding]:
    for node, access in readable.items():
        if access.queue_limit:
            yield Finding(
                catalog.DISK_NO_QUEUE,
                WARNING,
                f"on {node}, multipath does not wait for a path to {device} without a limit: "
                f"multipathd shows the queueing as '{access.queue_limit}'",
                "In an outage of the SAN, the mail services get I/O errors instead of waiting.",
                "put 'no_path_retry queue' into the section 'overrides' of /etc/multipath.conf, as "
                f"in {SAN_MANUAL}, and run: multipathd reconfigure",
                node,
            )


def _differences(
    device: str, active: str, standby: str, readable: dict[str, DiskAccess]
) -> Iterator[Finding]:
    wanted, seen = readable[active], readable[standby]
    # A volume that has grown to a further LUN has only some of them on the standby.
    has_other_lun = wanted.luns and not set(seen.luns) <= set(wanted.luns)
    if seen.uuid != wanted.uuid or has_other_lun:
        yield Finding(
            catalog.DISK_DIFFERS,
            WARNING,
            f"{device} is not the same disk on {standby} as on {active}",
            f"After a failover, {standby} would serve other data, or none.",
            "compare 'lsblk -o +WWN,UUID' on both nodes, and correct the SAN's mapping or "
            f"/etc/multipath.conf; after pvmove, run: lvchange --refresh {device}",
            standby,
        )
    elif seen.size != wanted.size:
        smaller = standby if seen.size < wanted.size else active
        yield Finding(
            catalog.DISK_DIFFERS,
            WARNING,
            f"{device} has {seen.size >> 20} MiB on {standby}, and {wanted.size >> 20} MiB on "
            f"{active}",
            f"{smaller} cannot mount a file system that is larger than its disk.",
            f"run 'mailha grow', or see 'Enlarge the disk' in {SAN_MANUAL}",
            smaller,
        )
