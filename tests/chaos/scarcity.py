# SPDX-License-Identifier: GPL-2.0-or-later
"""Shortages on a node: disk I/O, CPU, memory and processes.

Each function returns a fault that ends by itself, after its time or when the node loses power. A
node with a hung disk cannot die until the fault ends.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import time
from pathlib import Path
from typing import Iterator, List

from chaos import harm
from chaos.harm import Harm
from twonode import cgroup
from twonode.lab import Lab
from twonode.loop import LOOP_MAJOR

FIFREEZE, FITHAW = 0xC0045877, 0xC0045878       # <linux/fs.h>

VERSION_1 = Path("/sys/fs/cgroup")
"""Where a host with cgroups of version 1 has a directory for each controller."""


def _stays_on(lab: Lab, node: str, seconds: float) -> bool:
    """Wait for some seconds, or until the node is off. Return True if it is still on."""
    end = time.monotonic() + seconds
    while lab.status()["nodes"][node]["power"] == "on":
        if time.monotonic() >= end:
            return True
        time.sleep(max(0.0, min(0.1, end - time.monotonic())))
    return False


# -- disks ---------------------------------------------------------------------------------------

def stall_disks(seconds: float, times: int = 1) -> Harm:
    """Return a function that blocks all writes to the shared disks uninterruptibly.

    If this node has no shared disk mounted, the fault hits its peer. The file systems are frozen,
    so reads still work, as they do from the cache of a real hung disk.
    """
    def do(lab: Lab, node: str) -> None:
        if not _shared_disks(lab, node):
            node = harm.other(node)
        for _ in range(times):
            with contextlib.ExitStack() as frozen:
                for place in _shared_disks(lab, node):
                    with contextlib.suppress(OSError):      # it has just been unmounted
                        frozen.enter_context(_frozen(place))
                if not _stays_on(lab, node, seconds):
                    return
            time.sleep(0.1)
    return do


def _shared_disks(lab: Lab, node: str) -> List[str]:
    """Return the directories by which the host reaches the shared disks that a node has mounted."""
    try:
        init = harm.systemd_of(lab, node)
        mounts = [line.split() for line in Path(f"/proc/{init}/mounts").read_text().splitlines()]
    except OSError:
        return []       # it is off
    return list({source: f"/proc/{init}/root{place}" for source, place, *_ in mounts
                 if source.startswith("/dev/san-")}.values())


@contextlib.contextmanager
def _frozen(place: str) -> Iterator[None]:
    descriptor = os.open(place, os.O_RDONLY | os.O_DIRECTORY)
    try:
        # Without the mount this is the node's root, which is on the host's disk.
        if os.major(os.fstat(descriptor).st_dev) != LOOP_MAJOR:
            raise OSError(f"nothing is mounted at {place}")
        fcntl.ioctl(descriptor, FIFREEZE, 0)
        try:
            yield
        finally:
            fcntl.ioctl(descriptor, FITHAW, 0)
    finally:
        os.close(descriptor)


# -- the processor -------------------------------------------------------------------------------

def starve(seconds: float) -> Harm:
    """Return a function that runs a node only a tenth of the time, as on an overloaded host."""
    def do(lab: Lab, node: str) -> None:
        end = time.monotonic() + seconds
        with contextlib.suppress(OSError):      # it was fenced
            while time.monotonic() < end:
                harm.hang(lab, node)
                time.sleep(0.27)
                harm.go_on(lab, node)
                time.sleep(0.03)
    return do


# -- processes and memory ------------------------------------------------------------------------

def limit_processes(seconds: float) -> Harm:
    """Return a function that allows a node only two more processes."""
    def do(lab: Lab, node: str) -> None:
        with _controlled(lab, node, "pids") as group:
            (group / "pids.max").write_text(str(int((group / "pids.current").read_text()) + 2))
            _stays_on(lab, node, seconds)
    return do


def limit_memory(seconds: float) -> Harm:
    """Return a function that allows a node only 16 MiB more memory, so that the OOM killer runs."""
    def do(lab: Lab, node: str) -> None:
        with _controlled(lab, node, "memory") as group:
            # Memory that the node used before it came under the cgroup controller does not count.
            name = "memory.max" if (group / "memory.max").exists() else "memory.limit_in_bytes"
            (group / name).write_text(str(16 << 20))
            _stays_on(lab, node, seconds)
    return do


@contextlib.contextmanager
def _controlled(lab: Lab, node: str, controller: str) -> Iterator[Path]:
    """Enable a cgroup controller for a node temporarily, and yield the directory of its limits."""
    group = harm.group_of(lab, node)
    current = _current_v1_cgroup(controller)
    if not current:
        switch = group.parent / "cgroup.subtree_control"
        switch.write_text(f"+{controller}")
        try:
            yield group
        finally:
            with contextlib.suppress(FileNotFoundError):    # it was fenced
                (group / f"{controller}.max").write_text("max")
        return
    home = VERSION_1 / controller / current.lstrip("/")
    place = home / f"{lab.places.cgroup}-{node}"
    place.mkdir(exist_ok=True)
    try:
        for procs_file in group.rglob("cgroup.procs"):
            if procs_file.parent.name != cgroup.EXECUTE:
                _move(procs_file, place)
        yield place
    finally:
        while not cgroup.remove(place, timeout=0):
            _move(place / "cgroup.procs", home)


def _current_v1_cgroup(controller: str) -> str:
    """Return this process's cgroup under a version 1 controller, or "" if there is none."""
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers == controller:
            return path
    return ""


def _move(processes: Path, target: Path) -> None:
    """Move the processes in a cgroup.procs to another cgroup. Skip those that have exited."""
    with contextlib.suppress(OSError):
        for process in processes.read_text().split():
            with contextlib.suppress(OSError):
                (target / "cgroup.procs").write_text(process)
