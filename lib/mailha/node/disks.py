# SPDX-License-Identifier: GPL-2.0-or-later
"""What a mount stands on: from its source down to the disks, each by /proc and /sys alone.

/sys/dev/block has every block device of the machine by its number. Below it `slaves` names what a
device of the device mapper, of md or of bcache is made of, and `loop/backing_file` the file of a
loop device, which lies on a mount again. The kernel's own names and the place of a device in
/sys/devices show how it is connected: a SCSI disk below "session3" came by iSCSI, one below
"rport-1:0-0" by Fibre Channel. No device is opened and no file system is touched. lsblk knows too
little of this: neither where the file of a loop device lies, nor whether a disk is dead, suspended
or without its server.
"""

from __future__ import annotations

from typing import NamedTuple, Sequence

from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.node.mounts import Kind, Mount, Table

NUMBERS = "/sys/dev/block"
NAMES = "/sys/class/block"
DEV = "/dev/"
EXT4 = "/sys/fs/ext4"
"""It has a directory for each ext4 that is mounted anywhere on this node."""

REPAIR = "stop the mail, unmount it on every node, and check it with 'fsck -f'"
"""What to do about errors that a file system has recorded."""

VIRTUAL = "/devices/virtual/"
"""In the path in /sys of a device without hardware of its own."""

MOST_LINKS = 10
"""Symbolic links from a name in /dev to the device; udev makes one."""

DEEPEST = 16
"""Devices on each other; a volume in a loop file on a volume in a loop file has eight."""

REMOVED = " (deleted)"
"""What the kernel appends to the path of an open file that has been removed."""

NO_FILE = "mount the disk itself, not a file"
"""The remedy for whatever is wrong with the file of a loop device."""

# Kinds of devices that are treated in a special way.
MEMORY = "memory"
NBD = "network block device"

_COMPOSED = ("md", "bcache")
"""Kinds of devices that are made of others, as all those of the device mapper are."""


class Chain:
    """The devices under a mount.

    names: from the mount's own device down, for an administrator: "dm-0 (LVM vg-mail)", "sdb1",
    "sdb (iSCSI)". numbers: of the devices that the file system itself knows: "8:17". faults: why
    it is unfit, the most important first. damage: what the file system itself has recorded of
    its errors, "" for none. warnings: what an administrator should know.
    """

    def __init__(self) -> None:
        self.names: list[str] = []
        self.numbers: list[str] = []
        self.faults: list[DiskFault] = []
        self.damage = ""
        self.warnings: list[str] = []


class DiskFault(NamedTuple):
    """Why a mount does not stand on what it should.

    reason: what was found, as the end of a sentence that begins with the path and its mount.
    """

    reason: str
    remedy: str


def follow(machine: Machine, table: Table, mount: Mount, kinds: Sequence[Kind]) -> Chain:
    """Follow the devices under a mount whose type is accepted.

    table: our own mounts, where files of loop devices lie. kinds: the file systems on which such a
    file may lie. Raises errors.Failed where /sys cannot be read at all.
    """
    return _Walk(machine, table, kinds).from_mount(mount)


def number_of(machine: Machine, device: str) -> str:
    """Return the number ("8:17") of a block device by its path, "" if there is none such.

    device: "/dev/sdb1", "/dev/mapper/vg-mail", "/dev/disk/by-uuid/...". /dev is the kernel's own
    file system and never waits. Raises errors.Failed for a link that cannot be read.
    """
    path = device
    for _ in range(MOST_LINKS):
        if not path.startswith(DEV):
            return ""
        target = machine.files.link(path)
        if not target:
            break
        path = _joined(path, target)
    # The kernel writes the slash of a name such as cciss/c0d0 as an exclamation mark.
    number = text(machine, f"{NAMES}/{path[len(DEV):].replace('/', '!')}/dev")
    # Without udev, /dev/mapper/vg-mail is a device file of its own, and no link to /dev/dm-0.
    return number or machine.files.block_device(path)


