# SPDX-License-Identifier: GPL-2.0-or-later
"""Enlarge the mail disks: how far each one can grow, what is refused, and the steps.

Nothing is recorded. The file system grows last, so a call after an interruption sees the same
size there, comes to the same goal, and plans only the layers that are still too small.
"""

from __future__ import annotations

import os
import re
from typing import NamedTuple, Sequence

from mailha.agent.values import Invalid
from mailha.common import errors
from mailha.node.space import size
from mailha.products.product import Volume
from mailha.site import disks
from mailha.site.disks import Device, DrbdVolume, FileSystem, VolumeGroup
from mailha.site.node import SiteNode
from mailha.steps import drbd, growing
from mailha.steps.growing import fills
from mailha.steps.step import Step


class NoRoom(errors.Failed):
    """A mail disk cannot grow before the administrator has enlarged what is below it."""


class Request(NamedTuple):
    """A size from the command line. amount: bytes. is_added: to the present size."""

    amount: int
    is_added: bool

    @classmethod
    def parse(cls, text: str) -> Request:
        """Return the request of a text such as "+50G". Raises Invalid."""
        parts = re.fullmatch(r"(\+?)(\d{1,9}(?:\.\d+)?)([MGT])(?:i?B)?", text, re.IGNORECASE)
        if not parts:
            raise Invalid(f"'{errors.printable(text)}' is neither a size, such as 200G or +50G, "
                          "nor a directory with its full path")
        return cls(int(float(parts[2]) * 1024 ** (2 + "MGT".index(parts[3].upper()))),
                   bool(parts[1]))


class Backing(NamedTuple):
    """What holds a mail disk on one node: the shared disk, or the disk below DRBD.

    group: its volume group, if it is a logical volume that can be extended.
    """

    node: SiteNode
    device: Device
    group: VolumeGroup | None = None

    @property
    def limit(self) -> int:
        """The bytes that it can have."""
        return self.device.limit + (self.group.room if self.group else 0)


class Growth(NamedTuple):
    """The steps for one mail disk.

    groups: the volume groups from which they take space. is_mirrored: whether DRBD grows.
    """

    steps: list[Step]
    groups: list[str]
    is_mirrored: bool


class Plan(NamedTuple):
    """The steps for all mail disks. remarks: sentences for the administrator."""

    steps: list[Step]
    remarks: list[str]


def choose(volumes: Sequence[Volume], directory: str, request: Request | None) -> list[Volume]:
    """Return the mail disks that are meant. Raises errors.Failed."""
    places = errors.listed([volume.place for volume in volumes])
    if directory:
        holders = [(len(path), number) for number, volume in enumerate(volumes)
                   for path in (volume.place, *volume.directories)
                   if f"{os.path.normpath(directory)}/".startswith(f"{path.rstrip('/')}/")]
        if not holders:
            raise errors.Failed(f"{errors.printable(directory)} is no directory of a mail disk",
                                remedy=f"the site has {places}")
        return [volumes[max(holders)[1]]]
    if request and len(volumes) > 1:
        raise errors.Failed(f"the site has several disks: {places}",
                            remedy="name the directory of one before the size")
    return list(volumes)


def plan(nodes: Sequence[SiteNode], volumes: Sequence[Volume], request: Request | None) -> Plan:
    """Return the steps for those disks that have room. Raises errors.Failed, also if none has.

    It changes nothing, except that the kernel reads the size of SCSI disks again.
    """
    growths, refusals = [], []
    for volume in volumes:
        try:
            growths.append(_growth(nodes, volume, request))
        except NoRoom as refusal:
            refusals.append(refusal)
    if not growths:
        raise errors.Failed(". Also, ".join(map(str, refusals)),
                            remedy="then call 'mailha grow' again")
    groups = [group for growth in growths for group in growth.groups]
    for group in groups:
        if groups.count(group) > 1:
            raise errors.Failed(f"several mail disks are in the volume group {group}",
                                remedy="name one, and its share: mailha grow DIRECTORY +SIZE")
    return Plan([step for growth in growths for step in growth.steps],
                [*(f"Note: {refusal}." for refusal in refusals),
                 *([growing.NO_FAILOVER] if any(growth.is_mirrored for growth in growths) else [])])


def _growth(nodes: Sequence[SiteNode], volume: Volume, request: Request | None) -> Growth:
    """Return the steps for one mail disk. Raises NoRoom and errors.Failed."""
    place, path = volume.place, disks.path_of(volume.device)
    nodes, mounted = _mounted(nodes, place)
    mirrored = _drbd_volumes(nodes, path)
    behind = _behind(nodes[0], mirrored[nodes[0]].resource) if mirrored else None
    backings = [_below_drbd(node, mirrored[node]) if mirrored else _shared(node, path)
                for node in nodes]
    goal = _goal(backings, place, mounted.size, request, is_shared=not mirrored)
    if fills(mounted.size, goal):
        return Growth([], [], False)
    steps = [step for backing in backings for step in _steps(backing, goal)]
    mirror_grows = bool(mirrored) and not fills(disks.device(nodes[0], path).size, goal)
    # After an interruption, the file system need not wait for the synchronisation of the new part.
    if behind and (steps or mirror_grows):
        raise behind
    if mirrored and not behind:
        steps.append(growing.ResizeMirror(mirrored, goal))
    return Growth([*steps, growing.GrowFileSystem(nodes, path, place, mounted, goal)],
                  [f"{backing.group.name} of {backing.node.name}" for backing in backings
                   if backing.group and backing.device.size < goal], mirror_grows)


