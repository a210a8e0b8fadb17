# SPDX-License-Identifier: GPL-2.0-or-later
"""Machines with their own kernel, for a real DRBD, which the lab's nodes lack.

Each machine is a user-mode Linux process that replaces a node's systemd. It uses the node's network
interfaces and two of its disks, so the lab's networks, cables, power and BMCs work as usual. A
power cut kills the process, and all data in its memory are lost.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, Iterable, Mapping, Sequence

from twonode import idracaccess, image, layer
from twonode.lab import Lab, Provision
from twonode.layer import Recipe
from twonode.network import card_commands
from twonode.plan import NETWORKS, Plan

RELEASE = "forky"
"""The Debian release that provides the kernel. Its user-mode Linux need not trace each system
call, so it is twice as fast as that of Debian 12. It runs with the C library of its release."""

PACKAGES = ("user-mode-linux", "libeatmydata1")
KERNEL = "/usr/lib/lab-kernel"
"""Not in /opt, where `mailha setup` would take it for data and copy it to the mail disk."""

WITHOUT_PRESET = "rm /etc/systemd/system-preset/00-lab.preset"
"""Lets packages enable their units, which the image forbids."""

ENABLE_AS_DEBIAN = """
export SYSTEMCTL_SKIP_SYSV=1
systemctl unmask systemd-logind.service
systemctl enable remote-fs.target
for record in /var/lib/systemd/deb-systemd-helper-enabled/*.wants/*; do
    case ${record##*/} in
        apache2.* | mariadb.* | pcsd*) ;;       # the image has them only for other tests
        *) systemctl enable "${record##*/}" ;;
    esac
done
"""

ORDINARY = Recipe("ordinary", ("apparmor", "lvm2", "udev"), WITHOUT_PRESET, ENABLE_AS_DEBIAN)
"""What Debian's installer gives a server with volume groups, and the image lacks."""

PACKAGE_LIST = "var/lib/dpkg/status"

NICE = -8
"""The priority of a machine and of its session on the host. It is ten times slower than a node, so
with an equal share of the cores, its monitors would time out while other tests run."""

CORE_FILE = "/etc/lab-core"
"""Names the core of the host that runs a machine. Its kernel and its processes take turns at each
page fault and system call. On one core, they need not wake each other across cores."""

PREPARATION = "/etc/lab-prepare"
"""An optional script for slow work. The node runs it once, before its files go to the machine."""

INIT = rf"""#!/bin/sh
set -eu
me=$(hostname)
if [ ! -e /var/lib/copied ]; then
    [ ! -e {PREPARATION} ] || sh -eu {PREPARATION}
    # The machine starts with a copy of the node's file system.
    mount --bind / /mnt
    mount -t tmpfs none /mnt{KERNEL}
    depmod $(ls /mnt/lib/modules)
    mke2fs -q -F -t ext4 -d /mnt /dev/san-$me
    umount --recursive /mnt
    touch /var/lib/copied
fi
set --
for number in 0 1 2; do
    card=eth$number
    mac=$(cat /sys/class/net/$card/address)
    set -- "$@" vec$number:transport=raw,ifname=$card,depth=128,gro=1,mac=$mac
    # Only the machine may respond at its address, not the node.
    echo 1 >/proc/sys/net/ipv6/conf/$card/disable_ipv6
    ip address flush dev $card
done
for directory in dev proc; do
    mkdir -p {KERNEL}/$directory
    mount --rbind /$directory {KERNEL}/$directory
done
export HOME=/dev/shm TMPDIR=/dev/shm
# This kernel's /dev/watchdog resets nothing, and by default its softdog cannot be disarmed.
# The flag t turns discards off. On a busy host, those of mkfs take so long that DRBD disconnects.
nice -n {NICE} taskset --cpu-list $(cat {CORE_FILE}) chroot {KERNEL} \
    linux.uml seccomp=on umid=$me mem=1100M root=/dev/ubda rw init=/usr/sbin/lab-init \
    initcall_blacklist=harddog_miscdev_init softdog.nowayout=0 lsm=apparmor \
    ubdat=/dev/san-$me ubdbt=/dev/san-$me-mail "$@" con=null con0=null,fd:1 &
machine=$!
# The kernel starts a session. A host with autogroups shares its cores by the priority of sessions.
while session=$(cut -d ' ' -f 6 /proc/$machine/stat) && [ $session != $machine ]; do sleep 0.1; done
echo {NICE} >/proc/$machine/autogroup || :
wait $machine
"""

