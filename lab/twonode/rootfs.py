# SPDX-License-Identifier: GPL-2.0-or-later
"""The file systems of a lab machine.

The root is an overlay of the shared read-only image and the machine's local disk, a directory that
holds only the differences. Each machine has a separate /dev and /proc. Its /sys is read-only,
except for its part of the cgroups.

The machine's first process calls these functions, after it has entered new namespaces.
"""

from __future__ import annotations

import os
import shutil
import stat
from pathlib import Path
from typing import Mapping, Sequence

from twonode import linux

CHARACTER_DEVICES = {"null": (1, 3), "zero": (1, 5), "full": (1, 7), "random": (1, 8),
                     "urandom": (1, 9), "tty": (5, 0), "fuse": (10, 229)}

LINKS = {"ptmx": "pts/ptmx", "fd": "/proc/self/fd", "stdin": "/proc/self/fd/0",
         "stdout": "/proc/self/fd/1", "stderr": "/proc/self/fd/2"}


def adopt_directories(disk: Path, image: Path, layers: Sequence[Path] = ()) -> None:
    """Give each directory of the disk the owner and mode that it has in the lower layers.

    image, layers: see assemble().
    In an overlay the upper directory's attributes win. Without this, a file put under
    /var/lib/pacemaker would take that directory away from the user hacluster.
    """
    for directory, _, _ in os.walk(disk):
        for below in (*layers, image):
            original = below / Path(directory).relative_to(disk)
            if original.is_dir() and not original.is_symlink():
                facts = original.stat()
                os.chown(directory, facts.st_uid, facts.st_gid)
                os.chmod(directory, stat.S_IMODE(facts.st_mode))
                break


def assemble(image: Path, disk: Path, work: Path, root: Path, *, layers: Sequence[Path] = (),
             block_devices: Mapping[str, int] = {}) -> None:
    """Mount a whole machine at `root`.

    image: the lower layer, never written.
    layers: the layers between the image and the disk, the uppermost first; never written.
    disk: the upper layer; it is kept when the machine ends.
    work: scratch space of the overlay on the disk's file system; emptied here.
    block_devices: name in /dev -> device number.
    """
    shutil.rmtree(work, ignore_errors=True)
    for directory in (disk, work, root):
        directory.mkdir(parents=True, exist_ok=True)
    # "volatile" skips the syncs of the overlay. The disk must survive a crash of the machine, but
    # not of the host. The option needs an empty work directory.
    lower = ":".join(map(str, [*layers, image]))
    linux.mount("overlay", root, "overlay", 0,
                f"lowerdir={lower},upperdir={disk},workdir={work},volatile")
    _mount_dev(root / "dev", block_devices)
    _mount_proc(root / "proc")
    linux.mount("tmpfs", root / "run", "tmpfs", linux.MS_NOSUID | linux.MS_NODEV, "mode=755")
    linux.mount("tmpfs", root / "tmp", "tmpfs", linux.MS_NOSUID | linux.MS_NODEV, "mode=1777")
    # Read-only, because with a writable /sys systemd would start udevd, which sees the host's
    # hardware.
    linux.mount("sysfs", root / "sys", "sysfs", linux.MS_RDONLY)


def mount_cgroups(root: Path) -> None:
    """Mount the machine's part of the cgroups, in the pure version 2 layout.

    A machine sees the hierarchy from the root of its cgroup namespace, and version 2 can be mounted
    anywhere. So the result is the same on hosts with version 1, hybrid or version 2.
    """
    linux.mount("cgroup2", root / "sys/fs/cgroup", "cgroup2")


def hide_load(root: Path) -> None:
    """Give the machine a /proc/loadavg that shows no load. A test can write another value to it.

    The real file has the load of all machines on the host. Pacemaker would take that for its own,
    and run only one action at a time.
    """
    load = root / "dev/loadavg"
    load.write_text("0.00 0.00 0.00 1/1 1\n")
    linux.bind(load, root / "proc/loadavg")


def _mount_dev(dev: Path, block_devices: Mapping[str, int]) -> None:
    """Mount a /dev that has what every program expects, the machine's disks, and nothing else."""
    linux.mount("tmpfs", dev, "tmpfs", linux.MS_NOSUID, "mode=755")
    os.umask(0)
    for name, (major, minor) in CHARACTER_DEVICES.items():
        os.mknod(dev / name, stat.S_IFCHR | 0o666, os.makedev(major, minor))
    for name, device in block_devices.items():
        os.mknod(dev / name, stat.S_IFBLK | 0o660, device)
    for name, destination in LINKS.items():
        os.symlink(destination, dev / name)
    for name, kind, options in (("pts", "devpts", "newinstance,ptmxmode=0666,mode=620,gid=5"),
                                ("shm", "tmpfs", "mode=1777"), ("mqueue", "mqueue", "")):
        (dev / name).mkdir()
        linux.mount(kind, dev / name, kind, 0, options)
    os.umask(0o022)


def _mount_proc(proc: Path) -> None:
    """Mount /proc so that no setting of the host's kernel can be changed through it.

    /proc/sys is read-only, except for the network settings, which belong to the machine.
    """
    linux.mount("proc", proc, "proc")
    network = proc / "sys/net"
    descriptor = os.open(network, os.O_PATH | os.O_DIRECTORY)
    try:
        for name in ("sys", "irq", "bus", "fs"):
            if (proc / name).is_dir():
                linux.bind(proc / name, proc / name, read_only=True)
        linux.bind(f"/proc/self/fd/{descriptor}", network)
    finally:
        os.close(descriptor)
