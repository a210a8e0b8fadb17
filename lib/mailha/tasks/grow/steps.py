# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that enlarge a mail disk while it is mounted, from the lowest layer to the highest."""

from __future__ import annotations

from typing import Mapping, Sequence

from mailha.common import errors
from mailha.node.space import format_size
from mailha.pair.node import Node
from mailha.pair.waiting import wait_until
from mailha.site.hardware import disks
from mailha.site.hardware.disks import BlockDevice, DrbdVolume, FileSystem
from mailha.steps.step import Step

RESIZE_TIMEOUT = 600.0
"""Timeout for one LVM or DRBD command, in seconds. DRBD has to rewrite its bitmap."""

PEER_TIMEOUT = 120.0
"""Seconds to wait until DRBD reports the new size on both nodes."""

FILE_SYSTEM_TIMEOUT = 24 * 3600.0
"""Timeout for growing a file system, in seconds. It is practically unlimited."""

NO_FAILOVER = (
    "No failover is possible until DRBD has synchronised the new part; 'mailha status' "
    "shows the remaining time."
)

WHILE_MOUNTED = """cd "$1"
mountpoint -q . || { echo "$1 is not mounted any more" >&2; exit 1; }
shift; "$@"
"""
"""Runs a command, and keeps a disk mounted meanwhile by using it as the working directory."""


def fills(inner: int, outer: int) -> bool:
    """Return True if an inner layer uses all of the outer layer. Both sizes are in bytes.

    A small difference remains: DRBD keeps a bitmap for each peer, and ext4 does not use a last
    block group that is too short.
    """
    return outer - inner < (8 << 20) + outer // 4096


class Enlarge(Step):
    """A step that is planned only while the sizes show that it is needed."""

    def done(self) -> bool:
        """Return False: the step would not have been planned if it were done."""
        return False


class ResizeMap(Enlarge):
    """Resize a multipath map to match its paths."""

    def __init__(self, node: Node, device: BlockDevice) -> None:
        super().__init__(node)
        self._device = device
        self.title = f"resize the multipath map {device.name} to {format_size(device.limit)}"

    def apply(self) -> None:
        """Resize the map. Raises errors.Failed."""
        name = self.node.run(
            ["lsblk", "--nodeps", "--noheadings", "--output", "NAME", self._device.name]
        )
        result = self.node.attempt(["multipathd", "resize", "map", name])
        answer = (result.stdout + result.stderr).strip()
        # Check the size, because some releases of multipathd print "fail" and exit with 0.
        if disks.device(self.node, self._device.name).size < self._device.limit:
            raise errors.Failed(
                f"multipathd on {self.node.name} did not resize {self._device.name}: "
                f"{errors.one_line(answer)}",
                remedy="see 'multipath -ll' there: all paths must work",
            )


class ResizePhysicalVolume(Enlarge):
    """Add the new part of a disk to its volume group."""

    def __init__(self, node: Node, device: BlockDevice, group: str) -> None:
        super().__init__(node)
        self._device = device
        self.title = (
            f"extend the volume group {group} to all {format_size(device.limit)} of {device.name}"
        )

    def apply(self) -> None:
        """Run pvresize."""
        self.node.run(["pvresize", self._device.name], timeout=RESIZE_TIMEOUT)


class ExtendVolume(Enlarge):
    """Enlarge a logical volume.

    new_size: in bytes.
    """

    def __init__(self, node: Node, device: BlockDevice, new_size: int) -> None:
        super().__init__(node)
        self._device = device
        self._new_size = new_size
        self.title = (
            f"extend {device.name} from {format_size(device.size)} to {format_size(new_size)}"
        )

    def apply(self) -> None:
        """Run lvextend, which cannot shrink a volume."""
        self.node.run(
            ["lvextend", "--size", f"{self._new_size}b", self._device.name], timeout=RESIZE_TIMEOUT
        )


class RefreshVolume(Enlarge):
    """Give a shared logical volume the size to which the other node has extended it."""

    def __init__(self, node: Node, device: BlockDevice) -> None:
        super().__init__(node)
        self._device = device
        self.title = f"read the new size of {device.name}"

    def apply(self) -> None:
        """Load the volume's table again. This does not write to the disk."""
        self.node.run(["lvchange", "--refresh", self._device.name], timeout=RESIZE_TIMEOUT)


class ResizeMirror(Enlarge):
    """Resize a DRBD device to the size of its backing disks.

    volumes: the volume of each node, the primary first.
    new_size: the size of the smaller disk, in bytes.
    """

    def __init__(self, volumes: Mapping[Node, DrbdVolume], new_size: int) -> None:
        super().__init__(next(iter(volumes)))
        self._volumes = volumes
        self._new_size = new_size
        self.title = f"resize /dev/drbd{volumes[self.node].minor} on both nodes"

    def apply(self) -> None:
        """Resize the device, and wait for both nodes. Raises errors.Failed."""
        primary = self._volumes[self.node]
        self.node.run(["drbdadm", "resize", f"minor-{primary.minor}"], timeout=RESIZE_TIMEOUT)
        if not wait_until(PEER_TIMEOUT, self._has_grown):
            raise errors.Failed(
                f"/dev/drbd{primary.minor} has not grown to {format_size(self._new_size)} on both "
                "nodes",
                remedy=f"see 'drbdadm status {primary.resource}', and check whether the resource "
                "has a fixed 'size'; then run 'mailha grow' again",
            )
        # DRBD's metadata is at the end of the disk. If the disk grows again and the node reboots
        # before the next resize, DRBD finds the metadata from the disk size that it last recorded.
        # "drbdadm resize" updates that record only on its own node, so update it on both.
        for node, volume in self._volumes.items():
            node.run(["drbdsetup", "check-resize", str(volume.minor)], timeout=RESIZE_TIMEOUT)
            node.run(["sync", "-f", "/var/lib/drbd"], timeout=RESIZE_TIMEOUT)

    def _has_grown(self) -> bool:
        return all(
            fills(disks.device(node, f"/dev/drbd{volume.minor}").size, self._new_size)
            for node, volume in self._volumes.items()
        )


class GrowFileSystem(Enlarge):
    """Grow the mounted file system to the size of its device.

    nodes: both nodes, the active node first.
    device: the path of the device on both nodes.
    new_size: in bytes. It is used only in the title.
    """

    def __init__(
        self, nodes: Sequence[Node], device: str, place: str, mounted: FileSystem, new_size: int
    ) -> None:
        super().__init__(nodes[0])
        self._nodes = nodes
        self._device = device
        self._place = place
        self._mounted = mounted
        self.title = (
            f"grow the file system at {place} from {format_size(mounted.size)} "
            f"to {format_size(new_size)}"
        )

    def apply(self) -> None:
        """Grow the file system. Raises errors.Failed if the standby could not mount the result."""
        active_size, standby_size = (disks.device(node, self._device).size for node in self._nodes)
        if standby_size < active_size:
            raise errors.Failed(
                f"{self._device} is {format_size(active_size)} on {self.node.name}, but "
                f"{format_size(standby_size)} on {self._nodes[1].name}, which could not mount a "
                "larger file system",
                remedy="run 'mailha grow' again",
            )
        if self._mounted.kind == "xfs":
            command = ["xfs_growfs", "-d", self._place]
        else:
            command = ["resize2fs", self._mounted.source]
        # After a failover, resize2fs would write to a disk that the other node has mounted.
        self.node.script(WHILE_MOUNTED, self._place, *command, timeout=FILE_SYSTEM_TIMEOUT)
