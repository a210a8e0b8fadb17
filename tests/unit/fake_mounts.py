# SPDX-License-Identifier: GPL-2.0-or-later
"""mount and umount for a fake machine, with bind mounts and mounts that cover one another."""

import itertools
import os

from mailha.node import mounts
from mailha.node.commands import ChildResult


class FakeMounts:
    """Keeps the machine's mount table. No mount propagates.

    fstab: the device of each mount point.
    options: those that a remount has added, by mount point.
    is_busy: returns True for a mount point that only a lazy unmount can remove.
    """

    def __init__(self, machine):
        self._machine = machine
        self._numbers = itertools.count(100)
        self.fstab, self.options = {}, {}
        self.is_busy = lambda point: False
        machine.children.answer(["mount"], function=self._mount)
        machine.children.answer(["umount"], function=self._umount)
        machine.children.answer(["findmnt", "--fstab", "--mountpoint"], function=self._findmnt)

    def add(self, point, source="/dev/drbd0", kind="ext4"):
        """Mount a new file system."""
        self._append(point, f"8:{next(self._numbers)}", "/", kind, source)

    def bind(self, source, point):
        mount = self._table().find(source)
        inside = os.path.join(mount.root, os.path.relpath(source, mount.mount_point))
        self._append(point, mount.device, os.path.normpath(inside), mount.fstype, mount.source)

    def shows(self, path):
        """Return where a write to the path goes, as "SOURCE:PATH"."""
        mount = self._table().find(path)
        inside = os.path.join(mount.root, os.path.relpath(path, mount.mount_point))
        return f"{mount.source}:{os.path.normpath(inside)}"

    def points(self):
        return sorted(mount.mount_point for mount in self._table() if mount.mount_point != "/")

    def remove(self, point):
        """Unmount lazily."""
        table = self._table()
        gone = {mount.identifier for mount in [table.find(point), *table.below(point)]}
        self._write([line for line in self._lines() if int(line.split()[0]) not in gone])

    def _lines(self):
        return self._machine.files.read(mounts.TABLE).decode().splitlines(keepends=True)

    def _write(self, lines):
        self._machine.files.put(mounts.TABLE, "".join(lines).encode())

    def _table(self):
        # The kernel treats a barrier as any other mount.
        return mounts.MountTable("".join(self._lines()).replace(mounts.BARRIER, "barrier").encode())

    def _append(self, point, device, root, kind, source):
        parent = self._table().find(point).identifier
        line = f"{next(self._numbers)} {parent} {device} {root} {point} rw - {kind} {source} rw\n"
        self._write([*self._lines(), line])

    def _mount(self, ran):
        source, point = ran.argv[-2:]
        if "--rbind" in ran.argv:
            nested = self._table().below(source)
            self.bind(source, point)
            for mount in nested:
                place = point + mount.mount_point.removeprefix(source)
                self._append(place, mount.device, mount.root, mount.fstype, mount.source)
        elif "--bind" in ran.argv:
            self.bind(source, point)
        elif ran.argv[1:3] == ["-t", "tmpfs"]:
            self.add(point, source, "tmpfs")
        elif source == "--target":
            self.add(point, self.fstab[point])
        elif ran.argv[-5:-2] == ["-o", "remount,bind", "-o"]:
            self.options[point] = source
        else:
            assert source == "--make-shared", ran.argv
        return ChildResult(0, b"", b"")

    def _umount(self, ran):
        error = b""
        for point in (word for word in ran.argv[1:] if not word.startswith("-")):
            if self._table().find(point).mount_point != point:
                error = b"not mounted"
            elif "--lazy" not in ran.argv and (self.is_busy(point) or self._table().below(point)):
                error = b"target is busy"
            else:
                self.remove(point)
        return ChildResult(32 if error else 0, b"", error)

    def _findmnt(self, ran):
        device = self.fstab.get(ran.argv[-1], "")
        return ChildResult(0 if device else 1, device.encode(), b"")
