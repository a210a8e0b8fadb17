# SPDX-License-Identifier: GPL-2.0-or-later
"""Enlarge the mail disks: the possible sizes, the checks and the steps.

The run after an interruption computes the same target size, and plans steps only for the layers
(logical volume, DRBD, file system) that are still too small.
"""

from __future__ import annotations

import os
import re
from typing import NamedTuple, Sequence

from mailha.agent.values import Invalid
from mailha.common import errors
from mailha.node.mounts import is_at_or_below
from mailha.node.space import format_size
from mailha.pair.node import Node
from mailha.pair.paths import SAN_MANUAL
from mailha.products.product import Volume
from mailha.site.hardware import disks
from mailha.site.hardware.disks import BlockDevice, DrbdVolume, FileSystem, VolumeGroup
from mailha.steps import drbd
from mailha.steps.step import Step
from mailha.tasks.grow.steps import (
    NO_FAILOVER,
    ExtendVolume,
    GrowFileSystem,
    RefreshVolume,
    ResizeMap,
    ResizeMirror,
    ResizePhysicalVolume,
    fills,
)


class NoRoom(errors.Failed):
    """A mail disk cannot grow until the administrator has enlarged the underlying storage."""


class SizeRequest(NamedTuple):
    """A size from the command line.

    amount: the size in bytes.
    is_added: True if the amount is added to the current size.
    base: the size to add to instead, because an interrupted run has started from it; or 0.
    """

    amount: int
    is_added: bool
    base: int = 0

    @classmethod
    def parse(cls, text: str) -> SizeRequest:
        """Parse a size such as "+50G". Raises Invalid."""
        match = re.fullmatch(r"(\+?)(\d{1,9}(?:\.\d+)?)([MGT])(?:i?B)?", text, re.IGNORECASE)
        if not match:
            raise Invalid(
                f"'{errors.printable(text)}' is neither a size, such as 200G or +50G, "
                "nor a directory with its full path"
            )
        sign, number, unit = match.groups()
        factor = {"M": 1 << 20, "G": 1 << 30, "T": 1 << 40}[unit.upper()]
        return cls(int(float(number) * factor), is_added=bool(sign))


class Backing(NamedTuple):
    """The storage under a mail disk on one node: the shared disk, or DRBD's backing disk.

    group: its volume group, if it is a logical volume that can be extended.
    extended_to: for a shared logical volume on the standby, its size on the active node.
    """

    node: Node
    device: BlockDevice
    group: VolumeGroup | None = None
    extended_to: int = 0

    @property
    def limit(self) -> int:
        """The largest possible size in bytes."""
        return (self.extended_to or self.device.limit) + (self.group.room if self.group else 0)


class Growth(NamedTuple):
    """The steps for one mail disk.

    groups: the volume groups from which the steps take space.
    is_mirrored: True if the DRBD device grows.
    """

    steps: list[Step]
    groups: list[str]
    is_mirrored: bool


class GrowPlan(NamedTuple):
    """The steps for all mail disks.

    remarks: notes to show to the administrator.
    """

    steps: list[Step]
    remarks: list[str]


def choose(volumes: Sequence[Volume], directory: str, request: SizeRequest | None) -> list[Volume]:
    """Return the mail disks that the command line selects. Raises errors.Failed."""
    mount_points = errors.join_names([volume.place for volume in volumes])
    if directory:
        holders = {}
        for volume in volumes:
            for path in (volume.place, *volume.directories):
                if is_at_or_below(os.path.normpath(directory), path):
                    holders[path] = volume
        if not holders:
            raise errors.Failed(
                f"{errors.printable(directory)} is not on a mail disk",
                remedy=f"the site has {mount_points}",
            )
        return [holders[max(holders, key=len)]]
    if request and len(volumes) > 1:
        raise errors.Failed(
            f"the site has several disks: {mount_points}",
            remedy="specify the directory of one disk before the size",
        )
    return list(volumes)


def plan(nodes: Sequence[Node], volumes: Sequence[Volume], request: SizeRequest | None) -> GrowPlan:
    """Return the steps for the disks that have room to grow.

    This changes nothing, except that the kernel rescans the size of SCSI disks.

    Raises errors.Failed, for example if no disk has room.
    """
    growths, refusals = [], []
    for volume in volumes:
        try:
            growths.append(_plan_disk(nodes, volume, request))
        except NoRoom as refusal:
            refusals.append(refusal)
    if not growths:
        raise errors.Failed(
            ". Also, ".join(map(str, refusals)), remedy="then run 'mailha grow' again"
        )
    steps, groups = [], []
    for growth in growths:
        steps += growth.steps
        groups += growth.groups
    for group in groups:
        if groups.count(group) > 1:
            raise errors.Failed(
                f"several mail disks are in the volume group {group}",
                remedy="specify one disk and its size: mailha grow DIRECTORY +SIZE",
            )
    remarks = [f"Note: {refusal}." for refusal in refusals]
    if any(growth.is_mirrored for growth in growths):
        remarks.append(NO_FAILOVER)
    return GrowPlan(steps, remarks)


