# SPDX-License-Identifier: GPL-2.0-or-later
"""The layers below a mail disk on one node: how large each one is, and how large it could be."""

from __future__ import annotations

import json
import re
import shlex
from typing import Any, NamedTuple

from mailha.common import errors
from mailha.pair.node import Node

LVM_OPTIONS = "--noheadings --nosuffix --units b"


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


def device(node: Node, path: str, *, rescan: bool = False) -> BlockDevice:
    """Return a block device. Raises errors.Failed.

    rescan: first make the kernel read the size of each SCSI disk below it again.
    """
    lsblk = f"lsblk --inverse {shlex.quote(path)}"
    script = (
        f"""for name in $({lsblk} --noheadings --list --output KNAME); do
    file=/sys/class/block/$name/device/rescan
    [ ! -e $file ] || echo 1 >$file || :
done
"""
        if rescan
        else ""
    )
    output = node.run(f"{script}{lsblk} --json --bytes --paths --output NAME,TYPE,SIZE")

    def to_device(row: dict[str, Any]) -> BlockDevice:
        return BlockDevice(
            row["name"],
            row["type"],
            int(row["size"] or 0),
            [to_device(parent) for parent in row.get("children", [])],
        )

    rows = json.loads(output or "{}").get("blockdevices")
    if not rows:
        raise errors.Failed(
            f"the disk {path} does not exist on {node.name}", remedy="'mailha check' shows why"
        )
    return to_device(rows[0])._replace(name=path)


def volume_group(node: Node, volume: BlockDevice) -> VolumeGroup | None:
    """Return the volume group of a linear logical volume, or None for any other device.

    The free space of a group does not show how far a thin, striped or mirrored volume can grow.
    Raises errors.Failed.
    """
    if volume.kind != "lvm":
        return None
    segments = [
        line.split()
        for line in node.run(
            f"lvs {LVM_OPTIONS} --options segtype,vg_name,vg_extent_size,vg_free "
            f"{shlex.quote(volume.name)}"
        ).splitlines()
    ]
    if {segment[0] for segment in segments} != {"linear"}:
        return None
    name, extent, free = segments[0][1], int(segments[0][2]), int(segments[0][3])
    members = []
    for path, start, used in map(
        str.split,
        node.run(
            f"pvs {LVM_OPTIONS} --options pv_name,pe_start,pv_size --select vg_name={name}"
        ).splitlines(),
    ):
        disk = device(node, path, rescan=True)
        unused = (disk.limit - int(start)) // extent * extent - int(used)
        members.append(PhysicalVolume(disk, max(0, unused)))
    return VolumeGroup(name, extent, free, members)


def drbd_volume(node: Node, path: str) -> DrbdVolume | None:
    """Return the DRBD volume at a path, or None for any other device. Raises errors.Failed."""
    words = node.run(f"""device=$(readlink -m {shlex.quote(path)}); minor=${{device#/dev/drbd}}
case $minor in [0-9]*) ;; *) exit 0 ;; esac
for resource in $(drbdadm sh-resources); do
    drbdadm sh-minor $resource | grep -qx $minor || continue
    echo $minor; echo $resource; drbdadm sh-ll-dev minor-$minor
done""").splitlines()
    return DrbdVolume(int(words[0]), words[1], words[2]) if words else None


def file_system(node: Node, place: str) -> FileSystem | None:
    """Return the file system that is mounted at a directory, if any. Raises errors.Failed."""
    mounted = node.query(
        "findmnt --noheadings --first-only --nofsroot --output SOURCE,FSTYPE "
        f"--mountpoint {shlex.quote(place)}"
    ).split()
    if not mounted:
        return None
    source, kind = mounted
    numbers = None
    if kind in ("ext3", "ext4"):
        numbers = re.search(
            r"^Block count: +(\d+).*^Block size: +(\d+)",
            node.run(f"dumpe2fs -h {shlex.quote(source)}"),
            re.MULTILINE | re.DOTALL,
        )
    elif kind == "xfs":
        numbers = re.search(
            r"^data += +bsize=(\d+) +blocks=(\d+)",
            node.run(f"xfs_growfs -n {shlex.quote(place)}"),
            re.MULTILINE,
        )
    return FileSystem(source, kind, int(numbers[1]) * int(numbers[2]) if numbers else 0)
