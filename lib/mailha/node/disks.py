# SPDX-License-Identifier: GPL-2.0-or-later
"""Follow a mount from its source device down to the disks, using only /proc and /sys.

/sys/dev/block lists every block device by its number. In a device's directory, `slaves` names the
components of a device mapper, md or bcache device. `loop/backing_file` names a loop device's
backing file, which is on another mount. The kernel name and the path in /sys/devices show how a
device is connected: a SCSI disk below "session3" uses iSCSI, and one below "rport-1:0-0" uses Fibre
Channel.

No device is opened and no file system is accessed. lsblk is not used, because it shows neither
where a loop device's backing file is stored, nor whether a disk is dead, suspended or disconnected.
"""

from __future__ import annotations

import contextlib
from typing import NamedTuple, Sequence

from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.node.mounts import FileSystemKind, Mount, MountTable

NUMBERS = "/sys/dev/block"
NAMES = "/sys/class/block"
DEV = "/dev/"
EXT4 = "/sys/fs/ext4"
"""Contains a directory for each ext4 file system that is mounted anywhere on this node."""

REPAIR_REMEDY = "stop the mail service, unmount the disk on every node, and check it with 'fsck -f'"
"""The remedy for errors that a file system has recorded."""

VIRTUAL = "/devices/virtual/"
"""Part of the /sys path of every device that is not hardware."""

MAX_LINKS = 10
"""Maximum number of symbolic links between a name in /dev and the device. udev creates one."""

MAX_DEPTH = 16
"""Maximum number of stacked devices. A volume in a loop file, nested in another such volume, makes
a stack of eight."""

REMOVED = " (deleted)"
"""The suffix that the kernel adds to the path of an open file that has been removed."""

BACKING_FILE_REMEDY = "mount the disk itself, not a file"
"""The remedy for any problem with a loop device's backing file."""

PATH_REMEDY = "see 'multipath -ll' and the kernel log, and repair the connection to the SAN"

# Kinds of devices that are treated in a special way.
MEMORY = "memory"
NBD = "network block device"
SAN_KINDS = ("iSCSI", "Fibre Channel")

_COMPOSITE_KINDS = ("md", "bcache")
"""The kinds of devices that must have components. So must every device mapper device."""


class Chain:
    """The devices under a mount.

    names: the devices from the top down, for display: "dm-0 (LVM vg-mail)", "sdb1", "sdb (iSCSI)".
    numbers: the device numbers of the file system's top-level devices, such as "8:17".
    faults: the reasons why the mount is unusable, the most important first.
    damage: a message about the errors that the file system has recorded; "" if there are none.
    warnings: messages for the administrator.
    maps: the kernel's names of the multipath maps.
    san_paths: the kernel's names of the disks that are paths to a SAN.
    """

    def __init__(self) -> None:
        self.maps: list[str] = []
        self.san_paths: list[str] = []
        self.names: list[str] = []
        self.numbers: list[str] = []
        self.faults: list[DiskFault] = []
        self.damage = ""
        self.warnings: list[str] = []


class DiskFault(NamedTuple):
    """A problem with the devices under a mount.

    reason: completes a message that begins by naming the path and its mount.
    is_outage: True if a multipath map has no path. It can queue all requests until one is back.
    """

    reason: str
    remedy: str
    is_outage: bool = False


def follow(machine: Machine, table: MountTable, mount: Mount,
           kinds: Sequence[FileSystemKind]) -> Chain:
    """Follow the devices under a mount. The caller has already accepted its file system type.

    table: this process's mount table, used to locate the backing files of loop devices.
    kinds: the kinds of file system on which a backing file is allowed.

    Raises errors.Failed if /sys cannot be read at all.
    """
    return _Walk(machine, table, kinds).from_mount(mount)


def follow_device(machine: Machine, number: str) -> Chain:
    """Follow the devices under a block device, which need not be mounted. See follow()."""
    return _Walk(machine, mounts.mounts(machine), [mounts.DISK]).from_devices([number])


def find_outage(machine: Machine) -> str:
    """Return the source of a mount whose multipath map has no path, or "" if none is known."""
    with contextlib.suppress(errors.Failed):
        table = mounts.mounts(machine)
        for mount in {mount.device: mount for mount in table}.values():
            if any(fault.is_outage for fault in follow(machine, table, mount, []).faults):
                return mount.source
    return ""


def udev_link(device: str) -> str:
    """Return udev's link for "UUID=...", "LABEL=..." and the like. Return other names unchanged."""
    tag, _, value = device.partition("=")
    if tag not in ("UUID", "LABEL", "PARTUUID", "PARTLABEL") or not value:
        return device
    # This is udev's encode_devnode_name().
    name = "".join(character if character.isalnum() or character in "#+-.:=@_"
                   or ord(character) > 127
                   else f"\\x{ord(character):02x}" for character in value)
    return f"/dev/disk/by-{tag.lower()}/{name}"