MACHINE_INIT = """#!/usr/bin/python3 -IS
import mmap, os, time
if os.fork():
    os.execv("/sbin/init", ["/sbin/init"])
file, page = os.open(__file__, os.O_RDONLY | os.O_DIRECT), mmap.mmap(-1, 4096)
while True:
    os.preadv(file, [page], 0)
    time.sleep(0.1)
"""
"""Starts systemd, and keeps reading from the disk.

Now and then the kernel misses the interrupt for a finished disk request. It notices the request
only with the next one, which takes up to 30 seconds on an idle machine.
"""

NETWORK = """\
[Unit]
DefaultDependencies=no
After=local-fs.target
Before=network.target sysinit.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip -batch /etc/cards
ExecStart=ssh-keygen -A
[Install]
WantedBy=sysinit.target
"""

HOURLY = """\
[Timer]
OnUnitActiveSec=
OnActiveSec=10s
OnUnitActiveSec=1h
"""
"""For mailha-watch.timer. A probe each minute would take a third of a machine's only core."""

SSH = [
    "ssh",
    "-q",
    "-i",
    idracaccess.KEY,
    "-o",
    "StrictHostKeyChecking=no",
    "-o",
    "UserKnownHostsFile=/dev/null",
    "-o",
    "ConnectTimeout=60",
    "-o",
    "ServerAliveInterval=5",
    # A login takes seconds on these machines, so reuse the connection.
    "-o",
    "ControlMaster=auto",
    "-o",
    "ControlPersist=60",
    "-o",
    "ControlPath=/run/%h",
]


class Kernels(Lab):
    """A lab of machines with their own kernel. disks: the MiB of each machine's /dev/ubdb."""

    def __init__(
        self,
        name: str,
        *,
        disks: Mapping[str, int],
        layers: Sequence[Recipe],
        provision: Iterable[Provision],
        **options: Any,
    ) -> None:
        (size,) = disks.values()
        super().__init__(
            name,
            init="/usr/sbin/kernel",
            layers=(*layers, ORDINARY),
            provision=[*provision, self._install],
            disks={"alice": 4096, "bob": 4096, "alice-mail": size, "bob-mail": size},
            **options,
        )

    def _install(self, node: str, disk: Path) -> None:
        """Install the kernel, the boot files and the lab's SSH key."""
        shutil.copytree(_kernel(), disk / KERNEL.lstrip("/"), symlinks=True)
        (disk / KERNEL.lstrip("/") / "usr/lib/uml/modules").rename(disk / "usr/lib/modules")
        cards = [
            f"link set vec{number} name {network.interface}"
            for number, network in enumerate(NETWORKS)
        ] + card_commands(self.plan, node)
        key = subprocess.run(
            ["ssh-keygen", "-y", "-f", disk / idracaccess.KEY.lstrip("/")],
            check=True,
            stdout=subprocess.PIPE,
            text=True,
        ).stdout
        cores = sorted(os.sched_getaffinity(0))
        core = cores[(os.getpid() + self.plan.number(node)) % len(cores)]
        for path, text, mode in (
            (CORE_FILE.lstrip("/"), f"{core}\n", 0o644),
            ("usr/sbin/kernel", INIT, 0o755),
            ("usr/sbin/lab-init", MACHINE_INIT, 0o755),
            (PACKAGE_LIST, _packages_of([disk, *self.plan.layers]), 0o644),
            ("etc/cards", "\n".join(cards) + "\n", 0o644),
            ("etc/systemd/system/cards.service", NETWORK, 0o644),
            ("usr/lib/systemd/system/mailha-watch.timer.d/lab.conf", HOURLY, 0o644),
            ("root/.ssh/authorized_keys", key, 0o600),
        ):
            (disk / path).parent.mkdir(parents=True, exist_ok=True)
            (disk / path).write_text(text)
            (disk / path).chmod(mode)
        wants = disk / "etc/systemd/system/sysinit.target.wants"
        wants.mkdir(parents=True, exist_ok=True)
        (wants / "cards.service").symlink_to("/etc/systemd/system/cards.service")

    def shutdown(self, node: str, timeout: float = 120.0) -> None:
        """Stop the cluster on a machine, and power it off. A normal shutdown may hang."""
        self.execute(
            node, ["sh", "-euc", "systemctl stop pacemaker corosync; sync"], timeout=timeout
        )
        self.poweroff(node)

    def _write_disk(self, node: str) -> None:
        """Make the witness an ordinary node of the lab."""
        if node == self.plan.witness:
            init = self.places.machine_disk(node) / self.plan.init.lstrip("/")
            init.parent.mkdir(parents=True)
            init.symlink_to(Plan.init)
        super()._write_disk(node)

    def separate(self, one: str, other: str) -> None:
        """Drop all packets between two machines, until each of them reboots."""
        self._set_neighbours(one, other, "replace {} dev {} lladdr 02:00:00:00:00:ff nud permanent")

    def reconnect(self, one: str, other: str) -> None:
        """Undo `separate`."""
        self._set_neighbours(one, other, "flush to {} dev {} nud permanent")

    def _set_neighbours(self, one: str, other: str, command: str) -> None:
        for node, peer in ((one, other), (other, one)):
            self.execute(
                node,
                ["ip", "-batch", "-"],
                timeout=60,
                input="".join(
                    f"neigh {command.format(self.plan.address(peer, network), network.interface)}\n"
                    for network in NETWORKS
                ),
            )

    def copy_logs(self, node: str, target: Path) -> None:
        """Copy /var/log out of a machine's file system, which may not have been unmounted."""
        if node == self.plan.witness:
            super().copy_logs(node, target)
            return
        target.mkdir(parents=True, exist_ok=True)
        subprocess.run(
            ["debugfs", "-c", "-R", f'rdump /var/log "{target}"', self.places.disk_image(node)],
            capture_output=True,
        )

    def renew(self, node: str) -> None:
        """Reset a powered-off machine to the node's files. Its second disk is kept."""
        (self.places.machine_disk(node) / "var/lib/copied").unlink()

    def execute(
        self, node: str, argv: Sequence[str], *, environment: Mapping[str, str] = {}, **options: Any
    ) -> subprocess.CompletedProcess[str]:
        """Run a command on a machine, as root; see Lab."""
        if node == self.plan.witness:
            return super().execute(node, argv, environment=environment, **options)
        # The machine is ten times slower than a node.
        options["timeout"] *= 10
        command = ["env", *(f"{name}={value}" for name, value in environment.items()), *argv]
        return self.client(*SSH, f"root@{self.plan.address(node)}", shlex.join(command), **options)


