# SPDX-License-Identifier: GPL-2.0-or-later
"""Tell the file systems that stay with a node from those that the cluster mounts."""

from __future__ import annotations

import os

from mailha.cluster import disks
from mailha.cluster.cib import Cib, all_resources
from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.machine import Machine
from mailha.node.mounts import Mount, is_within
from mailha.services import contents
from mailha.site.inventory.places import is_volume


class OwnDisks:
    """The mounts of this node. Use it in a child, because it reads links. Raises errors.Failed."""

    def __init__(self, machine: Machine, cib: Cib) -> None:
        self._machine = machine
        self._table = mounts.mounts(machine)
        self._direct_directories: dict[str, bool] = {}
        named = [*contents.directories(machine), *_mount_points(cib)]
        resolved = [self.resolve(path) for path in named if os.path.isabs(path)]
        self._moving = [*filter(None, resolved), *self._table.barriers]
        self._mail_disks = {mount.device for mount in self._table if self._is_moving(mount, cib)}
        self._mail_disks.discard(self._table.find("/").device)

    def _is_moving(self, mount: Mount, cib: Cib) -> bool:
        if mount.fstype == "zfs":
            pools = [pool.value("pool") for pool in all_resources(cib) if pool.type == "ZFS"]
            if mount.source.partition("/")[0] in pools:
                return True
        return mount.mount_point in self._moving

    def resolve(self, path: str) -> str:
        """Return a path without links; "" if it leads to a file server, or into a loop."""
        try:
            real = paths.follow(self._table, path, self._is_harmless, self._read_link)
        except errors.Failed:
            return ""
        return real if self._is_harmless(self._table.find(real)) else ""

    def is_direct(self, path: str) -> bool:
        """Return True if neither a link nor a file server lies on the way to a path."""
        directory = os.path.dirname(path)
        if directory not in self._direct_directories:
            self._direct_directories[directory] = self.resolve(directory) == directory
        return self._direct_directories[directory] and self._is_harmless(self._table.find(path))

    def _read_link(self, path: str) -> str:
        return os.readlink(self._machine.root + path)

    def _is_harmless(self, mount: Mount) -> bool:
        return mount.mount_point == "/" or mounts.is_local(mount)

    def mount_point(self, path: str) -> str:
        """Return the mount point above a path without links."""
        return self._table.find(path).mount_point

    def is_on_mail_disk(self, path: str) -> bool:
        """Return True if a path without links lies on a disk that the cluster has mounted."""
        return self._table.find(path).device in self._mail_disks

    def is_on_disk(self, path: str) -> bool:
        """Return True if a path without links lies on a disk that stays with this node."""
        mount = self._table.find(path)
        is_disk = mount.mount_point == "/" or is_volume(mount)
        return is_disk and mount.device not in self._mail_disks

    def is_workspace(self, path: str) -> bool:
        """Return True if a path without links lies on such a disk or in memory, in either role."""
        is_in_memory = mounts.kind_of(self._table.find(path).fstype) == mounts.MEMORY
        return (is_in_memory or self.is_on_disk(path)) and not is_within(path, self._moving)


def _mount_points(cib: Cib) -> list[str]:
    """Return the directories of the Filesystem resources and of systemd's mount units."""
    points = [disk.value("directory") for disk in disks.filesystems(cib)]
    for resource in all_resources(cib):
        if resource.standard == "systemd" and resource.type.endswith(".mount"):
            name = resource.type.removesuffix(".mount")
            points.append("/" + name.replace("-", "/").replace(r"\x2d", "-"))
    return points