def _plan_disk(nodes: Sequence[Node], volume: Volume, request: SizeRequest | None) -> Growth:
    """Return the steps for one mail disk. Raises NoRoom or errors.Failed."""
    place, path = volume.place, disks.path_of(volume.device)
    nodes, file_system = find_mount(nodes, place)
    drbd_volumes = _drbd_volumes(nodes, path)
    if drbd_volumes:
        resync_error = _check_mirror(nodes[0], drbd_volumes[nodes[0]].resource)
        backings = [_backing(node, drbd_volumes[node].disk) for node in nodes]
    else:
        resync_error = None
        backings = _shared_backings(nodes, path)
    if request is None and not drbd_volumes and (steps := _catch_up(backings, file_system)):
        return Growth(steps, [], False)
    if request is None:
        target_size = _largest_size(backings, place, file_system.size, is_shared=not drbd_volumes)
    else:
        target_size = _requested_size(backings, place, file_system.size, request)
    if fills(file_system.size, target_size):
        return Growth([], [], False)
    steps, groups = [], []
    for backing in backings:
        steps += _steps(backing, target_size)
        if backing.group and backing.device.size < target_size:
            groups.append(f"{backing.group.name} on {backing.node.name}")
    # No node may use a new part of a shared disk before both see it.
    steps.sort(key=lambda step: not isinstance(step, ResizeMap))
    mirror_grows = bool(drbd_volumes) and not fills(disks.device(nodes[0], path).size, target_size)
    # A resync blocks only the growth of the layers below the file system. If those have already
    # grown, an interrupted run has started the resync, and the file system can grow during it.
    if resync_error and (steps or mirror_grows):
        raise resync_error
    if drbd_volumes and not resync_error:
        steps.append(ResizeMirror(drbd_volumes, target_size))
    steps.append(GrowFileSystem(nodes, path, place, file_system, target_size))
    return Growth(steps, groups, mirror_grows)


def find_mount(nodes: Sequence[Node], place: str) -> tuple[list[Node], FileSystem]:
    """Return the nodes, the active one first, and the file system. Raises errors.Failed."""
    mounts = {node: mounted for node in nodes if (mounted := disks.file_system(node, place))}
    if len(mounts) != 1:
        raise errors.Failed(
            f"{place} is mounted on {'both nodes' if mounts else 'neither node'}",
            remedy="'mailha status' shows why",
        )
    active, mounted = mounts.popitem()
    if not mounted.size:
        raise errors.Failed(
            f"{place} is {mounted.kind}, and mailha can grow only ext4 and XFS",
            remedy="use the tools of that file system",
        )
    return sorted(nodes, key=lambda node: node is not active), mounted


def _drbd_volumes(nodes: Sequence[Node], path: str) -> dict[Node, DrbdVolume]:
    """Return each node's DRBD volume, or {} for a shared disk. Raises errors.Failed."""
    volumes = {node: volume for node in nodes if (volume := disks.drbd_volume(node, path))}
    if len(volumes) == 1:
        raise errors.Failed(
            f"{path} is a DRBD device only on {next(iter(volumes)).name}",
            remedy="'mailha status' shows why DRBD is not running on both nodes",
        )
    return volumes


def _check_mirror(active: Node, resource: str) -> errors.Failed | None:
    """Return None if the mirror is healthy, or an error if it is being resynchronized.

    For any other fault, raise the error instead of returning it.
    """
    mirror = drbd.status(active, resource)
    if mirror and not mirror.why_behind:
        return None
    refusal = errors.Failed(
        f"nothing was changed: the DRBD resource '{resource}' has no second copy "
        f"({mirror.why_behind if mirror else 'it is not running'})",
        remedy="run 'mailha grow' again when 'mailha status' shows both copies up to date",
    )
    if not mirror or not mirror.done:
        raise refusal
    return refusal


def _backing(node: Node, path: str) -> Backing:
    device = disks.device(node, path, rescan=True)
    return Backing(node, device, disks.volume_group(node, device))


def _shared_backings(nodes: Sequence[Node], path: str) -> list[Backing]:
    """Return a shared disk as the active node and the standby see it. Raises errors.Failed."""
    active, standby = _backing(nodes[0], path), nodes[1]
    if active.device.kind != "lvm":
        return [active, _backing(standby, path)]
    if not standby.succeeds(["test", "-b", path]):
        raise errors.Failed(
            f"{path} is a logical volume that is not active on {standby.name}, so mailha cannot "
            "verify its size there",
            remedy="make both nodes see the new size of its disks; then run pvresize and "
            f"'lvextend --resizefs' on {active.node.name}",
        )
    # The standby keeps the old size of a volume until it reads the metadata again.
    return [active, _backing(standby, path)._replace(extended_to=active.device.size)]


