# SPDX-License-Identifier: GPL-2.0-or-later
"""Unmount a guard's disks wherever they are still mounted on this node.

Mounting a disk on two nodes damages it without any visible error. Apart from the group's own
Filesystem resource, three things can keep a disk mounted:

* a container or service that has a copy of the mount in its own mount namespace
* a manual mount that was forgotten
* a second Filesystem resource for the same disk

A disk that a running resource has mounted is never unmounted here.
"""

from __future__ import annotations

import contextlib
from typing import Callable, Iterable

from mailha.cluster import pacemaker
from mailha.cluster.cib import Cib
from mailha.cluster.disks import (
    GuardedDevices,
    HeldMount,
    device_number,
    device_of,
    filesystems,
    mounts_of,
    processes_by_namespace,
)
from mailha.common import errors
from mailha.node import disks, mounts
from mailha.node.machine import Machine
from mailha.node.processes import Process

UNMOUNT_TIMEOUT = 5.0
"""Timeout for one unmount, in seconds. The kernel first flushes all cached writes to the disk."""

QUERY_TIMEOUT = 3.0
"""Timeout for one Pacemaker query, in seconds."""

PAUSE = 0.5

KILL_AFTER = 2.0
"""Seconds for which a mount may stay busy before the processes that hold it are killed."""


def unmount(
    machine: Machine,
    cib: Cib | None,
    devices: GuardedDevices,
    seconds: float,
    kill: Callable[[Process], None] | None = None,
) -> str:
    """Unmount the devices in every mount namespace. Return "", or say where a disk is still in use.

    cib: the configuration as it applies to this node; None if it cannot be read.
    seconds: how long to keep trying to unmount a busy disk.
    kill: given if the node would be fenced otherwise. It is called for each process that keeps a
        disk mounted or open.

    Raises errors.Failed if the mounts cannot be read.
    """
    begin = machine.clock.monotonic()
    names = {device_number(machine, name): name for name in (*devices.possible, *devices.certain)}
    certain = {number for number, name in names.items() if name in devices.certain}
    # Skip devices that were not found, and never unmount the root file system.
    names.pop("", None)
    names.pop(mounts.mount_of(machine, "/").device, None)
    while names:
        held_mounts = mounts_of(machine, names)
        if any(held.process == "self" for held in held_mounts):
            for number in _rightly_mounted(machine, cib, held_mounts, certain.intersection(names)):
                del names[number]
        for held in reversed(held_mounts):
            if device_of(machine, held.mount) in names:
                _unmount(machine, held, with_others=held.process != "self" or kill is not None)
        held_mounts = mounts_of(machine, names)
        still_open = [name for number, name in names.items() if _is_open_in_kernel(machine, number)]
        if not held_mounts and not still_open:
            return ""
        waited = machine.clock.monotonic() - begin
        if waited + PAUSE > seconds:
            return _describe_held_disk(machine, held_mounts, still_open)
        if kill and (not held_mounts or waited >= min(KILL_AFTER, seconds / 2)):
            with contextlib.suppress(errors.Failed):  # the next round checks the disks again
                for process in _holders(machine, names, held_mounts):
                    kill(process)
        machine.clock.sleep(PAUSE)
    return ""


def _rightly_mounted(
    machine: Machine, cib: Cib | None, held_mounts: list[HeldMount], certain: set[str]
) -> set[str]:
    """Return the numbers of the devices that are not stray, or that may not be the guard's."""
    mounted = {device_of(machine, held.mount) for held in held_mounts if held.process == "self"}
    by_resources = _mounted_by_resources(machine, cib, certain) if cib else set()
    return by_resources | (mounted - certain)


def _mounted_by_resources(machine: Machine, cib: Cib, device_numbers: Iterable[str]) -> set[str]:
    """Return the numbers of those devices that a Filesystem resource has mounted on this node."""
    used = set(device_numbers)
    for pause in (0.0, PAUSE):
        # This node's copy of the CIB may still show a resource that stopped a moment ago. So if a
        # device seems to be in use, ask again after a pause.
        machine.clock.sleep(pause if used else 0.0)
        if not used:
            break
        status, names = pacemaker.status(machine, QUERY_TIMEOUT), set()
        for resource in filesystems(cib):
            if status.is_active_on(resource.identifier, cib.node):
                names.update(resource.possible("device"))
        used &= {device_number(machine, name) for name in names}
    return used


def _unmount(machine: Machine, held: HeldMount, *, with_others: bool) -> None:
    """Try to unmount once. A lazy unmount is never used, because it would only hide the mount.

    with_others: first unmount the other file systems that are mounted on it or below it. One is the
        directory `private`, which the Postfix agent mounts into the queue.
    """
    point = held.mount.mount_point
    with contextlib.suppress(errors.MailhaError):  # the caller checks which mounts remain
        table = mounts.mounts(machine, held.process)
        stack = [mount.identifier for mount in table.chain(point)]
        if held.mount.identifier not in stack:
            return  # a mount on a parent directory hides it
        below = [mount.mount_point for mount in table.below(point)]
        if not with_others and (below or held.mount.identifier != stack[-1]):
            return
        machine.children.unmount(held.process, point, below[::-1], timeout=UNMOUNT_TIMEOUT)


def _holders(
    machine: Machine, device_numbers: Iterable[str], held_mounts: list[HeldMount]
) -> list[Process]:
    """Return the processes that use a disk, or whose namespace has a mount of it.

    Not even root can unmount a copy in the namespace of a rootless container. Such a copy ends
    with the last process of that namespace.
    """
    holders = []
    for number in device_numbers:
        holders += machine.processes.find_using(number)
    holding = {held.process for held in held_mounts}
    for pids in processes_by_namespace(machine).values():
        if pids[0] in holding and "self" not in pids and "1" not in pids:
            holders += filter(None, (machine.processes.read(int(pid)) for pid in pids))
    return holders


def _is_open_in_kernel(machine: Machine, number: str) -> bool:
    """Return True if the kernel has the file system open, even without a visible mount.

    This happens if a process had a file open during a lazy unmount (umount -l).
    """
    name = disks.device_name(machine, number)
    kinds = ("ext4", "xfs", "f2fs")
    return bool(name) and any(machine.files.exists(f"/sys/fs/{kind}/{name}") for kind in kinds)


def _describe_held_disk(
    machine: Machine, held_mounts: list[HeldMount], still_open: list[str]
) -> str:
    """Return a message that says which disk is still in use, and where."""
    if not held_mounts:
        return (
            f"{still_open[0]} is still in use by a process that had a file open during the unmount"
        )
    held = held_mounts[0]
    message = f"{held.mount.source} is mounted at {held.mount.mount_point}"
    if held.process == "self":
        return message
    program = disks.read_sys_file(machine, f"/proc/{held.process}/comm")
    return f"{message} for process {held.process} ({program})"
