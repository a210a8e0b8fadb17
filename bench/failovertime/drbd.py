# SPDX-License-Identifier: GPL-2.0-or-later
"""Both pairs with a real DRBD, on machines whose kernels are emulated."""

from __future__ import annotations

import os
import time

from failover import mail
from failover.cluster import wait_for
from failover.watchdogs import NODES
from failovertime import rounds
from failovertime.pairs import TIMEOUT, ByHand, BySetup, Pair
from failovertime.report import Results
from failovertime.sites import Site
from mailserver import pairs
from mailserver.pairs import sh
from sidebyside import command, ending
from twonode.kernels import Kernels
from twonode.plan import INTERCONNECT

TOKEN = 10
"""Corosync's token in seconds, as for virtual machines. A shorter one would fence a busy node."""

QUERY_PAUSE = 5.0
"""Seconds between two queries. Each one keeps a machine's only core busy."""

DISK = "/dev/ubdb"

WITHOUT_THROTTLING = "crm_attribute --name load-threshold --update 10000%"
"""On one slow core, Pacemaker would run only one action at a time."""

CLONE = """
primitive drbd ocf:linbit:drbd params drbd_resource=mail \\
    op monitor interval=29s role=Promoted op monitor interval=31s role=Unpromoted
clone mirror drbd meta promotable=true promoted-max=1 clone-max=2 notify=true
colocation mail_with_mirror inf: mail mirror:Promoted
order mail_after_mirror Mandatory: mirror:promote mail:start
op_defaults timeout=240s
"""


class OnDrbd(Pair):
    """What both pairs have in common."""

    kind = Kernels

    def _wait_for_boot(self) -> None:
        wait_for("the boot", lambda: all(self.query(node, "hostname") for node in NODES), TIMEOUT)

    def _active(self) -> str:
        """Return the active node, once the standby may take over."""
        time.sleep(QUERY_PAUSE)
        state = self.query(NODES[0], "drbdadm dstate mail; cibadmin --query --scope constraints")
        if "UpToDate/UpToDate" not in state or "drbd-newest" in state:
            return ""
        return super()._active()


class DrbdBySetup(OnDrbd, BySetup):
    """Setup gets a volume group on each machine."""

    def build(self) -> None:
        """Make the pair."""
        super().build()
        sh(self.lab, NODES[0], WITHOUT_THROTTLING)

    def _install(self, answers: list[str]) -> None:
        self._wait_for_boot()
        for node in NODES:
            sh(self.lab, node, f"vgcreate --yes data {DISK}")
        volume_groups = [f"disk.{node}: data" for node in NODES]
        pairs.build(self.lab, self.site.script, [*answers, *volume_groups], disk="drbd")


class DrbdByHand(OnDrbd, ByHand):
    """DRBD with its defaults, and without a handler that fences the peer."""

    device = "/dev/drbd0"

    def build(self) -> None:
        """Install the site on both nodes, link its data to the mirror, and load the resources."""
        lab, first = self.lab, NODES[0]
        self._wait_for_boot()
        for installation in [ending.in_background(self._install, node) for node in NODES]:
            installation.result()
        sh(lab, first, "drbdadm wait-connect mail; drbdadm new-current-uuid --clear-bitmap mail")
        sh(lab, first, f"drbdadm primary mail; mkfs.ext4 -q {self.device}")
        for node in NODES:
            sh(lab, node, "drbdadm primary mail")
            self._link_data(node)
            sh(lab, node, "udevadm settle; drbdadm secondary mail")
        lab.wait_online(TIMEOUT)
        sh(lab, first, WITHOUT_THROTTLING)
        self._load(self._configuration() + CLONE)

    def _install(self, node: str) -> None:
        lines = ["resource mail {", f"device {self.device}; disk {DISK}; meta-disk internal;"]
        for name in NODES:
            address = self.lab.plan.address(name, INTERCONNECT)
            lines.append(f"on {name} {{ address {address}:7789; }}")
        self.lab.copy_in(node, "/etc/drbd.d/mail.res", "\n".join([*lines, "}\n"]).encode())
        self.lab.copy_in(node, "/etc/drbd.d/global_common.conf", b"global { usage-count no; }\n")
        sh(self.lab, node, self.site.script)
        sh(self.lab, node, f"wipefs -a {DISK}; drbdadm create-md --force mail; drbdadm up mail")


def measure(site: Site, runs: int) -> Results:
    """Measure one pair after the other. The monitors of an idle pair would slow the other one."""
    usual_limit = mail.ANSWER_LIMIT
    results: dict[tuple[str, str], list[rounds.Run]] = {}
    for kind in DrbdByHand, DrbdBySetup:
        pair = kind(f"fd{os.getpid()}", site, TOKEN)
        try:
            mail.ANSWER_LIMIT = TOKEN  # longer than a slow reply, and shorter than any failover
            command.say(f"{site.title}: building the pair ({pair.title})")
            pair.lab.up(wait=False)
            pair.build()
            results.update(rounds.measure([pair], runs))
        finally:
            mail.ANSWER_LIMIT = usual_limit
            pair.lab.down()
    return results
