# SPDX-License-Identifier: GPL-2.0-or-later
"""The layers below a mail disk on one node: how large each one is, and how large it could be."""

from __future__ import annotations

import json
import re
from typing import Any, NamedTuple

from mailha.common import errors
from mailha.pair.node import Node

LVM_OPTIONS = ("--noheadings", "--nosuffix", "--units", "b")

DRBD_NOT_CONFIGURED = (1, 10)
"""The exit codes of drbdadm if a machine has no valid configuration of a resource."""


class BlockDevice(NamedTuple):
    """A block device.

    kind: its type in lsblk.
    size: in bytes.
    parents: the devices below it.
    """

    name: str
    kind: str
    size: int
    parents: list[Any]

    @property
    def limit(self) -> int:
        """The size it can reach, in bytes. A multipath map keeps its size when its paths grow."""
        paths = [path.size for path in self.parents if self.kind == "mpath"]
        return max(self.size, min(paths, default=0))


class PhysicalVolume(NamedTuple):
    """A disk in a volume group.

    unused: the number of bytes that pvresize would add to the group.
    """

    device: BlockDevice
    unused: int


class VolumeGroup(NamedTuple):
    """An LVM volume group.

    extent: the extent size, in bytes.
    free: the free space, in bytes.
    """

    name: str
    extent: int
    free: int
    disks: list[PhysicalVolume]

    @property
    def room(self) -> int:
        """The free space after pvresize, in bytes."""
        return self.free + sum(disk.unused for disk in self.disks)


class DrbdVolume(NamedTuple):
    """A DRBD device.

    disk: its backing disk.
    """

    minor: int
    resource: str
    disk: str


class FileSystem(NamedTuple):
    """A mounted file system.

    size: in bytes, including metadata; 0 if the file system type is unknown.
    """

    source: str
    kind: str
    size: int


def path_of(device: str) -> str:
    """Return the path for the "device" parameter of Filesystem, which may be a label or UUID."""
    spelled = re.sub(
        r"^-([LU]) *", lambda option: "LABEL=" if option[1] == "L" else "UUID=", device
    )
    tag = re.fullmatch(r"((?:PART)?(?:UUID|LABEL))=(.+)", spelled)
    return f"/dev/disk/by-{tag[1].lower()}/{tag[2]}" if tag else device


def probe(node: Node, path: str, *options: str) -> str:
    """Return what blkid reads from a disk itself, or "" if it recognises nothing."""
    # 2: no signature, or no readable disk, as on a DRBD secondary. 8: conflicting signatures.
    return node.run(["blkid", "-p", *options, path], accept=(0, 2, 8))


def probe_tag(node: Node, path: str, tag: str) -> str:
    """Return the LABEL or the UUID of a disk's file system, or "" if it has none."""
    return probe(node, path, "-s", tag, "-o", "value")


def device(node: Node, path: str, *, rescan: bool = False) -> BlockDevice:
    """Return a block device. Raises errors.Failed.

    rescan: first make the kernel read the size of each SCSI disk below it again.
    """
    if rescan:
        _rescan(node, path)
    output = node.run(
        ["lsblk", "--inverse", path, "--json", "--bytes", "--paths", "--output", "NAME,TYPE,SIZE"]
    )
    rows = json.loads(output or "{}").get("blockdevices")
    if not rows:
        raise errors.Failed(
            f"the disk {path} does not exist on {node.name}", remedy="'mailha check' shows why"
        )
    found = _to_device(rows[0])
    if found.kind == "lvm" and path.startswith("/dev/disk/"):
        return found  # LVM's commands do not accept udev's links
    return found._replace(name=path)


def _to_device(row: dict[str, Any]) -> BlockDevice:
    parents = [_to_device(parent) for parent in row.get("children", [])]
    return BlockDevice(row["name"], row["type"], int(row["size"] or 0), parents)


def _rescan(node: Node, path: str) -> None:
    names = node.run(["lsblk", "--inverse", path, "--noheadings", "--list", "--output", "KNAME"])
    triggers = [f"/sys/class/block/{name}/device/rescan" for name in names.split()]
    # Only SCSI disks have this file, and a dead path rejects the write. tee still writes the rest.
    node.run(["tee", *triggers], stdin="1\n", accept=(0, 1))


def volume_group(node: Node, volume: BlockDevice) -> VolumeGroup | None:
    """Return the volume group of a linear logical volume, or None for any other device.

    The free space of a group does not show how far a thin, striped or mirrored volume can grow.
    Raises errors.Failed.
    """
    if volume.kind != "lvm":
        return None
    segments = _lvm_report(node, "lvs", "segtype,vg_name,vg_extent_size,vg_free", volume.name)
    if {segment[0] for segment in segments} != {"linear"}:
        return None
    name, extent, free = segments[0][1], int(segments[0][2]), int(segments[0][3])
    rows = _lvm_report(node, "pvs", "pv_name,pe_start,pv_size", "--select", f"vg_name={name}")
    members = []
    for path, start, used in rows:
        disk = device(node, path, rescan=True)
        unused = (disk.limit - int(start)) // extent * extent - int(used)
        members.append(PhysicalVolume(disk, max(0, unused)))
    return VolumeGroup(name, extent, free, members)


def _lvm_report(node: Node, program: str, columns: str, *selection: str) -> list[list[str]]:
    """Return the rows that lvs or pvs prints, with sizes in bytes."""
    output = node.run([program, *LVM_OPTIONS, "--options", columns, *selection])
    return [line.split() for line in output.splitlines()]


def drbd_volume(node: Node, path: str) -> DrbdVolume | None:
    """Return the DRBD volume at a path, or None for any other device. Raises errors.Failed."""
    minor = node.run(["readlink", "-m", path]).removeprefix("/dev/drbd")
    if not minor.isdigit():
        return None
    for resource in node.run(["drbdadm", "sh-resources"]).split():
        minors = node.run(["drbdadm", "sh-minor", resource], accept=(0, *DRBD_NOT_CONFIGURED))
        if minor in minors.split():
            backing = node.run(["drbdadm", "sh-ll-dev", f"minor-{minor}"])
            return DrbdVolume(int(minor), resource, backing.partition("\n")[0])
    return None


def file_system(node: Node, place: str) -> FileSystem | None:
    """Return the file system that is mounted at a directory, if any. Raises errors.Failed."""
    findmnt = ["findmnt", "--noheadings", "--first-only", "--nofsroot", "--output", "SOURCE,FSTYPE"]
    mounted = node.run([*findmnt, "--mountpoint", place], accept=(0, 1)).split()  # 1: not mounted
    if not mounted:
        return None
    source, kind = mounted
    numbers = None
    if kind in ("ext3", "ext4"):
        numbers = re.search(
            r"^Block count: +(\d+).*^Block size: +(\d+)",
            node.run(["dumpe2fs", "-h", source]),
            re.MULTILINE | re.DOTALL,
        )
    elif kind == "xfs":
        numbers = re.search(
            r"^data += +bsize=(\d+) +blocks=(\d+)",
            node.run(["xfs_growfs", "-n", place]),
            re.MULTILINE,
        )
    return FileSystem(source, kind, int(numbers[1]) * int(numbers[2]) if numbers else 0)