class _Walk:
    """One walk down; what it finds is collected in a Chain."""

    def __init__(self, machine: Machine, table: Table, kinds: Sequence[Kind]) -> None:
        self._machine = machine
        self._table = table
        self._kinds = kinds
        self._chain = Chain()
        self._seen: set[str] = set()
        self._leaves = 0
        self._dead: list[str] = []

    def from_mount(self, mount: Mount) -> Chain:
        """Return the devices under a mount; see :func:`follow`."""
        kind = mounts.kind_of(mount.fstype)
        if kind in (mounts.DISK, mounts.CLUSTER):
            self._chain.numbers = self._numbers(mount)
            for number in self._chain.numbers:
                self._device(number, 0)
            self._judge_disks()
        elif kind is mounts.POOL:
            self._chain.names.append(f"{mount.fstype} {mount.source}")
            self._chain.warnings.append(f"the disks of {mount.fstype} '{mount.source}' are known "
                                        f"to {mount.fstype} alone and were not looked at")
        return self._chain

    def _judge_disks(self) -> None:
        """Count dead disks as a fault only if no other is left: a mirror works without one."""
        if self._dead and len(self._dead) == self._leaves:
            self._fault("; ".join(self._dead), "see the kernel's log for what happened to it, "
                        "connect it, and mount it again")
        else:
            self._chain.warnings.extend(f"{dead}; other disks are left" for dead in self._dead)

    def _numbers(self, mount: Mount) -> list[str]:
        """Return the numbers of the devices that a file system names as its own."""
        if not mount.device.startswith("0:"):
            return [mount.device]
        number = number_of(self._machine, mount.source)
        if not number:
            self._fault(f"its device {mount.source} is gone",
                        "see the kernel's log for what happened to it, and mount it again")
            return []
        return _members(self._machine, number) if mount.fstype == "btrfs" else [number]

    def _fault(self, reason: str, remedy: str) -> None:
        """Record why the mount is unfit."""
        self._chain.faults.append(DiskFault(reason, remedy))

    def _device(self, number: str, depth: int) -> None:
        """Describe a device and go on to what it is made of."""
        if number in self._seen:
            return
        self._seen.add(number)
        base = f"{NUMBERS}/{number}"
        link = self._machine.files.link(base)
        if not link:
            if not self._machine.files.names(NUMBERS):
                raise errors.Failed(f"cannot tell what block device {number} is: {NUMBERS} is "
                                    "empty", remedy="mount /sys")
            self._fault(f"its device {number} is gone", "see the kernel's log for what happened to "
                        "it, unmount what is mounted from it, and mount it again")
            return
        parent, name = link.split("/")[-2:]
        # A disk is in a directory "block", or, as NVMe, in that of its controller.
        partition = parent != "block" and text(self._machine, f"{base}/partition") != ""
        state = state_of(self._machine, base, link, name, partition)
        self._chain.names.append(f"{name} ({state.words})" if state.words else name)
        self._chain.warnings.extend(state.warnings)
        if depth == 0:
            self._chain.damage = damage(self._machine, name) or self._chain.damage
        if depth == 0 and text(self._machine, f"{base}/ro") == "1":
            self._fault(f"its device {name} is read-only",
                        "see the kernel's log for errors of it; a DRBD must be primary here")
        if state.words == MEMORY and mounts.MEMORY not in self._kinds:
            self._fault(f"{name} is kept in memory and lost with the power", "use a disk")
        if depth >= DEEPEST:
            self._fault(f"more than {DEEPEST} devices lie on each other under {name}",
                        "look at them with 'lsblk --inverse'")
        elif partition:
            self._device(text(self._machine, f"{NAMES}/{parent}/dev"), depth + 1)
        elif name.startswith("loop"):
            self._loop(base, name, depth)
        elif not self._slaves(base, name, depth, virtual=VIRTUAL in link,
                              must=name.startswith("dm-") or state.words in _COMPOSED):
            self._leaves += 1
            if state.dead:
                self._dead.append(f"{name} {state.dead}")

    def _slaves(self, base: str, name: str, depth: int, *, virtual: bool, must: bool) -> bool:
        """Go on to the devices of which this one is made; return False if there are none.

        virtual: whether it has no hardware of its own. must: whether it has to be made of others.
        """
        # Hardware is made of nothing.
        slaves = self._machine.files.names(f"{base}/slaves") if virtual else []
        for slave in slaves:
            number = text(self._machine, f"{base}/slaves/{slave}/dev")
            if number:
                self._device(number, depth + 1)
            else:
                self._leaves += 1
                self._dead.append(f"{slave}, of which {name} is made, is gone")
        if must and not slaves:
            self._fault(f"{name} is made of no disk at all", "look at it with 'lsblk' and "
                        "'dmsetup table'")
        return bool(slaves)

    def _loop(self, base: str, name: str, depth: int) -> None:
        """Go on to what the file of a loop device lies on. It must lie on no server."""
        file = text(self._machine, f"{base}/loop/backing_file")
        if not file.startswith("/") or file.endswith(REMOVED):
            self._fault(f"the file of its device {name} is gone: {file or 'it has none'}", NO_FILE)
            return
        # The kernel gives the path, so there are no links in it.
        mount = self._table.find(file)
        kind = mounts.kind_of(mount.fstype)
        self._chain.names.append(f"'{file}' on {mount.fstype} {mount.source}")
        if not mounts.is_local(mount) or kind is mounts.MEMORY and kind not in self._kinds:
            self._fault(f"the file of its device {name}, '{file}', lies on {mount.fstype} "
                        f"'{mount.source}' at '{mount.mount_point}', which is {kind.words}",
                        NO_FILE)
        elif kind in (mounts.DISK, mounts.CLUSTER):
            for each in self._numbers(mount):
                self._device(each, depth + 1)


def _members(machine: Machine, number: str) -> list[str]:
    """Return the numbers of all devices of the btrfs of which one device has this number."""
    name = name_of(machine, number)
    for identity in machine.files.names("/sys/fs/btrfs"):
        directory = f"/sys/fs/btrfs/{identity}/devices"
        members = machine.files.names(directory)
        if name in members:
            return [text(machine, f"{directory}/{member}/dev") or member for member in members]
    return [number]


