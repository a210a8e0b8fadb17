# SPDX-License-Identifier: GPL-2.0-or-later
"""Enlarge a full /run before a start.

A standby can fill its /run for months. No resource could then record its start, and no service
could write its pid file. The records protect the data, so a start never goes on without them. But
the size of a tmpfs is only a limit: raising it deletes nothing, and lasts until the next boot.
"""

from __future__ import annotations

import os

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine

RUN = "/run"

MIN_FREE_BYTES = 20 << 20
"""systemd refuses a reload with less than 16 MiB."""

MIN_FREE_INODES = 1000

TIMEOUT = 5.0


def make(call: Call, machine: Machine) -> None:
    """Raise the limits of /run if a start would reach them. A failure is only logged."""
    try:
        mount = mounts.mount_of(machine, RUN)
        if mount.mount_point != RUN or mount.fstype != "tmpfs" or mount.read_only:
            return
        if limits := _higher_limits(os.statvfs(machine.root + RUN)):
            options = ",".join(limits)
            command = ["mount", "--no-mtab", "-o", f"remount,{options}", RUN]
            machine.children.run(command, timeout=TIMEOUT)
            call.log.warning(f"{RUN} is full, and now has {options}; see 'du -x {RUN}'")
    except (errors.Failed, OSError) as error:
        call.log.warning(f"cannot make room in {RUN}: {error}")


def _higher_limits(usage: os.statvfs_result) -> list[str]:
    """Return the mount options that make room. A total of 0 means that there is no limit."""
    limits = []
    size = usage.f_blocks * usage.f_frsize
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    # A program that keeps writing must not get all the memory, start by start.
    if 0 < size < memory / 2 and usage.f_bavail * usage.f_frsize < MIN_FREE_BYTES:
        limits.append(f"size={size + 2 * MIN_FREE_BYTES}")
    if usage.f_files and usage.f_favail < MIN_FREE_INODES:
        limits.append(f"nr_inodes={usage.f_files + 2 * MIN_FREE_INODES}")
    return limits
