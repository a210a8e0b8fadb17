# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for block devices, ext4, multipath and LVM.

    disks.add_shared(pair, "/dev/mapper/san0")  # serving_pair() has its disks already
    disks.add(pair.bob, "/dev/sdb")
    disks.add_volume_group(pair.bob, "data")

machine.disks has each Disk by its path.
"""

from __future__ import annotations

import json
import os
import shutil
import tempfile
import uuid
from dataclasses import dataclass, field
from pathlib import Path

from mailha.common import errors
from mailha.node import mounts
from mailha.steps.disk import LABEL, LIST_FILES
from mailha.tasks.grow.steps import WHILE_MOUNTED

from fake_pair.registry import failure, on, program, remote, script

SIZE, EXTENT = 100 << 30, 4 << 20


@dataclass
class Medium:
    """The storage behind a device. Two machines may share it.

    files: a real directory for the files of its file system.
    start: the first block, in hexadecimal.
    end: the last block, in which DRBD keeps a random number.
    metadata: the disk state in DRBD's metadata; "" if there is none.
    """

    size: int
    files: Path
    start: str = ""
    end: str = ""
    metadata: str = ""
    tags: dict[str, str] = field(default_factory=dict)
    file_system_size: int = 0

    def erase(self):
        self.tags, self.file_system_size = {}, 0
        shutil.rmtree(self.files)
        self.files.mkdir()

    def format(self, label=LABEL):
        self.erase()
        self.tags = {"TYPE": "ext4", "LABEL": label, "UUID": str(uuid.uuid4())}
        self.file_system_size = self.size


@dataclass
class Disk:
    """A device of one machine. Its size follows that of the medium only after a rescan."""

    path: str
    medium: Medium
    size: int
    kind: str = "disk"
    parents: list[Disk] = field(default_factory=list)
    is_readable: bool = True

    @property
    def layers(self):
        return [self, *self.parents]


@dataclass
class VolumeGroup:
    disk: Disk
    size: int
    volumes: list[Disk] = field(default_factory=list)

    @property
    def free(self):
        return self.size - sum(volume.size for volume in self.volumes)


def new_medium(pair, size=SIZE):
    """Return empty storage."""
    return Medium(size, Path(tempfile.mkdtemp(prefix="disk-", dir=pair.directory)))


def add(machine, path, medium=None, **fields):
    """Connect a disk to one machine, and return it. The default is a new, empty one."""
    medium = medium or new_medium(machine.pair)
    machine.disks[path] = Disk(path, medium, medium.size, **fields)
    machine.files.devices[path] = f"254:{len(machine.disks)}"
    return machine.disks[path]


def connect(machine, path, medium):
    """Connect a SAN disk to one machine. Below /dev/mapper it is a map with two paths."""
    if not path.startswith("/dev/mapper/"):
        return add(machine, path, medium)
    paths = [add(machine, f"/dev/{os.path.basename(path)}{end}", medium) for end in "ab"]
    return add(machine, path, medium, kind="mpath", parents=paths)


def add_shared(pair, path):
    """Connect an empty SAN disk to both nodes, and return its Medium."""
    medium = new_medium(pair)
    for machine in (pair.alice, pair.bob):
        connect(machine, path, medium)
    return medium


def add_volume_group(machine, name, size=SIZE):
    """Create an empty volume group on a disk of its own."""
    disk = add(machine, f"/dev/pv-{name}", new_medium(machine.pair, size))
    disk.medium.tags["TYPE"] = "LVM2_member"
    machine.volume_groups[name] = VolumeGroup(disk, disk.size)


def mount_points(machine, device):
    """Return where a device is mounted."""
    return [point for point, source in _mounted(machine).items() if source == device]


def _mounted(machine):
    rows = map(str.split, machine.read(mounts.TABLE).splitlines())
    return {row[4]: row[-2] for row in rows}


@on("new")
def start_without_disks(machine):
    machine.disks, machine.volume_groups = {}, {}


@on("serving pair")
def add_mail_disks(machine, site):
    for volume in site.volumes:
        if not site.mirror and volume.device not in machine.disks:
            add_shared(machine.pair, volume.device).format()


# Devices


@program("lsblk", "--json")
def list_all(machine, command):
    rows = {}
    for path, disk in machine.disks.items():
        rows[path] = {
            "name": path,
            "kname": path,
            "type": disk.kind,
            "size": disk.size if command.has("--bytes") else f"{disk.size >> 30}G",
            "wwn": disk.medium.files.name,
            "fstype": disk.medium.tags.get("TYPE"),
            "mountpoint": next(iter(mount_points(machine, path)), None),
            "ro": False,
        }
        for parent in disk.parents:
            rows[parent.path].setdefault("children", []).append(rows[path])
    roots = [row for path, row in rows.items() if not machine.disks[path].parents]
    return json.dumps({"blockdevices": roots})


@program("lsblk", "--inverse")
@program("lsblk", "--nodeps")
@program("lsblk", "--noheadings", "--list", "--inverse")
@program("lsblk", "--noheadings", "--nodeps")
def list_layers(machine, command):
    [path] = [word for word in command.arguments if word.startswith("/")]
    if path not in machine.disks:
        return failure(32, f"lsblk: {path}: not a block device")
    disk = machine.disks[path]
    if command.has("--json"):
        return json.dumps({"blockdevices": [_inverse_row(disk)]})
    if command.has("--nodeps"):
        return os.path.basename(path)
    if command.has("TYPE"):
        return "\n".join(layer.kind for layer in disk.layers)
    return "\n".join(os.path.basename(layer.path) for layer in disk.layers)


def _inverse_row(disk):
    parents = [_inverse_row(parent) for parent in disk.parents]
    return {"name": disk.path, "type": disk.kind, "size": disk.size, "children": parents}


@program("readlink", "-m")
def resolve(machine, command):
    paths = [os.path.realpath(machine.path(path)) for path in command.operands]
    return "\n".join(path.removeprefix(machine.root) for path in paths)


@program("blockdev", "--getsize64")
def size_of(machine, command):
    return str(machine.disks[command.arguments[-1]].size)


@program("tee")
def rescan(machine, command):
    if not command.arguments[0].endswith("/device/rescan"):
        return NotImplemented
    disks = [machine.disks.get(f"/dev/{path.split('/')[4]}") for path in command.arguments]
    for disk in filter(None, disks):
        disk.size = disk.medium.size
    return all(disks)


@program("multipathd", "resize", "map")
def resize_map(machine, command):
    disk = machine.disks[f"/dev/mapper/{command.arguments[-1]}"]
    disk.size = min(path.size for path in disk.parents)
    return "ok\n"


# Contents


@program("blkid", "-p")
def probe(machine, command):
    disk = machine.disks.get(command.arguments[-1])
    if disk is None or not disk.is_readable:
        return 2
    if disk.medium.metadata and command.value("-s") == "TYPE":
        return "drbd"
    if not disk.medium.tags:
        return 2
    if command.has("export"):
        return "".join(f"{tag}={value}\n" for tag, value in disk.medium.tags.items())
    return disk.medium.tags.get(command.value("-s"), "")


@remote("blocks.read")
def scan(machine, path, seconds):
    medium = machine.disks[path].medium
    return medium.size, medium.size, bool(medium.start)


@remote("blocks.fingerprint")
def fingerprint(machine, path):
    medium = machine.disks[path].medium
    return uuid.uuid5(uuid.NAMESPACE_OID, f"{medium} {sorted(os.listdir(medium.files))}").hex


@script(LIST_FILES)
def list_files(machine, command):
    path, _, mark = command.arguments
    medium = machine.disks[path].medium
    if medium.tags.get("TYPE") != "ext4" or mount_points(machine, path):
        return 32
    names = sorted(os.listdir(medium.files))
    text = (medium.files / mark).read_text() if mark in names else ""
    return f"{text}files:\n" + "\n".join(names)


def _unmounted_medium(machine, path):
    medium = machine.disks[path].medium
    for user in machine.pair.machines.values():
        for disk in user.disks.values():
            is_in_use = user.is_up and disk.medium is medium and mount_points(user, disk.path)
            assert not is_in_use, f"{path} is overwritten while {user.name} has it mounted"
    return medium


@remote("blocks.overwrite_start")
def overwrite_start(machine, path, size, data=""):
    _unmounted_medium(machine, path).start = data


@remote("blocks.read_block")
def read_block(machine, path, number=0):
    disk = machine.disks[path]
    if not disk.is_readable:
        raise errors.Failed(f"cannot read {path}: Input/output error")
    return disk.medium.end.encode().hex() if number else disk.medium.start


@remote("blocks.is_claimed")
def is_claimed(machine, path):
    users = [disk.path for disk in machine.disks.values() if machine.disks[path] in disk.parents]
    return bool(users or mount_points(machine, path))


@remote("blocks.read_speed")
def read_speed(machine, path, mebibytes):
    return None


@program("wipefs", "--all")
def wipe(machine, command):
    medium = _unmounted_medium(machine, command.arguments[-1])
    medium.erase()
    medium.metadata = ""


@program("mkfs.ext4")
def make_file_system(machine, command):
    _unmounted_medium(machine, command.arguments[-1]).format(command.value("-L"))


@program("tune2fs", "-o", "journal_data")
@program("dumpe2fs", "-h")
def superblock(machine, command):
    size = machine.disks[command.arguments[-1]].medium.file_system_size
    return f"Block count: {size // 4096}\nBlock size: 4096\n" if size else 1


@program("resize2fs")
def grow_file_system(machine, command):
    disk = machine.disks[command.arguments[-1]]
    disk.medium.file_system_size = disk.size


# Mounts


@program("findmnt", "--noheadings", "--output", "TARGET", "--source")
def find_mount_points(machine, command):
    return "\n".join(mount_points(machine, command.arguments[-1])) or 1


@program("findmnt", "--noheadings", "--first-only", "--nofsroot", "--output", "SOURCE,FSTYPE")
def find_source(machine, command):
    source = _mounted(machine).get(command.value("--mountpoint"))
    return f"{source} ext4" if source else 1


@program("mountpoint", "-q")
def is_mount_point(machine, command):
    return 0 if command.arguments[-1] in _mounted(machine) else 32


@script(WHILE_MOUNTED)
def while_mounted(machine, command):
    place, *argv = command.arguments
    if place not in _mounted(machine):
        return failure(1, f"{place} is not mounted any more")
    return machine.execute(*argv)


# LVM


@program("vgs")
def list_groups(machine, command):
    if command.has("pv_name"):
        return machine.volume_groups[command.arguments[-1]].disk.path
    return "".join(f"  {name} {group.free}\n" for name, group in machine.volume_groups.items())


@program("lvs")
def describe_volume(machine, command):
    name = command.arguments[-1].split("/")[2]
    return f"  linear {name} {EXTENT} {machine.volume_groups[name].free}\n"


@program("pvs")
def list_members(machine, command):
    group = machine.volume_groups[command.value("vg_name")]
    return f"  {group.disk.path} 0 {group.size}\n"


@program("pvresize")
def resize_member(machine, command):
    group = machine.volume_groups[command.arguments[-1].removeprefix("/dev/pv-")]
    group.size = group.disk.size


@program("lvcreate")
def create_volume(machine, command):
    name, size = command.arguments[-1], int(command.value("--size").rstrip("m")) << 20
    group = machine.volume_groups[name]
    if size > group.free:
        return failure(5, f'Volume group "{name}" has insufficient free space')
    path, medium = f"/dev/{name}/{command.value('--name')}", new_medium(machine.pair, size)
    group.volumes.append(add(machine, path, medium, kind="lvm", parents=[group.disk]))
    return 0


@program("lvextend")
def extend_volume(machine, command):
    volume, size = machine.disks[command.arguments[-1]], int(command.value("--size").rstrip("b"))
    group = machine.volume_groups[volume.path.split("/")[2]]
    if not 0 < size - volume.size <= group.free:
        return failure(5, "Insufficient free space, or no change of size")
    volume.size = volume.medium.size = size
    return 0


@program("lvchange", "--refresh")
def refresh_volume(machine, command):
    volume = machine.disks[command.arguments[-1]]
    volume.size = volume.medium.size
