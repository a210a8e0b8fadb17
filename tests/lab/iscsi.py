# SPDX-License-Identifier: GPL-2.0-or-later
"""Machines with their own kernels on a real SAN: tgt, open-iscsi over two paths, and multipathd.

The target runs on the lab's outside machine.
"""

from __future__ import annotations

import re
import shutil
import textwrap
from pathlib import Path

from bare_machines import booted
from mirrored import LONG_PAUSE, LONG_TIMEOUT, query
from twonode import layer
from twonode.kernels import WITHOUT_PRESET, Kernels
from twonode.layer import Recipe
from twonode.plan import LAN, MANAGEMENT
from twonode.supervisor import OUTSIDE
from waiting import wait_for
from whole_sites import sh

INITIATOR = Recipe("initiator", ("open-iscsi", "multipath-tools", "fdisk"), WITHOUT_PRESET)
TARGET = Recipe("target", ("tgt",))

PORTALS = {network: network.address(240) for network in (LAN, MANAGEMENT)}

IQN = "iqn.2027-01.example.town"

MANUAL = Path(__file__).parents[2] / "docs/san.md"

MULTIPATH = textwrap.dedent(re.search(r"(?m)^ +defaults \{\n(.+\n)+", MANUAL.read_text())[0])

ALIAS = """\
    multipath {{
        wwid 360000000000000000e0000000001{lun:04x}
        alias {name}
    }}
"""
"""tgt makes the WWID from the numbers of the target and the LUN."""

LAB_NAMES = 'ENV{DM_UUID}=="mpath-*", SYMLINK+="san-$env{DM_NAME}"\n'


class San(Kernels):
    """disks: the MiB of each empty LUN. Its map is /dev/mapper/NAME, and also /dev/san-NAME."""

    identity = "vendor_id=IET,product_id=VIRTUAL-DISK"
    """What the LUNs claim to be. multipath has no built-in entry for tgt's own names."""

    def __init__(self, name, *, disks, layers, provision, **options):
        self.luns = dict(disks)
        super().__init__(
            name,
            disks={"mail": 16},
            layers=(*layers, INITIATOR),
            provision=[*provision, self._configure],
            **options,
        )

    def multipath_conf(self, settings=MULTIPATH):
        """Return the text of multipath.conf: the settings, and the aliases of the LUNs."""
        aliases = [ALIAS.format(lun=lun, name=name) for lun, name in enumerate(self.luns, 1)]
        return f"{settings}multipaths {{\n{''.join(aliases)}}}\n"

    def _configure(self, node, disk):
        for path, text in {
            "etc/multipath.conf": self.multipath_conf(),
            "etc/iscsi/initiatorname.iscsi": f"InitiatorName={IQN}:{node}\n",
            "usr/lib/udev/rules.d/90-lab.rules": LAB_NAMES,
            # These machines have no initramfs, which would load them.
            "usr/lib/modules-load.d/lab.conf": "sd_mod\ndm-multipath\ndm-service-time\n",
        }.items():
            (disk / path).parent.mkdir(parents=True, exist_ok=True)
            (disk / path).write_text(text)

    def _prepare(self, progress):
        super()._prepare(progress)
        programs = layer.ensure(self.plan.suite, TARGET, progress) / "usr"
        outside = self.places.machine_disk(OUTSIDE)
        shutil.copytree(programs, outside / "usr", symlinks=True, dirs_exist_ok=True)

    def up(self, wait=True, progress=lambda line: None):
        """Boot the machines, and let them log in to the target, now and at each boot."""
        super().up(False, progress)
        for network, address in PORTALS.items():
            self.client("ip", "address", "add", f"{address}/24", "dev", network.name)
        self._start_target()
        for node in self.plan.nodes:
            wait_for(f"the boot of {node}", lambda: booted(self, node), timeout=LONG_TIMEOUT)
            for address in PORTALS.values():
                sh(self, node, f"iscsiadm -m discovery -t sendtargets -p {address}")
            sh(self, node, "iscsiadm -m node -o update -n node.startup -v automatic")
            sh(self, node, "systemctl restart open-iscsi")
        for node in self.plan.nodes:
            self.wait_for_paths(node)
        if wait:
            self.wait_online(LONG_TIMEOUT)

    def _start_target(self):
        portals = ",".join(f"portal={address}" for address in PORTALS.values())
        self.client("sh", "-c", f"tgtd --iscsi {portals} >/dev/null 2>&1")
        offline = "tgtadm --mode system --op update --name State --value offline".split()
        wait_for("tgtd", lambda: self.client(*offline, check=False).returncode == 0)
        commands = [f"tgtadm --mode target --op new --tid 1 --targetname {IQN}:san"]
        for lun, (name, size) in enumerate(self.luns.items(), 1):
            commands.append(f"truncate --size {size}M /srv/{name}")
            commands.append(f"tgtadm --mode logicalunit --op new -t 1 --lun {lun} -b /srv/{name}")
            commands.append(f"tgtadm -m logicalunit --op update -t 1 -l {lun} -P {self.identity}")
        commands.append("tgtadm --mode target --op bind --tid 1 --initiator-address ALL")
        commands.append("tgtadm --mode system --op update --name State --value ready")
        self.client("sh", "-eu", input="\n".join(commands))

    def enlarge(self, mebibytes):
        """Add space to each LUN. tgtd must restart to notice that."""
        self.luns = {name: size + mebibytes for name, size in self.luns.items()}
        self.client("fuser", "--kill", "/usr/sbin/tgtd")
        wait_for("the end of tgtd", lambda: not self.client("ss", "-Hltn", "sport 3260").stdout)
        self._start_target()
        for node in self.plan.nodes:
            for name in self.luns:
                sh(self, node, f"dd if=/dev/mapper/{name} of=/dev/null iflag=direct count=1")
            self.wait_for_paths(node)

    def cut_paths(self, node, networks=tuple(PORTALS)):
        """Drop the target's packets to a machine. Corosync and the BMCs are not affected."""
        self._change_rules("add", node, networks)

    def heal_paths(self, node, networks=tuple(PORTALS)):
        """Undo cut_paths()."""
        self._change_rules("delete", node, networks)

    def _change_rules(self, verb, node, networks):
        for network in networks:
            ends = ["from", PORTALS[network], "to", self.plan.address(node, network)]
            self.client("ip", "rule", verb, *ends, "blackhole")

    def wait_for_paths(self, node, working=len(PORTALS)):
        """Wait until each LUN has this many paths, and the kernel has given up the others."""

        def have_settled():
            states = query(self, node, "multipathd show paths raw format '%t %T'").splitlines()
            is_blocked = "blocked" in query(self, node, "cat /sys/block/sd*/device/state")
            return states.count("active ready") == working * len(self.luns) and not is_blocked

        what = f"{working} paths on {node}"
        wait_for(what, have_settled, timeout=LONG_TIMEOUT, max_pause=LONG_PAUSE)
