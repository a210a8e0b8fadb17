# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the disks that belong to a fencing-guard resource, and any stray mounts of those disks.

The fencing-guard resource ("the guard") is the first resource of a group. Its disks are those of
the Filesystem resources that start after it on the same node.

Mounting a disk on two nodes damages it without any visible error. Apart from the group's own
Filesystem resource, three things can keep a disk mounted:

* a container or service that has a copy of the mount in its own mount namespace
* a manual mount that was forgotten
* a second Filesystem resource for the same disk

Cluster and network file systems are ignored, because they are designed to be mounted on several
nodes. A disk that a running resource has mounted is never unmounted here.
"""

from __future__ import annotations

import contextlib
import re
from typing import Callable, Iterable, NamedTuple

from mailha.cluster import pacemaker
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.cluster.constraints import on_same_node, started_after
from mailha.common import errors
from mailha.node import disks, mounts
from mailha.node.disks import read_sys_file
from mailha.node.machine import Machine
from mailha.node.mounts import Mount
from mailha.node.processes import Process

FILESYSTEM = "ocf:heartbeat:Filesystem"

UNMOUNT_TIMEOUT = 5.0
"""Timeout for one unmount, in seconds. The kernel first flushes all cached writes to the disk."""

QUERY_TIMEOUT = 3.0
"""Timeout for one Pacemaker query, in seconds."""

PAUSE = 0.5

UDEV_LINKS = "/dev/disk/by-uuid"
"""Exists on each machine that runs udev."""


class HeldMount(NamedTuple):
    """A mount of one of the guard's disks, in any mount namespace.

    process: the pid of a process in that namespace, or "self" for our own namespace.
    """

    process: str
    mount: Mount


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
        for other in other_filesystems:
            if device == other.value("device") \
                    or number and number == device_number(machine, other.value("device")):
                return errors.Degraded(
                    f"'{other.identifier}' and '{guarded.identifier}' mount the same disk, "
                    f"{device}, which is destroyed if two nodes mount it",
                    remedy=f"stop and delete '{other.identifier}', then check the file system")
    return None


def find_filesystem_errors(machine: Machine, cib: Cib, guard: str) -> errors.Degraded | None:
    """Return a warning if the file system on one of the guard's disks has recorded errors."""
    table = mounts.mounts(machine)
    for resource in _filesystems_after(cib, guard):
        directory = mounts.normalize_path(resource.value("directory") or "/")
        mount = table.find(directory)
        if mount.mount_point != directory:
            continue
        reason = disks.find_filesystem_errors(machine, disks.device_name(machine, mount.device))
        if reason:
            return errors.Degraded(reason, remedy=disks.REPAIR_REMEDY)
    return None


def unmount_stray_mounts(machine: Machine, cib: Cib, guard: str, node: str, seconds: float,
                         on_hidden_user: Callable[[Process], None] | None = None) -> str:
    """Unmount the guard's disks in every mount namespace on this node.

    Return "" on success. Otherwise, return a message that says which disk is still in use, and
    where.

    node: the name of this node.
    seconds: how long to keep trying to unmount a busy disk.
    on_hidden_user: called for each process that keeps a disk open although no mount is left.

    Raises errors.Failed if the mounts cannot be read.
    """
    deadline = machine.clock.monotonic() + seconds
    devices_by_number = {device_number(machine, resource.value("device")): resource.value("device")
                         for resource in _filesystems_after(cib, guard)}
    # Skip devices that were not found, and never unmount the root file system.
    devices_by_number.pop("", None)
    devices_by_number.pop(mounts.mount_of(machine, "/").device, None)
    while devices_by_number:
        held_mounts = mounts_of(machine, devices_by_number)
        if any(held.process == "self" for held in held_mounts):
            # A mount in our own namespace is not stray if a running resource has made it.
            for number in _mounted_by_resources(machine, cib, node, devices_by_number):
                del devices_by_number[number]
            held_mounts = [held for held in held_mounts
                           if _device_of(machine, held.mount) in devices_by_number]
        for held in reversed(held_mounts):
            _unmount(machine, held)
        held_mounts = mounts_of(machine, devices_by_number)
        lazily_unmounted = [device for number, device in devices_by_number.items()
                            if _is_open_in_kernel(machine, number)]
        if not held_mounts and not lazily_unmounted:
            return ""
        if machine.clock.monotonic() + PAUSE > deadline:
            return _describe_held_disk(machine, held_mounts, lazily_unmounted)
        if on_hidden_user and not held_mounts:
            for number in devices_by_number:
                with contextlib.suppress(errors.Failed):    # the next round checks the disk again
                    for process in machine.processes.find_using(number):
                        on_hidden_user(process)
        machine.clock.sleep(PAUSE)
    return ""


