# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the disks that belong to a fencing-guard resource, and where they are mounted.

The fencing-guard resource ("the guard") is the first resource of a group. Its disks are those of
the Filesystem resources that start after it on the same node.

Cluster and network file systems are ignored, because they are designed to be mounted on several
nodes.
"""

from __future__ import annotations

import re
from typing import Iterable, NamedTuple

from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.cluster.constraints import on_same_node, started_after
from mailha.common import errors
from mailha.node import disks, mounts
from mailha.node.disks import read_sys_file
from mailha.node.machine import Machine
from mailha.node.mounts import Mount

FILESYSTEM = "ocf:heartbeat:Filesystem"

BLKID_TIMEOUT = 5.0

UDEV_LINKS = "/dev/disk/by-uuid"
"""Exists on each machine that runs udev."""


class HeldMount(NamedTuple):
    """A mount of one of the guard's disks, in any mount namespace.

    process: the pid of a process in that namespace, or "self" for our own namespace.
    """

    process: str
    mount: Mount


class GuardedDevices(NamedTuple):
    """The 'device' parameters of a guard's disks.

    possible: names that may belong to another disk on this node.
    """

    certain: list[str]
    possible: list[str]


def find_duplicate_mount(machine: Machine, cib: Cib, guard: str) -> errors.Degraded | None:
    """Return a warning if a second Filesystem resource could mount a guarded disk on another node.

    guard: the id of the fencing-guard resource.
    """
    colocated = on_same_node(cib, guard)
    other_filesystems = [resource for resource in filesystems(cib)
                         if resource.identifier not in colocated and not resource.is_stopped]
    for guarded in _filesystems_after(cib, guard) if other_filesystems else ():
        device = guarded.value("device")
        number = device_number(machine, device)
        for other in other_filesystems if device else ():
            names = other.possible("device")
            numbers = [device_number(machine, name) for name in names]
            if device in names or number and number in numbers:
                return errors.Degraded(
                    f"'{other.identifier}' and '{guarded.identifier}' mount the same disk, "
                    f"{device}, which is destroyed if two nodes mount it",
                    remedy=f"stop and delete '{other.identifier}', then check the file system")
    return None


def find_filesystem_errors(machine: Machine, cib: Cib, guard: str) -> errors.Degraded | None:
    """Return a warning if the file system on one of the guard's disks has recorded errors."""
    table = mounts.mounts(machine)
    directories = []
    for resource in _filesystems_after(cib, guard):
        directories += [name for name in resource.possible("directory") if name.startswith("/")]
    for directory in map(mounts.normalize_path, directories):
        mount = table.find(directory)
        if mount.mount_point != directory:
            continue
        reason = disks.find_filesystem_errors(machine, disks.device_name(machine, mount.device))
        if reason:
            return errors.Degraded(reason, remedy=disks.REPAIR_REMEDY)
    return None


def find_uncertain_device(cib: Cib, guard: str) -> errors.Degraded | None:
    """Return a warning if the configuration does not show which disk the guard must protect."""
    for resource in _filesystems_after(cib, guard):
        if resource.is_uncertain("device"):
            return errors.Degraded(
                f"the device of '{resource.identifier}' depends on a rule or a secret, so the "
                "guard may leave that disk mounted",
                remedy="use one name, such as UUID=..., or a rule with only '#uname eq NODE'")
    return None


def guarded_devices(cib: Cib, guard: str) -> GuardedDevices:
    """Return the devices of the Filesystem resources that start after a guard."""
    devices = GuardedDevices([], [])
    for resource in _filesystems_after(cib, guard):
        names = devices.possible if resource.is_uncertain("device") else devices.certain
        names.extend(resource.possible("device"))
    return devices


# Where the disks are mounted

def mounts_of(machine: Machine, device_numbers: Iterable[str]) -> list[HeldMount]:
    """Return all mounts of these devices: first in our mount namespace, then in the others."""
    held_mounts = []
    for process, *_ in processes_by_namespace(machine).values():
        try:
            held_mounts += [HeldMount(process, mount) for mount in mounts.mounts(machine, process)
                            if device_of(machine, mount) in device_numbers]
        except mounts.MountTableDamaged:
            if process == "self":
                raise
    return held_mounts


def processes_by_namespace(machine: Machine) -> dict[str, list[str]]:
    """Return the pids in each mount namespace. Our own comes first, and begins with "self"."""
    namespaces = {machine.files.link("/proc/self/ns/mnt"): ["self"]}
    for process in sorted(filter(str.isdigit, machine.files.names("/proc")), key=int):
        try:
            namespace = machine.files.link(f"/proc/{process}/ns/mnt")
        except errors.Failed:
            continue        # the process has just exited
        namespaces.setdefault(namespace, []).append(process)
    return namespaces


def device_of(machine: Machine, mount: Mount) -> str:
    """Return the number of the device that is mounted; "" unless it is a disk file system.

    For btrfs, the mount table shows a virtual number, so the number is looked up from the source
    path.
    """
    if mount.fstype == "btrfs":
        return disks.device_number(machine, mount.source)
    return mount.device if mounts.kind_of(mount.fstype) is mounts.DISK else ""


# Which disks belong to a guard

def _filesystems_after(cib: Cib, guard: str) -> list[Resource]:
    """Return the Filesystem resources that start after the guard and on the same node.

    The start order is derived from groups and order constraints. A resource that is not tied to
    this guard by a group or a colocation constraint belongs to a different guard.
    """
    colocated = on_same_node(cib, guard)
    after = started_after(cib, guard)
    return [resource for resource in filesystems(cib) if resource.identifier in colocated & after]


def filesystems(cib: Cib) -> list[Resource]:
    """Return the Filesystem resources whose file system only one node may mount."""
    multi_node_kinds = (mounts.CLUSTER, mounts.NFS, mounts.NETWORK)
    return [resource for resource in all_resources(cib) if resource.agent == FILESYSTEM
            and mounts.kind_of(resource.value("fstype")) not in multi_node_kinds]


def device_number(machine: Machine, device: str) -> str:
    """Return the device number ("8:17") for Filesystem's 'device' parameter.

    Return "" if no device matches. A snapshot has the same label and UUID as its origin. udev then
    decides, as it does for mount(8); without udev, the result is "".

    device: a path, a label or UUID as in mount(8) or fstab(5), or a loop device's backing file.
    """
    token = re.match(r"-([LU]) *(.+)|((?:PART)?(?:UUID|LABEL)=.+)", device)
    if token:
        tag = token[3] or f"{'LABEL' if token[1] == 'L' else 'UUID'}={token[2]}"
        # blkid reads all disks, so it would hang on a multipath map without a path.
        if machine.files.exists(UDEV_LINKS):
            return disks.device_number(machine, disks.udev_link(tag.replace('"', "")))
        answer = machine.children.run(["blkid", "-o", "device", "-t", tag],
                                      timeout=BLKID_TIMEOUT, accept=(0, 2))
        matches = answer.stdout.decode("utf-8", "replace").split()
        device = matches[0] if len(matches) == 1 else ""
    elif device.startswith("/") and not device.startswith(disks.DEV):
        for name in machine.files.names("/sys/block"):
            if read_sys_file(machine, f"/sys/block/{name}/loop/backing_file") == device:
                return read_sys_file(machine, f"/sys/block/{name}/dev")
    return disks.device_number(machine, device)