def device_number(machine: Machine, device: str) -> str:
    """Return the number ("8:17") of a block device by its path; "" if it does not exist.

    device: a path such as "/dev/sdb1", "/dev/mapper/vg-mail" or "/dev/disk/by-uuid/...". /dev is in
        memory, so accessing it never blocks.

    Raises errors.Failed for a link that cannot be read.
    """
    path = device
    for _ in range(MAX_LINKS):
        if not path.startswith(DEV):
            return ""
        target = machine.files.link(path)
        if not target:
            break
        path = _link_target(path, target)
    # The kernel writes the slash of a name such as cciss/c0d0 as an exclamation mark.
    number = read_sys_file(machine, f"{NAMES}/{path[len(DEV):].replace('/', '!')}/dev")
    # Without udev, /dev/mapper/vg-mail is a device file, not a link to /dev/dm-0.
    return number or machine.files.block_device(path)


class _Walk:
    """One walk down the devices under a mount. It collects its results in a Chain."""

    def __init__(self, machine: Machine, table: MountTable,
                 kinds: Sequence[FileSystemKind]) -> None:
        self._machine = machine
        self._table = table
        self._kinds = kinds
        self._chain = Chain()
        self._seen: set[str] = set()
        self._disk_count = 0
        self._dead_disks: list[str] = []

    def from_mount(self, mount: Mount) -> Chain:
        """Return the devices under a mount; see :func:`follow`."""
        kind = mounts.kind_of(mount.fstype)
        if kind in (mounts.DISK, mounts.CLUSTER):
            return self.from_devices(self._device_numbers(mount))
        if kind is mounts.POOL:
            self._chain.names.append(f"{mount.fstype} {mount.source}")
            self._chain.warnings.append(f"the disks of {mount.fstype} '{mount.source}' were not "
                                        f"checked, because only {mount.fstype} knows them")
        return self._chain

    def from_devices(self, numbers: list[str]) -> Chain:
        """Return these devices, and those under them."""
        self._chain.numbers = numbers
        for number in numbers:
            self._visit_device(number, 0)
        self._check_dead_disks()
        return self._chain

    def _check_dead_disks(self) -> None:
        """Record a fault only if all disks are dead, because a mirror survives the loss of one."""
        are_all_dead = 0 < len(self._dead_disks) == self._disk_count
        if are_all_dead and self._chain.maps:
            self._chain.faults.append(DiskFault("; ".join(self._dead_disks), PATH_REMEDY, True))
        elif are_all_dead:
            self._add_fault("; ".join(self._dead_disks),
                            "find the cause in the kernel log, reconnect the disk, and mount it "
                            "again")
        else:
            self._chain.warnings.extend(f"{dead}; other disks remain" for dead in self._dead_disks)

    def _device_numbers(self, mount: Mount) -> list[str]:
        """Return the numbers of the devices that hold a file system."""
        # Major number 0 (btrfs, for example) is not a real device, so use the mount's source then.
        if not mount.device.startswith("0:"):
            return [mount.device]
        number = device_number(self._machine, mount.source)
        if not number:
            self._add_fault(f"its device {mount.source} is gone",
                            "find the cause in the kernel log, and mount it again")
            return []
        return _btrfs_members(self._machine, number) if mount.fstype == "btrfs" else [number]

    def _add_fault(self, reason: str, remedy: str) -> None:
        """Record why the mount is unusable."""
        self._chain.faults.append(DiskFault(reason, remedy))

    def _visit_device(self, number: str, depth: int) -> None:
        """Describe a device, and continue with the devices that it consists of."""
        if number in self._seen:
            return
        self._seen.add(number)
        base = f"{NUMBERS}/{number}"
        link = self._machine.files.link(base)
        if not link:
            if not self._machine.files.names(NUMBERS):
                raise errors.Failed(f"cannot identify block device {number}: {NUMBERS} is empty",
                                    remedy="mount /sys")
            self._add_fault(f"its device {number} is gone", "find the cause in the kernel log, "
                            "unmount the file system, and mount it again")
            return
        parent, name = link.split("/")[-2:]
        # A disk's parent directory is "block" or, for NVMe, the directory of its controller.
        is_partition = parent != "block" and read_sys_file(self._machine, f"{base}/partition") != ""
        state = state_of(self._machine, base, link, name, is_partition)
        self._chain.names.append(f"{name} ({state.words})" if state.words else name)
        self._chain.warnings.extend(state.warnings)
        if state.words in SAN_KINDS:
            self._chain.san_paths.append(name)
        if name.startswith("dm-") and is_map(self._machine, name):
            self._chain.maps.append(name)
        if depth == 0:
            self._chain.damage = find_filesystem_errors(self._machine, name) or self._chain.damage
        if depth == 0 and read_sys_file(self._machine, f"{base}/ro") == "1":
            self._add_fault(f"its device {name} is read-only",
                            "look for its errors in the kernel log; a DRBD device must be "
                            "primary here")
        if state.words == MEMORY and mounts.MEMORY not in self._kinds:
            self._add_fault(f"{name} is in memory and loses its data without power", "use a disk")
        if depth >= MAX_DEPTH:
            self._add_fault(f"more than {MAX_DEPTH} devices are stacked under {name}",
                            "check them with 'lsblk --inverse'")
        elif is_partition:
            self._visit_device(read_sys_file(self._machine, f"{NAMES}/{parent}/dev"), depth + 1)
        elif name.startswith("loop"):
            self._visit_backing_file(base, name, depth)
        elif not self._visit_components(base, name, depth, virtual=VIRTUAL in link,
                                        needs_slaves=name.startswith("dm-")
                                        or state.words in _COMPOSITE_KINDS):
            self._disk_count += 1
            if state.dead:
                self._dead_disks.append(f"{name} {state.dead}")

    def _visit_components(self, base: str, name: str, depth: int, *, virtual: bool,
                          needs_slaves: bool
                          ) -> bool:
        """Continue with the components of a device. Return False if it has none.

        virtual: True if the device is not hardware.
        needs_slaves: True if it must have components.
        """
        # Hardware has no components.
        slaves = self._machine.files.names(f"{base}/slaves") if virtual else []
        for slave in slaves:
            number = read_sys_file(self._machine, f"{base}/slaves/{slave}/dev")
            if number:
                self._visit_device(number, depth + 1)
            else:
                self._disk_count += 1
                self._dead_disks.append(f"{slave}, a component of {name}, is gone")
        if name in self._chain.maps and not slaves:     # Fibre Channel removes a lost path
            self._chain.faults.append(DiskFault(f"{name} has no path", PATH_REMEDY, True))
        elif needs_slaves and not slaves:
            self._add_fault(f"{name} has no underlying disk",
                            "check it with 'lsblk' and 'dmsetup table'")
        return bool(slaves)

    def _visit_backing_file(self, base: str, name: str, depth: int) -> None:
        """Continue with the mount that holds a loop device's backing file. It must be local."""
        file = read_sys_file(self._machine, f"{base}/loop/backing_file")
        if not file.startswith("/") or file.endswith(REMOVED):
            self._add_fault(f"the backing file of {name} is gone: {file or 'it has none'}",
                            BACKING_FILE_REMEDY)
            return
        # The path comes from the kernel, so it contains no links.
        mount = self._table.find(file)
        kind = mounts.kind_of(mount.fstype)
        self._chain.names.append(f"'{file}' on {mount.fstype} {mount.source}")
        if not mounts.is_local(mount) or kind is mounts.MEMORY and kind not in self._kinds:
            self._add_fault(f"the backing file of {name}, '{file}', is on {mount.fstype} "
                            f"'{mount.source}' at '{mount.mount_point}', which is {kind.words}",
                            BACKING_FILE_REMEDY)
        elif kind in (mounts.DISK, mounts.CLUSTER):
            for number in self._device_numbers(mount):
                self._visit_device(number, depth + 1)


