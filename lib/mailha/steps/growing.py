# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that enlarge a mail disk while it is mounted, from the lowest layer to the highest."""

from __future__ import annotations

import shlex
from typing import Mapping, Sequence

from mailha.common import errors
from mailha.node.space import size
from mailha.site import disks
from mailha.site.disks import Device, DrbdVolume, FileSystem
from mailha.site.node import SiteNode, in_time
from mailha.steps.step import Step

RESIZE = 600.0
"""Seconds for one command of LVM or DRBD, which rewrites its bitmap."""

AGREE = 120.0
"""Seconds until DRBD has the new size on both nodes."""

FILE_SYSTEM = 24 * 3600.0
"""Seconds for a file system to grow: as long as it takes."""

NO_FAILOVER = "No failover is possible until DRBD has synchronised the new part; 'mailha status' " \
    "shows until when."


def fills(inner: int, outer: int) -> bool:
    """Return whether one layer uses all of the next one. Both are bytes.

    DRBD keeps a bitmap for each peer, and ext4 does not use a last block group that is too short.
    """
    return outer - inner < (8 << 20) + outer // 4096


class Enlarge(Step):
    """A step that is planned only while the sizes show that it is needed."""

    def done(self) -> bool:
        """Return False."""
        return False


class ResizeMap(Enlarge):
    """Give a multipath map the size of its paths."""

    def __init__(self, node: SiteNode, device: Device) -> None:
        super().__init__(node)
        self._device = device
        self.title = f"resize the multipath map {device.name} to {size(device.limit)}"

    def apply(self) -> None:
        """Resize it. Raises errors.Failed."""
        path = shlex.quote(self._device.name)
        answer = self.node.run(
            f'multipathd resize map "$(lsblk --nodeps --noheadings --output NAME {path})" 2>&1 '
            "|| :")
        # Some releases of multipathd end with 0 after "fail".
        if disks.device(self.node, self._device.name).size < self._device.limit:
            raise errors.Failed(
                f"multipathd on {self.node.name} has not resized {self._device.name}: "
                f"{errors.plain(answer)}", remedy="see 'multipath -ll' there: all paths must work")


class ResizePhysicalVolume(Enlarge):
    """Give a volume group the new part of a disk."""

    def __init__(self, node: SiteNode, device: Device, group: str) -> None:
        super().__init__(node)
        self._device = device
        self.title = f"let the volume group {group} use all {size(device.limit)} of {device.name}"

    def apply(self) -> None:
        """Call pvresize."""
        self.node.run(f"pvresize {shlex.quote(self._device.name)}", timeout=RESIZE)


class ExtendVolume(Enlarge):
    """Enlarge the logical volume below DRBD. goal: bytes."""

    def __init__(self, node: SiteNode, device: Device, goal: int) -> None:
        super().__init__(node)
        self._device = device
        self._goal = goal
        self.title = f"extend {device.name} from {size(device.size)} to {size(goal)}"

    def apply(self) -> None:
        """Call lvextend, which cannot shrink."""
        self.node.run(f"lvextend --size {self._goal}b {shlex.quote(self._device.name)}",
                      timeout=RESIZE)


class ResizeMirror(Enlarge):
    """Let DRBD use all of its disks.

    volumes: of each node, the primary first. goal: the bytes of the smaller disk.
    """

    def __init__(self, volumes: Mapping[SiteNode, DrbdVolume], goal: int) -> None:
        super().__init__(next(iter(volumes)))
        self._volumes = volumes
        self._goal = goal
        self.title = f"resize /dev/drbd{volumes[self.node].minor} on both nodes"

    def apply(self) -> None:
        """Resize it, and wait until both nodes have the size. Raises errors.Failed."""
        own = self._volumes[self.node]
        self.node.run(f"drbdadm resize minor-{own.minor}", timeout=RESIZE)
        if not in_time(AGREE, lambda: all(
                fills(disks.device(node, f"/dev/drbd{volume.minor}").size, self._goal)
                for node, volume in self._volumes.items())):
            raise errors.Failed(
                f"/dev/drbd{own.minor} has not grown to {size(self._goal)} on both nodes",
                remedy=f"see 'drbdadm status {own.resource}', and whether the resource has a fixed "
                       "'size'; then call 'mailha grow' again")
        # The metadata are at the end of the disk. If that grows and the node boots before the next
        # resize, DRBD finds them by a recorded size, which drbdadm updates on its own node only.
        for node, volume in self._volumes.items():
            node.run(f"drbdsetup check-resize {volume.minor}; sync -f /var/lib/drbd",
                     timeout=RESIZE)


class GrowFileSystem(Enlarge):
    """Let the mounted file system use all of its device.

    nodes: the one that has it mounted first. device: its path on both. goal: bytes, for the title.
    """

    def __init__(self, nodes: Sequence[SiteNode], device: str, place: str, mounted: FileSystem,
                 goal: int) -> None:
        super().__init__(nodes[0])
        self._nodes = nodes
        self._device = device
        self._place = place
        self._mounted = mounted
        self.title = f"grow the file system at {place} from {size(mounted.size)} to {size(goal)}"

    def apply(self) -> None:
        """Grow it. Raises errors.Failed if the standby could not mount it afterwards."""
        here, there = (disks.device(node, self._device).size for node in self._nodes)
        if there < here:
            raise errors.Failed(
                f"{self._device} has {size(here)} on {self.node.name}, but {size(there)} on "
                f"{self._nodes[1].name}, which could not mount a larger file system",
                remedy="call 'mailha grow' again")
        source, place = shlex.quote(self._mounted.source), shlex.quote(self._place)
        # resize2fs would also write to a disk that the other node has mounted by now. The working
        # directory keeps it mounted here until the command has ended.
        self.node.run(f"""cd {place}
mountpoint -q . || {{ echo {place} is not mounted any more >&2; exit 1; }}
{"xfs_growfs -d " + place if self._mounted.kind == "xfs" else "resize2fs " + source}""",
                      timeout=FILE_SYSTEM)
