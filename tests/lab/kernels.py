# SPDX-License-Identifier: GPL-2.0-or-later
"""Machines with a kernel of their own, for what the laboratory's nodes cannot have: a real DRBD.

Each is a process of user-mode Linux in the place of a node's systemd. It has the node's cards and
two of its disks, so that networks, cables, power and BMCs are those of the laboratory. A power cut
kills it with all that is in its memory.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from twonode import idracaccess, image, layer
from twonode.lab import Lab
from twonode.layer import Recipe
from twonode.plan import NETWORKS, Plan

RELEASE = "forky"
"""The release of Debian with the kernel. Its user-mode Linux need not trace each system call, and
takes half the time of that of Debian 12. It runs with the C library of its release."""

PACKAGES = ("user-mode-linux", "libeatmydata1")
KERNEL = "/opt/kernel"

VOLUMES = Recipe("volumes", ("lvm2", "udev"))
"""What a machine with volume groups has."""

INIT = rf"""#!/bin/sh
set -eu
me=$(hostname)
if [ ! -e /var/lib/copied ]; then
    # The machine begins with all that the node has.
    mount --bind / /mnt
    depmod $(ls /mnt/lib/modules)
    mke2fs -q -F -t ext4 -d /mnt /dev/san-$me
    umount /mnt
    touch /var/lib/copied
fi
set --
for number in 0 1 2; do
    card=eth$number
    mac=$(cat /sys/class/net/$card/address)
    set -- "$@" vec$number:transport=raw,ifname=$card,depth=128,gro=1,mac=$mac
    # Only the machine answers at its address.
    echo 1 >/proc/sys/net/ipv6/conf/$card/disable_ipv6
    ip address flush dev $card
done
for each in dev proc; do
    mkdir -p {KERNEL}/$each
    mount --rbind /$each {KERNEL}/$each
done
export HOME=/dev/shm TMPDIR=/dev/shm
# This kernel's own /dev/watchdog resets nothing, and its softdog could not be disarmed.
chroot {KERNEL} linux.uml seccomp=on umid=$me mem=1100M root=/dev/ubda rw \
    initcall_blacklist=harddog_miscdev_init softdog.nowayout=0 \
    ubda=/dev/san-$me ubdb=/dev/san-$me-mail "$@" con=null con0=null,fd:1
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

SSH = ["ssh", "-q", "-i", idracaccess.KEY, "-o", "StrictHostKeyChecking=no",
       "-o", "UserKnownHostsFile=/dev/null", "-o", "ConnectTimeout=60",
       "-o", "ServerAliveInterval=5",
       # A login takes such a machine seconds.
       "-o", "ControlMaster=auto", "-o", "ControlPersist=60", "-o", "ControlPath=/run/%h"]