def _joined(path: str, target: str) -> str:
    """Return where a link at path leads; both are below /dev, where ".." means what it says."""
    parts = [] if target.startswith("/") else path.split("/")[1:-1]
    for part in target.split("/"):
        if part == "..":
            parts = parts[:-1]
        elif part not in ("", "."):
            parts.append(part)
    return "/" + "/".join(parts)


# What one block device is, and whether it answers

# The kinds of devices by their place in /sys/devices, by name and by identity in the device mapper.
_PLACES = (("/session", "iSCSI"), ("/rport-", "Fibre Channel"), ("/end_device-", "SAS"),
           ("/usb", "USB"), ("/virtio", "virtio"), ("/vbd-", "Xen"), ("/ata", "SATA"))

_NAMES = (("drbd", "DRBD"), ("nbd", NBD), ("rbd", "Ceph RBD"), ("loop", "loop"), ("md", "md"),
          ("bcache", "bcache"), ("zram", MEMORY), ("ram", MEMORY), ("zd", "ZFS volume"),
          ("sr", "optical disk"), ("ubd", "user-mode Linux"))

_MAPPED = (("LVM-", "LVM"), ("CRYPT-", "encrypted"), ("mpath-", "multipath"))

_DEAD = ("offline", "transport-offline", "cancel", "deleted", "dead", "deleting",
         "deleting (no IO)")
"""The kernel's words for a disk that does not come back by itself: SCSI's (scsi_sysfs.c) and NVMe's
(nvme/host/sysfs.c). "blocked" and "connecting" pass by themselves."""

_ALIVE = ("", "running", "created", "live", "new", "Connected", "Reconfigured")
"""The last two are Xen's (xenbus_probe.c)."""


class DeviceState(NamedTuple):
    """What a block device is, and how it is.

    words: its kind, "" for a plain disk. dead: what is wrong if it can neither read nor write, ""
    if it can. warnings: for an administrator.
    """

    words: str
    dead: str = ""
    warnings: Sequence[str] = ()


def state_of(machine: Machine, base: str, link: str, name: str, partition: bool) -> DeviceState:
    """Return what a block device is, and how it is.

    base: its directory by number. link: where that leads in /sys/devices. partition: whether it is
    a part of another device, which is looked at next.
    """
    if partition:
        return DeviceState("")
    words = _kind(machine, base, link, name)
    dead = ""
    warnings = []
    # Hardware that is gone takes its directory with it.
    if VIRTUAL in link and text(machine, f"{base}/size") == "0":
        dead = "has no size: nothing is connected to it"
    if words == NBD:
        warnings.append(f"{name} is a network block device: while its server is away, writes fail "
                        "or wait")
    state = text(machine, f"{base}/device/state")
    if state in _DEAD:
        dead = f"is {state}"
    elif state not in _ALIVE:
        warnings.append(f"{name} does not answer at the moment: it is {state}")
    if name.startswith("dm-") and text(machine, f"{base}/dm/suspended") == "1":
        warnings.append(f"{name} is suspended: writes to it wait until it is resumed "
                        "('dmsetup info')")
    return DeviceState(words, dead, warnings)


def _kind(machine: Machine, base: str, link: str, name: str) -> str:
    """Return the kind of a whole device in words; "" if it is a disk like any other."""
    if name.startswith("dm-"):
        identity = text(machine, f"{base}/dm/uuid")
        label = text(machine, f"{base}/dm/name")
        for prefix, words in _MAPPED:
            # kpartx puts "part1-" before the identity of the whole.
            if identity.startswith(prefix) or identity.partition("-")[2].startswith(prefix):
                return f"{words} {label}".rstrip()
        return f"device mapper {label}".rstrip()
    if name.startswith("nvme"):
        transport = text(machine, f"{base}/device/transport")
        return f"NVMe over {transport}" if transport not in ("", "pcie") else "NVMe"
    for prefix, words in _NAMES:
        if name.startswith(prefix) and name[len(prefix):len(prefix) + 1].isdigit():
            return words
    for part, words in _PLACES:
        if part in link:
            return words
    return ""


def name_of(machine: Machine, number: str) -> str:
    """Return the kernel's name of a device ("sdb1"), "" if there is none of that number."""
    return machine.files.link(f"{NUMBERS}/{number}").rpartition("/")[2]


def error_count(machine: Machine, name: str) -> int:
    """Return how many errors ext4 has recorded on a device ("sdb1") since the last fsck."""
    count = text(machine, f"{EXT4}/{name}/errors_count") if name else ""
    return int(count) if count.isdecimal() else 0


def damage(machine: Machine, name: str) -> str:
    """Return a message if ext4 has recorded errors on a device ("sdb1"), else ""."""
    count = error_count(machine, name)
    return (f"the file system on {name} has recorded errors ({count} since its last check), and "
            "may be losing mail") if count else ""


def text(machine: Machine, path: str) -> str:
    """Return a small file of /sys without its line end; "" if it is not there or not readable."""
    try:
        return machine.files.read(path, 8192).decode("utf-8", "surrogateescape").rstrip("\n")
    except OSError:
        return ""
