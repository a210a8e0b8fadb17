# SPDX-License-Identifier: GPL-2.0-or-later
"""Test whether this node can read a shared disk, and which disk that is.

The standby never uses its disk, so a changed zone, VLAN or ACL would show only at the failover. A
read of a multipath map without a path cannot be killed. So /sys and multipathd are asked first, and
a child reads while it holds a lock. Later children wait for that lock, where they can be killed.
"""

from __future__ import annotations

import fcntl
import mmap
import os
import re
import uuid
from dataclasses import dataclass, field

from mailha.common import errors
from mailha.node import disks
from mailha.node.commands import ChildFailed, ChildTimedOut
from mailha.node.disks import read_sys_file
from mailha.node.machine import Machine

TIMEOUT = 5.0

LOCK = "/run/mailha/disk-read"
"""Contains the device that the holder of the lock is reading."""

SHOW_PATHS = ["multipathd", "show", "paths", "raw", "format", "%d %t %T"]
"""Prints the name of each path, its state in the map, and the result of its last test."""

SHOW_MAPS = ["multipathd", "show", "maps", "raw", "format", "%d %Q"]
"""Prints the name of each map, and how long it queues without a path: "on" (without a limit), "off"
or "-" (not at all), "12 chk" (for so many path checks), or "7 sec" (the rest of that time)."""

READ_SIZE = 68 << 10

SUPERBLOCKS = ((b"XFSB", 0, 32), (b"\x53\xef", 1080, 1128), (b"_BHRfS_M", 65600, 65568))
"""The magic number of XFS, ext4 and Btrfs, its offset, and that of the UUID. blkid is not used,
because it reads from the cache."""


@dataclass
class DiskAccess:
    """What a node sees of a shared disk.

    problem: why the disk cannot be read, or "".
    size: in bytes.
    uuid: that of the file system; "" if there is none, or if its type is unknown.
    luns: the WWIDs of the SAN disks below it. A snapshot has the same UUID, but another WWID.
    paths, lost_paths: the kernel's names of all paths to these disks, and of the failed ones.
    queue_limit: what SHOW_MAPS prints for a map that would fail its requests, or "".
    """

    problem: str = ""
    size: int = 0
    uuid: str = ""
    luns: list[str] = field(default_factory=list)
    paths: list[str] = field(default_factory=list)
    lost_paths: list[str] = field(default_factory=list)
    queue_limit: str = ""


def collect(machine: Machine, number: str, device: str, unknown: list[str]) -> DiskAccess:
    """Test a block device. Raises errors.Failed if that is impossible.

    number, device: for example "8:17", and the parameter of the Filesystem resource.
    unknown: gets the error if only multipathd fails.
    """
    chain = disks.follow_device(machine, number)
    sectors = read_sys_file(machine, f"{disks.NUMBERS}/{number}/size")
    access = DiskAccess(size=512 * int(sectors or 0), paths=chain.san_paths)
    wwids = {read_sys_file(machine, f"{disks.NAMES}/{name}/device/wwid") for name in access.paths}
    access.luns = sorted(wwids - {""})
    if chain.maps:
        with errors.recorded_in(unknown):
            _add_lost_paths(machine, chain.maps, access)
            _add_queue_limit(machine, chain.maps, access)
    # In a container, the backing file of a loop device is out of sight.
    faults = [fault for fault in chain.faults if fault.remedy != disks.BACKING_FILE_REMEDY]
    if faults:
        access.problem = faults[0].reason
    elif access.paths and set(access.paths) <= set(access.lost_paths):
        access.problem = "all its paths have failed"
    else:
        path = device if device.startswith(disks.DEV) else ""
        _read(machine, path or disks.DEV + disks.device_name(machine, number), access)
    return access


def _add_lost_paths(machine: Machine, maps: list[str], access: DiskAccess) -> None:
    """/sys is not enough: a path to a LUN that the SAN has withdrawn stays "running"."""
    paths = []
    for name in maps:
        paths += machine.files.names(f"{disks.NAMES}/{name}/slaves")
    output = os.fsdecode(machine.children.run(SHOW_PATHS, timeout=TIMEOUT).stdout)
    answers = dict(re.findall(r"(?m)^(\S+) ((?:active|failed|undef) .*)", output))
    if paths and answers.keys().isdisjoint(paths):
        raise errors.Failed(f"'multipathd show paths' does not show the state of {paths[0]}")
    for name, states in sorted(answers.items()):
        if name in paths and ("failed" in states or "faulty" in states):
            access.lost_paths.append(name)


def _add_queue_limit(machine: Machine, maps: list[str], access: DiskAccess) -> None:
    """multipath.conf is not enough: the built-in entry of an array overrides its defaults."""
    output = os.fsdecode(machine.children.run(SHOW_MAPS, timeout=TIMEOUT).stdout)
    answers = dict(re.findall(r"(?m)^(\S+) (on|off|-|\d+ chk|\d+ sec) *$", output))
    for name in maps:
        if name not in answers:
            raise errors.Failed(f"'multipathd show maps' does not show whether {name} queues")
        if answers[name] != "on":
            access.queue_limit = answers[name]


def _read(machine: Machine, device: str, access: DiskAccess) -> None:
    def read_disk() -> bytes:
        with open(os.open(machine.root + LOCK, os.O_WRONLY | os.O_CREAT, 0o600), "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            lock.truncate()
            print(device, end="", file=lock, flush=True)
            try:
                return b"+" + _read_uuid(machine.root + device).encode()
            except OSError as error:
                return f"-{error.strerror}".encode()

    machine.files.make_directory(os.path.dirname(LOCK))
    try:
        result = machine.children.bounded(read_disk, timeout=TIMEOUT).decode()
    except ChildTimedOut:
        if (waiting := machine.files.text(LOCK)) not in (device, ""):
            raise errors.Failed(f"{device} was not read: a read of {waiting} still waits") from None
        result = f"-a read has not ended within {TIMEOUT:g} s"
    except ChildFailed as error:
        raise errors.Failed(f"{device} was not read: {error.reason}") from None
    if result.startswith("+"):
        access.uuid = result[1:]
    else:
        access.problem = result[1:]


def _read_uuid(path: str) -> str:
    """Read from the disk itself. O_DIRECT needs a buffer that is aligned, as a mapping is."""
    with open(os.open(path, os.O_RDONLY | os.O_DIRECT), "rb", buffering=0) as disk:
        with mmap.mmap(-1, READ_SIZE) as buffer:
            disk.readinto(buffer)
            start = buffer[:]
    for magic, magic_offset, offset in SUPERBLOCKS:
        if start.startswith(magic, magic_offset):
            return str(uuid.UUID(bytes=start[offset : offset + 16]))
    return ""
