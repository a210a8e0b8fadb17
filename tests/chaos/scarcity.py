# SPDX-License-Identifier: GPL-2.0-or-later
"""What a node runs short of: a disk that answers, a processor, memory, processes.

Each function returns a fault that ends by itself: after its seconds, or with the node's power. A
node whose disk hangs could not even die before that.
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
    """Wait, at most as long as the node is on; say whether it still is."""
    end = time.monotonic() + seconds
    while lab.status()["nodes"][node]["power"] == "on":
        if time.monotonic() >= end:
            return True
        time.sleep(max(0.0, min(0.1, end - time.monotonic())))
    return False


# -- disks ---------------------------------------------------------------------------------------

def stall_disks(seconds: float, times: int = 1) -> Harm:
    """Return a function that lets each write to the shared disks wait, and no signal ends that.

    It hits the other node where this one has none. The file systems are frozen, so reading goes on,
    as it does from the cache of a real disk that hangs.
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
        # Below the mount lies the node's root, and below that the host's own disk.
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
    """Return a function that lets a node run a tenth of the time, as on an overloaded host."""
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
    """Return a function that lets a node have two more processes than it has."""
    def do(lab: Lab, node: str) -> None:
        with _controlled(lab, node, "pids") as group:
            (group / "pids.max").write_text(str(int((group / "pids.current").read_text()) + 2))
            _stays_on(lab, node, seconds)
    return do


def limit_memory(seconds: float) -> Harm:
    """Return a function that leaves a node 16 MiB more than it uses; the kernel then kills."""
    def do(lab: Lab, node: str) -> None:
        with _controlled(lab, node, "memory") as group:
            # What it has taken before it came under the controller is not counted.
            name = "memory.max" if (group / "memory.max").exists() else "memory.limit_in_bytes"
            (group / name).write_text(str(16 << 20))
            _stays_on(lab, node, seconds)
    return do


@contextlib.contextmanager
def _controlled(lab: Lab, node: str, controller: str) -> Iterator[Path]:
    """Put a node under a controller of cgroups for a while; yield the directory of its limits."""
    group = harm.group_of(lab, node)
    ours = _own_of_version_1(controller)
    if not ours:
        switch = group.parent / "cgroup.subtree_control"
        switch.write_text(f"+{controller}")
        try:
            yield group
        finally:
            with contextlib.suppress(FileNotFoundError):    # it was fenced
                (group / f"{controller}.max").write_text("max")
        return
    home = VERSION_1 / controller / ours.lstrip("/")
    place = home / f"{lab.places.cgroup}-{node}"
    place.mkdir(exist_ok=True)
    try:
        for each in group.rglob("cgroup.procs"):
            if each.parent.name != cgroup.EXECUTE:
                _move(each, place)
        yield place
    finally:
        while not cgroup.remove(place, timeout=0):
            _move(place / "cgroup.procs", home)


def _own_of_version_1(controller: str) -> str:
    """Return the cgroup of this process under a controller, "" if that is not of version 1."""
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers == controller:
            return path
    return ""


def _move(processes: Path, target: Path) -> None:
    """Move the processes that a cgroup.procs lists; one that has ended is passed over."""
    with contextlib.suppress(OSError):
        for process in processes.read_text().split():
            with contextlib.suppress(OSError):
                (target / "cgroup.procs").write_text(process)
