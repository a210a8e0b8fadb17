# SPDX-License-Identifier: GPL-2.0-or-later
"""Check whether this machine can run a lab. Each finding ends with a remedy.

Cheap features are tested directly, in temporary namespaces. No file reliably shows the kernel's
configuration or a container's limits.
"""

from __future__ import annotations

import os
import platform
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import List, Mapping, Tuple

from twonode import backing, image
from twonode.plan import DATA

OLDEST_KERNEL = (5, 10)
"""Overlays can be mounted "volatile" since 5.10, which is also Debian 11's kernel."""

MEMORY_MEBIBYTES = 1500
DISK_MEBIBYTES = 2500
TRIAL_LIMIT = 10.0

PROGRAMS = {"ip": "iproute2", "unshare": "util-linux", "nsenter": "util-linux",
            "setpriv": "util-linux", "mkfs.ext4": "e2fsprogs", "apt-config": "apt"}
"""Program that the lab runs on the host -> its Debian package."""

SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

# Each script runs in a child with new namespaces. $1 is a directory on the file system of the
# nodes' disks.
RIGHTS = {
    "namespaces": ("true", "start the container with all rights (--privileged)"),
    "loop devices": ("[ -e /dev/loop-control ]", "run modprobe loop on the host"),
}
TRIALS = {
    "cgroup version 2": (
        # Not on /sys/fs/cgroup: that fails if the host has cgroup2 mounted there.
        'mkdir "$1/c" && mount -t cgroup2 cgroup2 "$1/c"',
        "boot a kernel with CONFIG_CGROUPS, and without cgroup_no_v1=all for containers"),
    "an overlay below /var/lib": (
        'mkdir "$1/l" "$1/u" "$1/w" "$1/m" && mount -t overlay overlay '
        '-o "lowerdir=$1/l,upperdir=$1/u,workdir=$1/w" "$1/m"',
        "boot a kernel with overlayfs"),
    "a bridge and a virtual network card": (
        "ip link add t0 type bridge && ip link add t1 type veth peer name t2",
        "boot a Debian kernel, which has the modules bridge and veth"),
}


def check(suite: str = "bookworm") -> List[str]:
    """Return the reasons why a lab with nodes of `suite` cannot run here; empty if it can.

    Takes less than 2 s. It changes nothing, except that backing.ensure() may mount a file system.
    """
    if os.geteuid() != 0:
        return ["only root can create machines: run this with sudo"]
    findings = [*_kernel(), *_programs(suite), *_memory(), *_disk(suite)]
    return findings or _try(RIGHTS) or _backing() or _try(TRIALS)


def _kernel() -> List[str]:
    release = platform.release()
    numbers = tuple(int("".join(filter(str.isdigit, part)) or 0)
                    for part in release.split("-")[0].split(".")[:2])
    if numbers >= OLDEST_KERNEL:
        return []
    return [f"the kernel is {release}, older than {OLDEST_KERNEL[0]}.{OLDEST_KERNEL[1]}: "
            f"boot the kernel of Debian 11 or later"]


def _programs(suite: str) -> List[str]:
    wanted = dict(PROGRAMS)
    if not image.place(suite).is_dir():
        wanted["mmdebstrap"] = "mmdebstrap"
    missing = sorted({package for program, package in wanted.items()
                      if shutil.which(program, path=SYSTEM_PATH) is None})
    return [f"packages are missing: apt-get install {' '.join(missing)}"] if missing else []


def _memory() -> List[str]:
    facts = dict(line.split(":", 1) for line in Path("/proc/meminfo").read_text().splitlines())
    available = int(facts["MemAvailable"].split()[0]) // 1024
    if available >= MEMORY_MEBIBYTES:
        return []
    return [f"{available} MiB of memory are available, but two nodes need {MEMORY_MEBIBYTES}: "
            f"stop other programs, or use a larger machine"]


def _disk(suite: str) -> List[str]:
    wanted = DISK_MEBIBYTES if not image.place(suite).is_dir() else DISK_MEBIBYTES // 2
    findings = []
    for path in (image.CACHE, DATA):
        while not path.exists():
            path = path.parent
        free = shutil.disk_usage(path).free >> 20
        if free < wanted:
            findings.append(f"{path} has {free} MiB free, but the lab needs {wanted}: free space")
    return findings


def _backing() -> List[str]:
    try:
        backing.ensure()
    except (OSError, subprocess.CalledProcessError) as error:
        return [f"no file system here supports overlays for images and machines ({error}): put "
                "/var on ext4, xfs or btrfs"]
    return []


def _try(trials: Mapping[str, Tuple[str, str]]) -> List[str]:
    """Return the finding of the first trial that fails."""
    DATA.mkdir(parents=True, exist_ok=True)
    for what, (script, remedy) in trials.items():
        with tempfile.TemporaryDirectory(prefix=".trial-", dir=DATA) as directory:
            trial = subprocess.run(
                ["unshare", "--mount", "--propagation", "private", "--net", "--cgroup", "--pid",
                 "--fork", "sh", "-c", script, "sh", directory], timeout=TRIAL_LIMIT,
                stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                encoding="utf-8", errors="replace")
        if trial.returncode != 0:
            output = " ".join(trial.stdout.split())
            return [f"{what} cannot be used here{output and f' ({output})'}: {remedy}"]
    return []