def _packages_of(layers: Iterable[Path | str]) -> str:
    """Return dpkg's list with the packages of all layers. Each layer's list hides those below."""
    entries: dict[str, str] = {}
    for file in filter(Path.exists, [Path(directory, PACKAGE_LIST) for directory in layers]):
        for entry in file.read_text().strip().split("\n\n"):
            entries.setdefault(entry.strip().partition("\n")[0], f"{entry}\n\n")
    return "".join(entries.values())


def _kernel() -> Path:
    """Return the directory with the kernel and its libraries; fetch it if it is missing.

    LAB_KERNEL names another directory with the same layout, for example with the DRBD 9 module.
    """
    if os.environ.get("LAB_KERNEL"):
        return Path(os.environ["LAB_KERNEL"])
    cached = image.CACHE / "-".join(["kernel", RELEASE, *PACKAGES])
    with image.cache_lock("kernel"):
        if not cached.is_dir():
            _fetch_kernel(cached)
    return cached


def _fetch_kernel(target: Path) -> None:
    """Extract the packages under a temporary name, and rename that directory to `target`."""
    with tempfile.TemporaryDirectory(prefix=".kernel-", dir=image.CACHE) as directory:
        bare, extracted = Path(directory) / "bare", Path(directory) / "made"
        # Nothing is installed in this root, so apt also fetches the libraries.
        (bare / "var/lib/dpkg").mkdir(parents=True)
        (bare / "var/lib/dpkg/status").touch()
        print("fetching the kernel", file=sys.stderr)
        layer.fetch(RELEASE, PACKAGES, bare, Path(directory) / "apt", bare / "fetched", ("",))
        for package in (bare / "fetched").glob("*.deb"):
            subprocess.run(["dpkg-deb", "--extract", package, extracted], check=True)
        for name in ("lib", "lib64"):
            (extracted / name).symlink_to(f"usr/{name}")
        # Disable fsync, because the machine's data need not survive a crash of the host.
        (extracted / "etc/ld.so.preload").write_text("libeatmydata.so\n")
        extracted.rename(target)
