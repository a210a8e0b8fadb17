# SPDX-License-Identifier: GPL-2.0-or-later
"""The Dovecot example with sbd: examples/fencing/witness.crm, or sbd.crm with its disk."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any, Callable

from failover import configuration
from failover.cluster import Cluster, Say
from failover.product import EXAMPLES, NodeFile
from failover.products.dovecot import Dovecot
from mailserver.recipe import DOVECOT
from twonode.layer import Recipe

NODES, WITNESS = ("alice", "bob"), "carol"

MAIL_DISK, SBD_DISK = "dovecot", "/dev/san-sbd"

# All machines share the layer, so the certificates for the cluster "lab" need not be copied.
_CERTIFICATES = """
rm -f /etc/systemd/system/*/sbd.service /etc/systemd/system/*/corosync-q* /etc/rc?.d/S*
node=/etc/corosync/qdevice/net/nssdb witness=/etc/corosync/qnetd/nssdb
corosync-qdevice-net-certutil -i -c $witness/qnetd-cacert.crt
corosync-qdevice-net-certutil -r -n lab
corosync-qnetd-certutil -s -c $node/qdevice-net-node.crq -n lab
corosync-qdevice-net-certutil -M -c $witness/cluster-lab.crt
"""

WITH_SBD = Recipe("sbd", (*DOVECOT.packages, "sbd", "corosync-qdevice", "corosync-qnetd"),
                  before=DOVECOT.before, after=DOVECOT.after + _CERTIFICATES)
"""One layer for all machines. With two layers, one /etc/passwd would hide the other."""

SETTINGS = NodeFile("fencing/nodes/sbd", "etc/default/sbd", 0o644)

# The image has no links for init scripts, so "enable" would fail without this variable.
_ENABLE = ("env", "SYSTEMCTL_SKIP_SYSV=1", "systemctl", "enable", "--quiet")


class WatchdogCluster(Cluster):
    """Dovecot with the timeouts of the examples, on nodes that have watchdogs."""

    def __init__(self, name: str, suite: str = "", *, with_disk: bool = False,
                 timeouts: Callable[[str], str] = str, **options: Any) -> None:
        """Describe the cluster. with_disk: sbd has a shared disk, and there is no witness.

        timeouts: changes the text of corosync.conf.
        """
        self._timeouts = timeouts
        product = Dovecot()
        product.layers = (WITH_SBD,)
        product.disks = {**product.disks, **({"sbd": 16} if with_disk else {})}
        self.with_disk = with_disk
        super().__init__(product, name, suite, as_shipped=True, watchdogs=NODES,
                         witness="" if with_disk else WITNESS, **options)
        self.fencing = configuration.with_values(
            (EXAMPLES / "fencing" / ("sbd.crm" if with_disk else "witness.crm")).read_text(),
            self.lab.plan, {"/dev/mapper/sbd": SBD_DISK})

    def up(self, say: Say = lambda line: None) -> None:
        """Start the example, and add the fencing configuration."""
        super().up(say)
        say(f"loading examples/fencing/{'sbd' if self.with_disk else 'witness'}.crm")
        if not self.with_disk:
            self.lab.execute(WITNESS, [*_ENABLE, "--now", "corosync-qnetd"], timeout=60)
            self.wait_until("both nodes have the vote of the witness", self.witness_votes)
        for node in NODES:
            # Enable it only now, because the first boot needs no delay.
            self.lab.execute(node, [*_ENABLE, "mailha-boot-delay"], timeout=60)
        self.load_fencing()

    def load_fencing(self) -> None:
        """Load the fencing example, and wait until the cluster has applied it."""
        self.lab.execute(NODES[0], ["crm", "--force", "configure", "load", "update", "-"],
                         input=self.fencing, timeout=120)
        self.lab.execute(NODES[0], ["crm_resource", "--wait"], timeout=120)

    def witness_votes(self) -> bool:
        """Return True if both nodes count three votes."""
        return all(re.search(r"Total votes: +3", self.lab.execute(
            node, ["corosync-quorumtool", "-s"], timeout=20, check=False).stdout) for node in NODES)

    def _provision(self, node: str, disk: Path) -> None:
        super()._provision(node, disk)
        configuration.install(disk, [SETTINGS])
        path = disk / "etc/corosync/corosync.conf"
        path.write_text(self._timeouts(path.read_text()))
        links = ["corosync.service.requires/sbd.service", "pacemaker.service.requires/sbd.service"]
        if self.with_disk:
            with open(disk / SETTINGS.place, "a") as settings:
                settings.write(f"SBD_DEVICE={SBD_DISK}\n")
            _format_at_first_boot(node, disk)
        else:
            links.append("multi-user.target.wants/corosync-qdevice.service")
            [section] = configuration.node_files([NodeFile(
                "fencing/nodes/quorum.conf", "", 0,
                {"203.0.113.9": self.lab.plan.address(WITNESS)})]).values()
            path.write_text(re.sub(r"(?ms)^quorum \{.*?^\}\n", section, path.read_text()))
        for link in (disk / "etc/systemd/system" / name for name in links):
            link.parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(f"/lib/systemd/system/{link.name}")


def _format_at_first_boot(node: str, disk: Path) -> None:
    """Make alice format the sbd disk before sbd first starts, and make bob wait for that."""
    dump = f"sbd -d {SBD_DISK} dump"
    script = f"{dump} || sbd -d {SBD_DISK} -1 10 -4 20 create" if node == NODES[0] \
        else f"until {dump}; do sleep 0.2; done"
    path = disk / "etc/systemd/system/sbd.service.d/lab.conf"
    path.parent.mkdir(parents=True)
    path.write_text(f"[Service]\nExecStartPre=/bin/sh -c '{script}'\n")
