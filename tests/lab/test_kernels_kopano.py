# SPDX-License-Identifier: GPL-2.0-or-later
"""examples/kopano-drbd on a real DRBD survives a power cut, and its tasks work afterwards.

Kopano's services are the stand-in; MariaDB is real. Messages arrive during the test, and no
acknowledged message may be missing at its end.
"""

from __future__ import annotations

import os

import pytest

from bare_machines import booted
from conftest import keep
from drbd_pair import slow_down_operations
from example_site import under_load
from failover.cluster import Cluster
from failover.product import NodeFile
from failover.products import kopano
from kopano import provision
from mirrored import LONG_TIMEOUT, Traffic, active, disable_throttling, wait_for_both_copies
from twonode.kernels import Kernels
from twonode.plan import INTERCONNECT
from waiting import wait_for

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(7200)]

# "Set it up by hand" in docs/drbd.md. The disks are new, so the first synchronisation is skipped.
# Corosync gets the timeouts for virtual machines.
ON_BOTH = """sed -i -e 's/ token: .*/ token: 10000/' \
    -e 's/ knet_ping_timeout: .*/ knet_ping_timeout: 1666/' /etc/corosync/corosync.conf
systemctl restart corosync pacemaker
vgcreate --yes data /dev/ubdb
lvcreate --yes --name mysql --size 512M data; lvcreate --yes --name kopano --size 128M data
drbdadm create-md all; drbdadm up all"""
ON_BOB = """drbdadm wait-connect all; drbdadm new-current-uuid --clear-bitmap all
drbdadm primary all"""


class KopanoOnDrbd(kopano.Kopano):
    """Kopano with two logical volumes on each node."""

    example = "kopano-drbd"
    disks = {"mail": 660}
    differences = {old: new for old, new in kopano.Kopano.differences.items() if "ip=" in old}

    def provision(self, node, disk, plan):
        addresses = {"192.0.2.25": plan.address("bob", INTERCONNECT),
                     "192.0.2.26": plan.address("alice", INTERCONNECT)}
        self.node_files = (
            *kopano.Kopano.node_files,
            NodeFile("drbd/nodes/global_common.conf", "etc/drbd.d/global_common.conf", 0o600),
            *(NodeFile(f"kopano-drbd/nodes/{name}.res", f"etc/drbd.d/{name}.res", 0o644,
                       {partition: f"/dev/data/{name}", **addresses})
              for name, partition in (("mysql", "/dev/sdb1"), ("kopano", "/dev/sdb2"))))
        super().provision(node, disk, plan)


@pytest.fixture(scope="module")
def cluster(image):
    cluster = Cluster(KopanoOnDrbd(), f"t{os.getpid()}-kk", as_shipped=True, kind=Kernels)
    lab = cluster.lab
    with keep(lab):
        lab.up(wait=False)
        for node in lab.plan.nodes:
            wait_for(f"the boot of {node}", lambda: booted(lab, node), timeout=LONG_TIMEOUT)
            lab.execute(node, ["sh", "-euc", ON_BOTH], timeout=60)
        lab.execute("bob", ["sh", "-euc", ON_BOB], timeout=60)
        provision.prepare_shared(lab.execute, "bob", mysql_device="/dev/drbd0",
                                 kopano_device="/dev/drbd1")
        lab.execute("bob", ["drbdadm", "secondary", "all"], timeout=60)
        for node in lab.plan.nodes:
            lab.execute(node, ["drbdadm", "down", "all"], timeout=60)
        lab.wait_online(LONG_TIMEOUT)
        disable_throttling(lab)
        cluster.load("alice")
        slow_down_operations(lab)
        wait_for_both_copies(lab)
        wait_for("Kopano", lambda: cluster.state().only_place(kopano.KOPANO), timeout=LONG_TIMEOUT)
        cluster.guard()
        for node in lab.plan.nodes:
            lab.execute(node, ["mailha", "guards", "on", kopano.DATABASE], timeout=60)
        yield cluster


@pytest.fixture
def traffic(cluster, monkeypatch):
    wait_for_both_copies(cluster.lab)
    [sender] = cluster.product.senders(cluster.connect)
    sent = Traffic(monkeypatch, sender, lambda: kopano.by_pop3(cluster.connect))
    yield sent
    sent.require_all()


def test_node_failure_loses_no_message(cluster, traffic):
    traffic.cut_power(cluster.lab, active(cluster.lab))


@pytest.fixture(scope="module")
def site(cluster):
    # The tests ask DRBD itself for its roles.
    cluster.resources = [name for name in cluster.resources if not name.startswith("drbd_")]
    with under_load(cluster, per_second=0.2) as site:
        yield site


def test_backup_works_after_a_switchover(site):
    wait_for_both_copies(site.lab)
    site.switch_over()
    site.require_backup()


def test_restore_works_after_a_maintenance(site):
    site.maintain(wait_for_both_copies(site.lab))
    site.back_up_and_restore()