def _btrfs_members(machine: Machine, number: str) -> list[str]:
    """Return the numbers of all devices in the btrfs file system that uses the given device."""
    name = device_name(machine, number)
    for uuid in machine.files.names("/sys/fs/btrfs"):
        directory = f"/sys/fs/btrfs/{uuid}/devices"
        members = machine.files.names(directory)
        if name in members:
            return [read_sys_file(machine, f"{directory}/{member}/dev") or member
                    for member in members]
    return [number]


def _link_target(path: str, target: str) -> str:
    """Return the target of a link in /dev as an absolute path. ".." is resolved textually."""
    parts = [] if target.startswith("/") else path.split("/")[1:-1]
    for part in target.split("/"):
        if part == "..":
            parts = parts[:-1]
        elif part not in ("", "."):
            parts.append(part)
    return "/" + "/".join(parts)


# The kind and the state of one block device

# The kinds of devices by their path in /sys/devices, by name, and by device mapper UUID.
_KINDS_BY_PATH = (("/session", "iSCSI"), ("/rport-", "Fibre Channel"), ("/end_device-", "SAS"),
                  ("/usb", "USB"), ("/virtio", "virtio"), ("/vbd-", "Xen"), ("/ata", "SATA"))

_KINDS_BY_NAME = (("drbd", "DRBD"), ("nbd", NBD), ("rbd", "Ceph RBD"), ("loop", "loop"),
                  ("md", "md"),
                  ("bcache", "bcache"), ("zram", MEMORY), ("ram", MEMORY), ("zd", "ZFS volume"),
                  ("sr", "optical disk"), ("ubd", "user-mode Linux"))

