# SPDX-License-Identifier: GPL-2.0-or-later
"""A machine's mounts and block devices as a small tree of files, for Machine(root=...).

It simulates what a test cannot create: dm, md, nbd, DRBD, iSCSI, Fibre Channel, multipath, GFS2.
Names, links and contents are those of the kernel's /proc and /sys. Example::

    tree = StorageTree(tmp_path)
    tree.disk("sdb", "8:16", place="platform/host3/session1/target3:0:0/3:0:0:1")
    tree.partition("sdb", "sdb1", "8:17")
    tree.mount("/var/spool/cyrus", "ext4", "/dev/sdb1", device="8:17")
    check_path(tree, "/var/spool/cyrus")
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, Callable, Dict, List, Optional, Sequence

from mailha.node.commands import ChildMissing
from mailha.node.machine import Machine
from mailha.products.cyrus import storage_check
from mailha.products.cyrus.storage_check import Survey, Verdict
from mailha.products.cyrus.storage_rules import BLOCK, StoragePath, StorageRule


class NoChildren:
    """Runs the work of a child process in this process, because a fork would dominate the test."""

    def bounded(self, function: Callable[[], bytes], *, timeout: float) -> bytes:
        assert timeout > 0
        return function()

    def run(self, argv: Any, **more: Any) -> None:
        """No program is installed, and so no Pacemaker."""
        raise ChildMissing(f"cannot execute {argv[0]!r}", command=argv)


def check_path(tree: StorageTree, path: str = "/var/spool/cyrus", *, rule: StorageRule = BLOCK,
               survey: Optional[Survey] = None, **more: Any) -> Verdict:
    """Check a path. The default is the strictest rule."""
    return storage_check.check_path(survey or Survey(tree.machine), StoragePath(path, rule), **more)


def escaped(text: str) -> str:
    """Escape a text as the kernel does in its mount table."""
    for character in "\\ \t\n":
        text = text.replace(character, f"\\{ord(character):03o}")
    return text


class StorageTree:
    """The tree. machine: the Machine that uses it. Initially, ext4 on vda1 is mounted at /."""

    def __init__(self, directory: Path) -> None:
        self.root = directory
        # Resolve the directory, or its symbolic links would count as links of the machine.
        self.machine = Machine(os.path.realpath(directory))
        self.machine.children = NoChildren()        # type: ignore[assignment]
        self._lines: List[str] = []
        self._ids: Dict[str, int] = {}
        self._number = 20
        self._places: Dict[str, str] = {}
        self.disk("vda", "254:0", place="pci0000:00/0000:00:04.0/virtio1")
        self.partition("vda", "vda1", "254:1")
        self.mount("/", "ext4", "/dev/vda1", device="254:1")

    def write(self, path: str, text: str) -> None:
        """Create a file."""
        place = self.root / path.lstrip("/")
        place.parent.mkdir(parents=True, exist_ok=True)
        place.write_text(text)

    def link(self, path: str, target: str) -> None:
        """Create a symbolic link."""
        place = self.root / path.lstrip("/")
        place.parent.mkdir(parents=True, exist_ok=True)
        place.symlink_to(target)

    def directory(self, path: str) -> None:
        """Create a directory."""
        (self.root / path.lstrip("/")).mkdir(parents=True, exist_ok=True)

    def mount(self, point: str, fstype: str, source: str, *, device: str, root: str = "/",
              options: str = "rw,relatime", super_options: str = "rw", on: str = "",
              process: str = "self") -> None:
        """Mount a file system. on: the mount point of the parent mount, "" for the nearest one.

        A mount on an existing mount point hides the earlier mount.
        """
        above = on or next(place for place in _upwards(point) if place in self._ids or place == "/")
        self._number += 1
        parent = self._ids.get(above, 1)
        self._ids[point] = self._number
        self._lines.append(f"{self._number} {parent} {device} {root} {escaped(point)} {options} "
                           f"shared:1 - {fstype} {escaped(source)} {super_options}\n")
        self.write(f"/proc/{process}/mountinfo", "".join(self._lines))
        if not source.startswith(("fuse", "filer:")) and point not in ("/proc",):
            self.directory(point)

    def disk(self, name: str, number: str, *, place: str = "", size: int = 2048,
             read_only: bool = False, state: str = "", **files: str) -> None:
        """Add a block device.

        place: its parent below /sys/devices, "" for a virtual device. size: in sectors. state: the
        content of device/state. files: more files by path, with "__" for "/".
        """
        # An NVMe disk is in its controller's directory, not in a directory named "block".
        location = f"{place}/{name}" if name.startswith("nvme") else \
            f"{place}/block/{name}" if place else f"virtual/block/{name}"
        self._add(name, number, location, size, read_only)
        if state:
            self.write(f"/sys/devices/{location}/device/state", state + "\n")
        for path, text in files.items():
            self.write(f"/sys/devices/{location}/{path.replace('__', '/')}", text + "\n")

    def partition(self, disk: str, name: str, number: str) -> None:
        """Add a partition to a disk."""
        location = f"{self._places[disk]}/{name}"
        self._add(name, number, location, 1024, False)
        self.write(f"/sys/devices/{location}/partition", "1\n")

    def mapped(self, name: str, number: str, slaves: Sequence[str], *, identity: str = "",
               label: str = "", **more: str) -> None:
        """Add a device-mapper, md or bcache device on top of other devices."""
        files = {"dm__uuid": identity, "dm__name": label} if name.startswith("dm-") else {}
        self.disk(name, number, **{**files, **more})  # type: ignore[arg-type]
        for slave in slaves:
            self.link(f"/sys/devices/{self._places[name]}/slaves/{slave}",
                      str(Path(self.machine.root) / "sys/devices" / self._places[slave]))

    def loop(self, name: str, number: str, file: str) -> None:
        """Add a loop device. file: the backing file as the kernel names it, "" for none."""
        self.disk(name, number, **({"loop__backing_file": file} if file else {}))

    def node(self, path: str, target: str) -> None:
        """Create a link in /dev as udev does. target: for example "../../sdb1"."""
        self.link(path, target)

    def _add(self, name: str, number: str, location: str, size: int, read_only: bool) -> None:
        self._places[name] = location
        self.write(f"/sys/devices/{location}/dev", number + "\n")
        self.write(f"/sys/devices/{location}/size", f"{size}\n")
        self.write(f"/sys/devices/{location}/ro", f"{int(read_only)}\n")
        self.link(f"/sys/dev/block/{number}", f"../../devices/{location}")
        self.link(f"/sys/class/block/{name}", f"../../devices/{location}")


def _upwards(path: str) -> List[str]:
    """Return the path and every directory above it, the nearest first."""
    paths = [path]
    while path != "/":
        path = path.rpartition("/")[0] or "/"
        paths.append(path)
    return paths