class Kernels(Lab):
    """A laboratory of such machines. disks: MiB of the second disk of each, /dev/ubdb."""

    def __init__(self, name, *, disks, layers, provision, **options):
        (size,) = disks.values()
        # The uppermost layer says which packages are installed.
        super().__init__(name, init="/usr/sbin/kernel", layers=(*layers, VOLUMES),
                         provision=[*provision, self._install],
                         disks={"alice": 4096, "bob": 4096, "alice-mail": size, "bob-mail": size},
                         **options)

    def _install(self, node, disk):
        """Write what the machine boots with, and how the laboratory logs in."""
        shutil.copytree(_kernel(), disk / KERNEL.lstrip("/"), symlinks=True)
        (disk / "usr/lib").mkdir(parents=True, exist_ok=True)
        (disk / KERNEL.lstrip("/") / "usr/lib/uml/modules").rename(disk / "usr/lib/modules")
        cards = ["link set lo up"]
        for number, network in enumerate(NETWORKS):
            cards += [f"link set vec{number} name {network.interface}",
                      f"address add {self.plan.address(node, network)}/24 dev {network.interface}",
                      f"link set {network.interface} up"]
        key = subprocess.run(["ssh-keygen", "-y", "-f", disk / idracaccess.KEY.lstrip("/")],
                             check=True, stdout=subprocess.PIPE, text=True).stdout
        for path, text, mode in (
                ("usr/sbin/kernel", INIT, 0o755), ("etc/cards", "\n".join(cards) + "\n", 0o644),
                ("etc/systemd/system/cards.service", NETWORK, 0o644),
                ("root/.ssh/authorized_keys", key, 0o600)):
            (disk / path).parent.mkdir(parents=True, exist_ok=True)
            (disk / path).write_text(text)
            (disk / path).chmod(mode)
        for unit, target in (("cards", "sysinit"), ("ssh", "multi-user")):
            wants = disk / f"etc/systemd/system/{target}.target.wants"
            wants.mkdir(parents=True, exist_ok=True)
            place = "/etc" if unit == "cards" else "/lib"
            (wants / f"{unit}.service").symlink_to(f"{place}/systemd/system/{unit}.service")

    def shutdown(self, node, timeout=120.0):
        """Stop the cluster on a machine, and switch it off. Its own shutdown may never end."""
        self.execute(node, ["sh", "-euc", "systemctl stop pacemaker corosync; sync"],
                     timeout=timeout)
        self.poweroff(node)

    def _write_disk(self, node):
        """The witness is an ordinary machine of the laboratory."""
        if node == self.plan.witness:
            init = self.places.machine_disk(node) / self.plan.init.lstrip("/")
            init.parent.mkdir(parents=True)
            init.symlink_to(Plan.init)
        super()._write_disk(node)

    def separate(self, one, other):
        """Let what two machines send to each other vanish, until each of them boots."""
        self._set_neighbours(one, other, "replace {} dev {} lladdr 02:00:00:00:00:ff nud permanent")

    def reconnect(self, one, other):
        """Undo `separate`."""
        self._set_neighbours(one, other, "flush to {} dev {} nud permanent")

    def _set_neighbours(self, one, other, command):
        for node, peer in ((one, other), (other, one)):
            self.execute(node, ["ip", "-batch", "-"], timeout=60, input="".join(
                f"neigh {command.format(self.plan.address(peer, network), network.interface)}\n"
                for network in NETWORKS))

    def renew(self, node):
        """Let a machine that is off begin again with what the node has; its second disk stays."""
        (self.places.machine_disk(node) / "var/lib/copied").unlink()

    def execute(self, node, argv, *, environment={}, **options):
        """Run a command on a machine, as root; see Lab."""
        if node == self.plan.witness:
            return super().execute(node, argv, environment=environment, **options)
        # It is ten times slower than a node.
        options["timeout"] *= 10
        words = ["env", *(f"{name}={value}" for name, value in environment.items()), *argv]
        return self.client(*SSH, f"root@{self.plan.address(node)}", shlex.join(words), **options)


def _kernel():
    """Return the directory with the kernel and its libraries; fetch it if there is none.

    LAB_KERNEL names one that is laid out in the same way, as one with the module of DRBD 9.
    """
    if os.environ.get("LAB_KERNEL"):
        return Path(os.environ["LAB_KERNEL"])
    place = image.CACHE / "-".join(["kernel", RELEASE, *PACKAGES])
    if not place.is_dir():
        with tempfile.TemporaryDirectory(prefix=".kernel-", dir=image.CACHE) as directory:
            bare, made = Path(directory) / "bare", Path(directory) / "made"
            # Nothing is installed there, so that the libraries come along.
            (bare / "var/lib/dpkg").mkdir(parents=True)
            (bare / "var/lib/dpkg/status").touch()
            print("fetching the kernel", file=sys.stderr)
            layer.fetch(RELEASE, PACKAGES, bare, Path(directory) / "apt",
                        bare / "fetched", ("",))
            for package in (bare / "fetched").glob("*.deb"):
                subprocess.run(["dpkg-deb", "--extract", package, made], check=True)
            for name in ("lib", "lib64"):
                (made / name).symlink_to(f"usr/{name}")
            # What a machine writes need not survive the host, whose disk it would else wait for.
            (made / "etc/ld.so.preload").write_text("libeatmydata.so\n")
            made.rename(place)
    return place