_KINDS_BY_DM_UUID = (("LVM-", "LVM"), ("CRYPT-", "encrypted"), ("mpath-", "multipath"))

_DEAD_STATES = ("offline", "transport-offline", "cancel", "deleted", "dead", "deleting",
                "deleting (no IO)")
"""The kernel's states for a disk that fails each request, for both SCSI (scsi_sysfs.c)
and NVMe (nvme/host/sysfs.c). "blocked" and "connecting" are temporary."""

_WORKING_STATES = ("", "running", "created", "live", "new", "Connected", "Reconfigured")
"""The states of a working disk. The last two are Xen's (xenbus_probe.c)."""


class DeviceState(NamedTuple):
    """The kind and the state of a block device.

    words: a description of its kind; "" for a plain disk.
    dead: why it can be neither read nor written; "" if it is working.
    warnings: messages for the administrator.
    """

    words: str
    dead: str = ""
    warnings: Sequence[str] = ()


def state_of(machine: Machine, base: str, link: str, name: str, partition: bool) -> DeviceState:
    """Return the kind and the state of a block device.

    base: its directory in NUMBERS, which is a symbolic link.
    link: the target of that link in /sys/devices.
    partition: True if the device is a partition; its disk is then checked next.
    """
    if partition:
        return DeviceState("")
    description = _kind(machine, base, link, name)
    dead = ""
    warnings = []
    # Only a virtual device can be left with size 0. Removed hardware disappears from /sys.
    if VIRTUAL in link and read_sys_file(machine, f"{base}/size") == "0":
        dead = "has size 0: nothing is attached to it"
    if description == NBD:
        warnings.append(f"{name} is a network block device: writes fail or block while its server "
                        "is down")
    state = read_sys_file(machine, f"{base}/device/state")
    if state in _DEAD_STATES:
        dead = f"is {state}"
    elif state not in _WORKING_STATES:
        warnings.append(f"{name} is not responding at the moment: it is {state}")
    if name.startswith("dm-") and read_sys_file(machine, f"{base}/dm/suspended") == "1":
        warnings.append(f"{name} is suspended: writes to it wait until it is resumed "
                        "('dmsetup info')")
    return DeviceState(description, dead, warnings)


def _kind(machine: Machine, base: str, link: str, name: str) -> str:
    """Return the kind of a whole device, for display; "" for a plain disk."""
    if name.startswith("dm-"):
        uuid = read_sys_file(machine, f"{base}/dm/uuid")
        label = read_sys_file(machine, f"{base}/dm/name")
        for prefix, words in _KINDS_BY_DM_UUID:
            # kpartx adds the prefix "part1-" to the UUID of the whole device.
            if uuid.startswith(prefix) or uuid.partition("-")[2].startswith(prefix):
                return f"{words} {label}".rstrip()
        return f"device mapper {label}".rstrip()
    if name.startswith("nvme"):
        transport = read_sys_file(machine, f"{base}/device/transport")
        return f"NVMe over {transport}" if transport not in ("", "pcie") else "NVMe"
    for prefix, words in _KINDS_BY_NAME:
        if name.startswith(prefix) and name[len(prefix):len(prefix) + 1].isdigit():
            return words
    for part, words in _KINDS_BY_PATH:
        if part in link:
            return words
    return ""


def is_map(machine: Machine, name: str) -> bool:
    """Return True if a device ("dm-0") is a multipath map."""
    return read_sys_file(machine, f"{NAMES}/{name}/dm/uuid").startswith("mpath-")


def device_name(machine: Machine, number: str) -> str:
    """Return the kernel's name for a device ("sdb1"); "" if no device has this number."""
    return machine.files.link(f"{NUMBERS}/{number}").rpartition("/")[2]


def error_count(machine: Machine, name: str) -> int:
    """Return how many errors ext4 has recorded on a device ("sdb1") since the last fsck."""
    count = read_sys_file(machine, f"{EXT4}/{name}/errors_count") if name else ""
    return int(count) if count.isdecimal() else 0


def find_filesystem_errors(machine: Machine, name: str) -> str:
    """Return a message if ext4 has recorded errors on a device ("sdb1"), else ""."""
    count = error_count(machine, name)
    return (f"the file system on {name} has recorded errors ({count} since its last check), and "
            "may be losing mail") if count else ""


def read_sys_file(machine: Machine, path: str) -> str:
    """Read a small file in /sys, without its final newline; "" if it is missing or unreadable."""
    return machine.files.text(path, 8192).rstrip("\n")
