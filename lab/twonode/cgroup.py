# SPDX-License-Identifier: GPL-2.0-or-later
"""The cgroups of a lab: one per lab below the root of the version 2 hierarchy, one per node in it.

The lab's cgroup is directly below the root for two reasons. Only the root is exempt from the rule
against inner processes, so it works with any enabled cgroup controllers. And the host's systemd
manages only its slices.
"""

from __future__ import annotations

import os
import subprocess
import time
from pathlib import Path
from typing import Optional

from twonode import linux

EXECUTE = "lab-execute.scope"
"""The cgroup, below that of a node, for the commands that the lab runs in the node."""


def make(node: Path) -> None:
    """Make a node's cgroup, empty."""
    (node / EXECUTE).mkdir(parents=True, exist_ok=True)


def join(group: Path) -> None:
    """Move the calling process into a cgroup."""
    (group / "cgroup.procs").write_text("0")


def remove(top: Path, timeout: float) -> bool:
    """Remove a cgroup tree once its processes have exited. Return False if some still run.

    A cgroup becomes empty a moment after its last process has exited, so this retries for `timeout`
    seconds.
    """
    deadline = time.monotonic() + timeout
    while top.is_dir():
        for directory, _, _ in os.walk(top, topdown=False):
            try:
                os.rmdir(directory)
            except OSError:
                pass
        if top.is_dir() and time.monotonic() > deadline:
            return False
        if top.is_dir():
            time.sleep(0.01)
    return True


def hierarchy() -> Optional[Path]:
    """Return the mount point of the whole version 2 hierarchy, or None."""
    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        # man 5 proc: id, parent, device, root, mount point, options, optional fields, "-", type
        before, _, after = line.partition(" - ")
        root, point = before.split()[3:5]
        if root == "/" and after.split()[0] == "cgroup2":
            return Path(point)
    return None


def hierarchy_or_mount(place: Path) -> Path:
    """Return the mount point of the version 2 hierarchy; mount it on `place` if there is none.

    It is never mounted a second time. A mount from the host's cgroup namespace sets the options of
    all mounts, so the host would lose systemd's nsdelegate and memory_recursiveprot.
    """
    mount_point = hierarchy()
    if mount_point is None:
        place.mkdir(exist_ok=True)
        linux.mount("cgroup2", place, "cgroup2")
    return mount_point or place


def remove_leftover(name: str) -> None:
    """Remove the empty cgroups of a lab whose supervisor is gone.

    If the hierarchy is not mounted, a child does this in a new mount namespace.
    """
    mount_point = hierarchy()
    if mount_point is not None:
        remove(mount_point / name, timeout=5)
        return
    script = ('mount -t cgroup2 cgroup2 /sys/fs/cgroup && cd /sys/fs/cgroup && '
              '[ ! -d "$1" ] || find "$1" -depth -type d -exec rmdir {} +')
    subprocess.run(["unshare", "--mount", "--propagation", "private",
                    "sh", "-c", script, "sh", name],
                   timeout=30, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
                   stderr=subprocess.DEVNULL)
