# SPDX-License-Identifier: GPL-2.0-or-later
"""The disks of a group: which ones start after its guard, and what else has them mounted.

A disk that two nodes have mounted is damaged, and nothing shows it. Besides Pacemaker's own
Filesystem there are three ways to it: a container or a service whose mount namespace keeps what
Filesystem has unmounted, a disk that somebody mounted by hand and forgot, and a second Filesystem
resource for the same disk.

Cluster and network file systems are made for several nodes and are left alone, and so is a disk
that a running resource uses.
"""

from __future__ import annotations

import re
from typing import Iterable, NamedTuple

from mailha.cluster import pacemaker
from mailha.cluster.cib import Cib, Resource, every
from mailha.cluster.constraints import on_same_node, started_after
from mailha.common import errors
from mailha.node import disks, mounts
from mailha.node.disks import text
from mailha.node.machine import Machine
from mailha.node.mounts import Mount

FILESYSTEM = "ocf:heartbeat:Filesystem"

UNMOUNT_TIMEOUT = 5.0
"""Seconds. Before it is done, the kernel writes all that is not on the disk yet."""

QUERY_TIMEOUT = 3.0
"""Seconds for one answer of Pacemaker."""

PAUSE = 0.5


class Held(NamedTuple):
    """A mount of one of the disks. process: a process that sees it, "self" for our own mounts."""

    process: str
    mount: Mount


def conflict(machine: Machine, cib: Cib, guard: str) -> errors.Degraded | None:
    """Return the warning that another resource can mount one of the guard's disks elsewhere."""
    near = on_same_node(cib, guard)
    others = [each for each in filesystems(cib) if each.identifier not in near
              and not each.is_stopped]
    for own in _filesystems_after(cib, guard) if others else ():
        device = own.value("device")
        number = device_number(machine, device)
        for other in others:
            if device == other.value("device") \
                    or number and number == device_number(machine, other.value("device")):
                return errors.Degraded(
                    f"'{other.identifier}' and '{own.identifier}' mount the same disk, {device}, "
                    "and two nodes at once destroy it",
                    remedy=f"stop '{other.identifier}' and delete it, check the file system")
    return None


def damage(machine: Machine, cib: Cib, guard: str) -> errors.Degraded | None:
    """Return the warning that the file system on one of the guard's disks has recorded errors."""
    table = mounts.mounts(machine)
    for each in _filesystems_after(cib, guard):
        place = mounts.lexical(each.value("directory") or "/")
        mount = table.find(place)
        if mount.mount_point != place:
            continue
        reason = disks.damage(machine, disks.name_of(machine, mount.device))
        if reason:
            return errors.Degraded(reason, remedy=disks.REPAIR)
    return None


def release(machine: Machine, cib: Cib, guard: str, node: str, seconds: float) -> str:
    """Unmount the disks that start after the guard; return which one is still held and by what.

    They are unmounted in every mount namespace of this node. The answer is empty if none is held.
    seconds: how long the unmount of a busy disk is tried again. Raises errors.Failed if it cannot
    be found out what is mounted.
    """
    deadline = machine.clock.monotonic() + seconds
    numbers = {device_number(machine, each.value("device")): each.value("device")
               for each in _filesystems_after(cib, guard)}
    numbers.pop("", None)
    numbers.pop(mounts.mount_of(machine, "/").device, None)
    while numbers:
        found = mounts_of(machine, numbers)
        if any(held.process == "self" for held in found):
            for number in _in_use(machine, cib, node, numbers):
                del numbers[number]
            found = [held for held in found if _device_of(machine, held.mount) in numbers]
        for held in reversed(found):
            _unmount(machine, held)
        found = mounts_of(machine, numbers)
        hidden = [device for number, device in numbers.items() if _is_open(machine, number)]
        if not found and not hidden:
            return ""
        if machine.clock.monotonic() + PAUSE > deadline:
            return _description(machine, found, hidden)
        machine.clock.sleep(PAUSE)
    return ""


# Where the disks are mounted

def mounts_of(machine: Machine, numbers: Iterable[str]) -> list[Held]:
    """Return all mounts of these devices, ours first, then those of other mount namespaces."""
    namespaces = {machine.files.link("/proc/self/ns/mnt"): "self"}
    for process in sorted(filter(str.isdigit, machine.files.names("/proc")), key=int):
        try:
            namespaces.setdefault(machine.files.link(f"/proc/{process}/ns/mnt"), process)
        except errors.Failed:
            continue        # it has just ended
    found = []
    for process in namespaces.values():
        try:
            found += [Held(process, mount) for mount in mounts.mounts(machine, process)
                      if _device_of(machine, mount) in numbers]
        except mounts.MountTableDamaged:
            if process == "self":
                raise
    return found