def _catch_up(backings: Sequence[Backing], file_system: FileSystem) -> list[Step]:
    """Return the steps for a standby that has missed a growth, and could not mount the disk."""
    active, standby = backings
    if standby.device.size < file_system.size and active.device.size <= standby.limit:
        return _steps(standby, active.device.size)
    return []


def _largest_size(
    backings: Sequence[Backing], place: str, current_size: int, *, is_shared: bool
) -> int:
    """Return the size in bytes that the storage of both nodes can reach. Raises NoRoom.

    current_size: the size of the file system.
    """
    limits = [backing.limit for backing in backings]
    too_small = []
    for backing in backings:
        # If one node sees a shared disk as smaller, it has not noticed the new size yet.
        is_stale = is_shared and backing.limit < max(limits)
        if is_stale or fills(current_size, backing.limit):
            too_small.append(backing)
    if not too_small:
        return min(limits)
    reason = f"{place} is {format_size(current_size)}, and has no room to grow"
    if is_shared and len(too_small) == len(backings):
        raise NoRoom(reason, remedy=_shared_remedy(too_small[0]))
    raise _no_room_error(reason, too_small)


def _shared_remedy(backing: Backing) -> str:
    """Return what to enlarge if a shared disk has no room."""
    devices = [disk.device for disk in backing.group.disks] if backing.group else [backing.device]
    names = " or ".join(map(_describe, devices))
    return f"enlarge the shared disk {names} in the SAN or hypervisor"


def _requested_size(
    backings: Sequence[Backing], place: str, current_size: int, request: SizeRequest
) -> int:
    """Return the size in bytes that the storage needs. Raises NoRoom or errors.Failed.

    current_size: the size of the file system.
    """
    limits = [backing.limit for backing in backings]
    extents = [backing.group.extent for backing in backings if backing.group]
    if not extents:
        raise errors.Failed(
            f"{place} is not on a logical volume that mailha can extend, so it "
            "always fills its disk",
            remedy="run 'mailha grow' without a size",
        )
    base = request.base or current_size
    target_size = max(base + request.amount, current_size) if request.is_added else request.amount
    if target_size < current_size:
        raise errors.Failed(
            f"{place} is already {format_size(current_size)}, and mailha never shrinks a disk",
            remedy="specify a larger size, or +SIZE to add space",
        )
    if request.is_added and fills(base, target_size):
        raise errors.Failed(
            f"an increase of {format_size(request.amount)} is too small for {place}",
            remedy="specify a larger size",
        )
    target_size += -target_size % max(extents)  # round up to whole LVM extents
    too_small = [backing for backing in backings if backing.limit < target_size]
    if too_small:
        raise _no_room_error(
            f"{place} is {format_size(current_size)} and can grow to "
            f"{format_size(min(limits))}, not to "
            f"{format_size(target_size)}",
            too_small,
        )
    # DRBD always uses all the space that both backing disks have. If they are already larger than
    # the request, the result is larger, too.
    return max(target_size, min(backing.device.size for backing in backings))


def _no_room_error(reason: str, too_small: Sequence[Backing]) -> NoRoom:
    """Return the error that says what to enlarge on each node that lacks space."""
    remedies = []
    for node, device, group, _ in too_small:
        if group:
            members = " or ".join(_describe(disk.device) for disk in group.disks)
            storage = f"{members}, or add a disk to the volume group {group.name} with vgextend"
        else:
            storage = _describe(device)
        remedies.append(f"on {node.name}, enlarge {storage}")
    return NoRoom(reason, remedy="; ".join(remedies))


def _describe(device: BlockDevice) -> str:
    """Return the name and size of a device, and what else must grow with it."""
    parents = errors.join_names([parent.name for parent in device.parents])
    hint = {
        "part": f", a partition of {parents}: use growpart, or 'partx -u' if it has grown; "
        f"for a SAN, see {SAN_MANUAL}",
        "mpath": f", on each of its paths {parents}",
        "lvm": ": use lvextend",
    }.get(device.kind, f", on {parents}" if parents else "")
    return f"{device.name} ({format_size(device.limit)}{hint})"


def _steps(backing: Backing, target_size: int) -> list[Step]:
    """Return the steps that grow one node's disk to the target size."""
    node, device, group, extended_to = backing
    if device.size >= target_size:
        return []
    if extended_to:
        members = [disk.device for disk in group.disks] if group else device.parents
        maps = [ResizeMap(node, member) for member in members if member.size < member.limit]
        return [*maps, RefreshVolume(node, device)]
    if group is None:
        return [ResizeMap(node, device)]
    steps: list[Step] = []
    if device.size + group.free < target_size:
        for disk in group.disks:
            if disk.device.size < disk.device.limit:
                steps.append(ResizeMap(node, disk.device))
            if disk.unused:
                steps.append(ResizePhysicalVolume(node, disk.device, group.name))
    return [*steps, ExtendVolume(node, device, target_size)]