# Where the disks are mounted

def mounts_of(machine: Machine, device_numbers: Iterable[str]) -> list[HeldMount]:
    """Return all mounts of these devices: first in our mount namespace, then in the others."""
    namespaces = {machine.files.link("/proc/self/ns/mnt"): "self"}
    for process in sorted(filter(str.isdigit, machine.files.names("/proc")), key=int):
        try:
            namespaces.setdefault(machine.files.link(f"/proc/{process}/ns/mnt"), process)
        except errors.Failed:
            continue        # the process has just exited
    held_mounts = []
    for process in namespaces.values():
        try:
            held_mounts += [HeldMount(process, mount) for mount in mounts.mounts(machine, process)
                            if _device_of(machine, mount) in device_numbers]
        except mounts.MountTableDamaged:
            if process == "self":
                raise
    return held_mounts


def _device_of(machine: Machine, mount: Mount) -> str:
    """Return the number of the device that is mounted; "" unless it is a disk file system.

    For btrfs, the mount table shows a virtual number, so the number is looked up from the source
    path.
    """
    if mount.fstype == "btrfs":
        return disks.device_number(machine, mount.source)
    return mount.device if mounts.kind_of(mount.fstype) is mounts.DISK else ""


def _mounted_by_resources(machine: Machine, cib: Cib, node: str,
                          device_numbers: Iterable[str]) -> set[str]:
    """Return the numbers of those devices that a Filesystem resource has mounted on this node."""
    used = set(device_numbers)
    for pause in (0.0, PAUSE):
        # This node's copy of the CIB may still show a resource that stopped a moment ago. So if a
        # device seems to be in use, ask again after a pause.
        machine.clock.sleep(pause if used else 0.0)
        nodes_by_resource = pacemaker.status(machine, QUERY_TIMEOUT).places if used else {}
        used &= {device_number(machine, resource.value("device")) for resource in filesystems(cib)
                 if node.lower() in map(str.lower, nodes_by_resource.get(resource.identifier, ()))}
    return used


def _unmount(machine: Machine, held: HeldMount) -> None:
    """Try to unmount once, unless another mount now covers the mount point.

    A lazy unmount is never used, because it would only hide the mount.
    """
    mount_point = held.mount.mount_point
    namespace_option = [] if held.process == "self" else ["--namespace", held.process]
    try:
        current = mounts.mounts(machine, held.process).find(mount_point)
        if current.identifier == held.mount.identifier:
            machine.children.run(["umount", *namespace_option, mount_point],
                                 timeout=UNMOUNT_TIMEOUT)
    except errors.MailhaError:
        pass        # the caller checks which mounts remain


def _is_open_in_kernel(machine: Machine, number: str) -> bool:
    """Return True if the kernel has the file system open, even without a visible mount.

    This happens if a process had a file open during a lazy unmount (umount -l).
    """
    name = disks.device_name(machine, number)
    return bool(name) and any(machine.files.exists(f"/sys/fs/{kind}/{name}")
                              for kind in ("ext4", "xfs", "f2fs"))


def _describe_held_disk(machine: Machine, held_mounts: list[HeldMount],
                        lazily_unmounted: list[str]) -> str:
    """Return a message that says which disk is still in use, and where."""
    if not held_mounts:
        return (f"{lazily_unmounted[0]} is still in use by a process that had a file open during "
                "the unmount")
    held = held_mounts[0]
    message = f"{held.mount.source} is mounted at {held.mount.mount_point}"
    if held.process == "self":
        return message
    program = read_sys_file(machine, f"/proc/{held.process}/comm")
    return f"{message} for process {held.process} ({program})"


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
                                      timeout=UNMOUNT_TIMEOUT, accept=(0, 2))
        matches = answer.stdout.decode("utf-8", "replace").split()
        device = matches[0] if len(matches) == 1 else ""
    elif device.startswith("/") and not device.startswith(disks.DEV):
        for name in machine.files.names("/sys/block"):
            if read_sys_file(machine, f"/sys/block/{name}/loop/backing_file") == device:
                return read_sys_file(machine, f"/sys/block/{name}/dev")
    return disks.device_number(machine, device)