def _device_of(machine: Machine, mount: Mount) -> str:
    """Return the number of the device on which a mount lies; btrfs shows one of its own."""
    if mount.fstype == "btrfs":
        return disks.number_of(machine, mount.source)
    return mount.device if mounts.kind_of(mount.fstype) is mounts.DISK else ""


def _in_use(machine: Machine, cib: Cib, node: str, numbers: Iterable[str]) -> set[str]:
    """Return those of the devices that, to Pacemaker, a resource has mounted on this node."""
    used = set(numbers)
    for pause in (0.0, PAUSE):
        # This node's copy of the CIB may still show what has been stopped a moment ago.
        machine.clock.sleep(pause if used else 0.0)
        places = pacemaker.status(machine, QUERY_TIMEOUT).places if used else {}
        used &= {device_number(machine, each.value("device")) for each in filesystems(cib)
                 if node.lower() in map(str.lower, places.get(each.identifier, ()))}
    return used


def _unmount(machine: Machine, held: Held) -> None:
    """Unmount it if that is possible now; never lazily, which would only hide it."""
    where = held.mount.mount_point
    inside = [] if held.process == "self" else ["--namespace", held.process]
    try:
        seen = mounts.mounts(machine, held.process).find(where)
        if seen.identifier == held.mount.identifier:
            machine.children.run(["umount", *inside, where], timeout=UNMOUNT_TIMEOUT)
    except errors.MailhaError:
        pass        # what is still there is looked for afterwards


def _is_open(machine: Machine, number: str) -> bool:
    """Return whether the kernel has the file system open, even without a mount that can be seen.

    A process can hold it that had a file open when it was unmounted lazily (umount -l).
    """
    name = disks.name_of(machine, number)
    return bool(name) and any(machine.files.exists(f"/sys/fs/{kind}/{name}")
                              for kind in ("ext4", "xfs", "f2fs"))


def _description(machine: Machine, found: list[Held], hidden: list[str]) -> str:
    """Return which disk is still held and by what, for a message."""
    if not found:
        return f"{hidden[0]} is still in use by a process that had a file open at its unmount"
    held = found[0]
    where = f"{held.mount.source} is mounted at {held.mount.mount_point}"
    if held.process == "self":
        return where
    return f"{where} for process {held.process} ({text(machine, f'/proc/{held.process}/comm')})"


# Which disks start after a guard

def _filesystems_after(cib: Cib, guard: str) -> list[Resource]:
    """Return the Filesystem resources that start after the guard, on its node.

    By the order in a group or by order constraints. One that need not be on the guard's node (no
    group or colocation ties them together) has a guard of its own.
    """
    near = on_same_node(cib, guard)
    after = started_after(cib, guard)
    return [each for each in filesystems(cib) if each.identifier in near & after]


def filesystems(cib: Cib) -> list[Resource]:
    """Return the resources that mount what only one node may mount."""
    shared = (mounts.CLUSTER, mounts.NFS, mounts.NETWORK)
    return [each for each in every(cib) if each.agent == FILESYSTEM
            and mounts.kind_of(each.value("fstype")) not in shared]


def device_number(machine: Machine, device: str) -> str:
    """Return the number ("8:17") of the parameter "device" of Filesystem, "" if it has none here.

    It may be a path, a label or UUID in the spelling of mount(8) or fstab(5), or the file of a loop
    device. A snapshot has the label and UUID of its origin: where several devices have them, none
    is returned.
    """
    token = re.match(r"-([LU]) *(.+)|((?:PART)?(?:UUID|LABEL)=.+)", device)
    if token:
        wanted = token[3] or f"{'LABEL' if token[1] == 'L' else 'UUID'}={token[2]}"
        answer = machine.children.run(["blkid", "-o", "device", "-t", wanted],
                                      timeout=UNMOUNT_TIMEOUT, accept=(0, 2))
        found = answer.stdout.decode("utf-8", "replace").split()
        device = found[0] if len(found) == 1 else ""
    elif device.startswith("/") and not device.startswith(disks.DEV):
        for name in machine.files.names("/sys/block"):
            if text(machine, f"/sys/block/{name}/loop/backing_file") == device:
                return text(machine, f"/sys/block/{name}/dev")
    return disks.number_of(machine, device)
