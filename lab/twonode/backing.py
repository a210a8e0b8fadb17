# SPDX-License-Identifier: GPL-2.0-or-later
"""A file system for images and machines, if the host's file system cannot hold overlays.

The root of a container is an overlay, which cannot be the upper layer of another overlay. In that
case the lab uses an ext4 in a file. It stays mounted, in the container only.
"""

from __future__ import annotations

import fcntl
import os
import stat
import subprocess

from twonode import image, linux, loop
from twonode.plan import DATA

SUPPORT_OVERLAYS = ("ext2/ext3", "xfs", "btrfs")
"""File system types as stat(1) prints them; it prints "ext2/ext3" for ext4 too.

tmpfs supports overlays, but has no user extended attributes before Linux 6.6.
"""

FILE = image.CACHE.with_suffix(".ext4")
MEBIBYTES = 30 << 10
"""The size of the file, which is sparse."""


def ensure() -> None:
    """Mount the ext4 where it is needed and not mounted yet.

    Raises OSError and subprocess.CalledProcessError where the machine does not allow it.
    """
    for directory in (image.CACHE, DATA):
        directory.mkdir(parents=True, exist_ok=True)
    with open(image.CACHE.with_suffix(".lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if _supports_overlays():
            return
        if not FILE.exists():
            loop.create_image(FILE, MEBIBYTES)
        device = loop.LoopDevice(FILE, image.CACHE.parent)
        node = FILE.with_suffix(".device")
        os.mknod(node, stat.S_IFBLK | 0o600, device.device)
        try:
            linux.mount(node, image.CACHE, "ext4", 0, "discard")
        finally:
            node.unlink()
            device.close()
        machines = image.CACHE / "machines"
        machines.mkdir(exist_ok=True)
        linux.bind(machines, DATA)


def _supports_overlays() -> bool:
    """Return True if the directories of images and machines can hold overlays."""
    output = subprocess.run(["stat", "--file-system", "--format=%T", str(image.CACHE), str(DATA)],
                            check=True, stdout=subprocess.PIPE, encoding="ascii", timeout=30).stdout
    return set(output.split("\n")[:-1]) <= set(SUPPORT_OVERLAYS)