def _mounted(nodes: Sequence[SiteNode], place: str) -> tuple[list[SiteNode], FileSystem]:
    """Return the nodes, first the one with the file system, and that. Raises errors.Failed."""
    mounts = {node: mounted for node in nodes if (mounted := disks.file_system(node, place))}
    if len(mounts) != 1:
        raise errors.Failed(f"{place} is mounted on {'both nodes' if mounts else 'neither node'}",
                            remedy="'mailha status' says why")
    (active, mounted), = mounts.items()
    if not mounted.size:
        raise errors.Failed(f"{place} has {mounted.kind}, and mailha grows only ext4 and XFS",
                            remedy="use the tools of that file system")
    return sorted(nodes, key=lambda node: node is not active), mounted


def _drbd_volumes(nodes: Sequence[SiteNode], path: str) -> dict[SiteNode, DrbdVolume]:
    """Return the volume of DRBD on each node; none for a shared disk. Raises errors.Failed."""
    volumes = {node: volume for node in nodes if (volume := disks.drbd_volume(node, path))}
    if len(volumes) == 1:
        raise errors.Failed(f"{path} is a device of DRBD on {next(iter(volumes)).name} only",
                            remedy="'mailha status' says why DRBD does not run on both nodes")
    return volumes


def _behind(active: SiteNode, resource: str) -> errors.Failed | None:
    """Return the refusal for a mirror that is being synchronised; raise it for any other fault."""
    mirror = drbd.status(active, resource)
    if mirror and not mirror.behind:
        return None
    refusal = errors.Failed(
        f"nothing was changed: DRBD's '{resource}' has no second copy "
        f"({mirror.behind if mirror else 'it does not run'})",
        remedy="call 'mailha grow' again when 'mailha status' shows both copies up to date")
    if not mirror or not mirror.done:
        raise refusal
    return refusal


def _below_drbd(node: SiteNode, volume: DrbdVolume) -> Backing:
    device = disks.device(node, volume.disk, rescan=True)
    return Backing(node, device, disks.volume_group(node, device))


def _shared(node: SiteNode, path: str) -> Backing:
    """Return a shared disk. Raises errors.Failed for a logical volume."""
    device = disks.device(node, path, rescan=True)
    if device.kind == "lvm":
        raise errors.Failed(
            f"{path} is a logical volume that moves between the nodes, and mailha cannot verify "
            "its size on the standby", remedy="let both nodes see the new size of its disks; then "
            f"call pvresize and 'lvextend --resizefs' on {node.name}")
    return Backing(node, device)


def _goal(backings: Sequence[Backing], place: str, present: int, request: Request | None, *,
          is_shared: bool) -> int:
    """Return the bytes that both nodes are to have below the file system, which has `present`.

    Raises NoRoom and errors.Failed.
    """
    limits = [backing.limit for backing in backings]
    extents = [backing.group.extent for backing in backings if backing.group]
    if request is None:
        # Of one shared disk, a node that sees less has not noticed the new size.
        short = [backing for backing in backings if fills(present, backing.limit)
                 or is_shared and backing.limit < max(limits)]
        if is_shared and len(short) == len(backings):
            raise NoRoom(f"{place} has {size(present)}, and no room to grow", remedy=(
                f"enlarge the shared disk {_describe(short[0].device)} in the SAN or hypervisor"))
        if short:
            raise _no_room(f"{place} has {size(present)}, and no room to grow", short)
        return min(limits)
    if not extents:
        raise errors.Failed(f"{place} is on no logical volume that mailha can extend, so it takes "
                            "all of its disk", remedy="call 'mailha grow' without a size")
    goal = request.amount + (present if request.is_added else 0)
    if goal < present:
        raise errors.Failed(f"{place} has {size(present)} already, and mailha never shrinks a disk",
                            remedy="name a larger size, or with '+' what is to be added")
    if request.is_added and fills(present, goal):
        raise errors.Failed(f"{size(request.amount)} more are too little for {place}",
                            remedy="name a larger size")
    goal += -goal % max(extents)
    short = [backing for backing in backings if backing.limit < goal]
    if short:
        raise _no_room(f"{place} has {size(present)}, and room for {size(min(limits))}, not for "
                       f"{size(goal)}", short)
    # DRBD takes all that both disks have.
    return max(goal, min(backing.device.size for backing in backings))


def _no_room(reason: str, short: Sequence[Backing]) -> NoRoom:
    """Return the refusal that says what to enlarge on each node that has too little."""
    remedies = []
    for node, device, group in short:
        remedies.append(f"on {node.name}, enlarge " + (
            f"{' or '.join(_describe(disk.device) for disk in group.disks)}, or add a disk to the "
            f"volume group {group.name} with vgextend" if group else _describe(device)))
    return NoRoom(reason, remedy="; ".join(remedies))


def _describe(device: Device) -> str:
    """Return the name and size of a device, and what else must grow with it."""
    parents = errors.listed([parent.name for parent in device.parents])
    how = {"part": f", a partition of {parents}: use growpart, or 'partx -u' if it has grown",
           "mpath": f", on each of its paths {parents}",
           "lvm": ": use lvextend"}.get(device.kind, f", on {parents}" if parents else "")
    return f"{device.name} ({size(device.limit)}{how})"


def _steps(backing: Backing, goal: int) -> list[Step]:
    """Return the steps that give one node's disk a size."""
    node, device, group = backing
    if device.size >= goal:
        return []
    if group is None:
        return [growing.ResizeMap(node, device)]
    steps: list[Step] = []
    for disk in group.disks if device.size + group.free < goal else ():
        if disk.device.size < disk.device.limit:
            steps.append(growing.ResizeMap(node, disk.device))
        if disk.unused:
            steps.append(growing.ResizePhysicalVolume(node, disk.device, group.name))
    return [*steps, growing.ExtendVolume(node, device, goal)]
