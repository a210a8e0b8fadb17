# SPDX-License-Identifier: GPL-2.0-or-later
"""A barrier is an empty and full tmpfs between a directory of the site and its mount.

If anything unmounts the directory, a delivery fails with ENOSPC and is deferred. A read-only or
immutable directory would not do, because Postfix's local(8) bounces the message for those errors.
The standby has no barriers, so its packages and users can write to the directories.
"""

from __future__ import annotations

import signal
from typing import Collection

from mailha.node import mounts
from mailha.node.commands import ENVIRONMENT
from mailha.node.machine import Machine

OPTIONS = "nr_inodes=1,size=4k,mode=1777,nosuid,nodev,noexec"
"""The root directory takes the only inode. With any other mode, a user would get EACCES."""

HOLDER = ["sleep", "infinity"]
"""Keeps a barrier busy. Otherwise systemd would unmount it together with the directory."""


def add(machine: Machine, directory: str, timeout: float) -> None:
    """Cover a directory that is about to be mounted. Raises errors.Failed."""
    if directory not in mounts.mounts(machine).barriers:
        command = ["mount", "-t", "tmpfs", "-o", OPTIONS, mounts.BARRIER, directory]
        machine.children.run(command, timeout=timeout)
        machine.children.spawn_detached(HOLDER, environment=ENVIRONMENT, directory=directory)


def remove(machine: Machine, directories: Collection[str], timeout: float) -> None:
    """Remove the barriers of those directories that are not mounted. Raises errors.Failed."""
    table = mounts.mounts(machine)
    exposed = sorted(table.barriers.intersection(directories) - table.on_barriers)
    if not exposed:
        return
    for process in machine.processes.all():
        if process.directory() in exposed and process.arguments == HOLDER:
            machine.processes.signal(process, signal.SIGKILL)
    machine.children.run(["umount", "--lazy", "--no-canonicalize", *exposed], timeout=timeout)
