# SPDX-License-Identifier: GPL-2.0-or-later
"""The examples for BlueMind and for the Cyrus buddies on a real SAN, while messages arrive.

BlueMind's Java services are stand-ins.
"""

from __future__ import annotations

import os

import pytest
from conftest import keep
from drbd_pair import slow_down_operations
from failover.cluster import Cluster
from failover.products import bluemind, buddies
from iscsi import San
from journeys import reboot
from mirrored import LONG_PAUSE, LONG_TIMEOUT, Traffic, disable_throttling, other, task
from san_faults import ride_out_outage
from waiting import wait_for
from whole_sites import sh, words

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(3600)]

SLOW_COROSYNC = """sed -i -e 's/ token: .*/ token: 10000/' \
    -e 's/ knet_ping_timeout: .*/ knet_ping_timeout: 1666/' /etc/corosync/corosync.conf
systemctl restart corosync pacemaker"""

READERS = {
    "buddies": lambda connect: buddies.by_imap(buddies.SERVERS[0], connect),
    "bluemind": bluemind.by_imap,
}


@pytest.fixture(scope="module", params=[buddies.Buddies, bluemind.BlueMind])
def cluster(image, request):
    cluster = Cluster(request.param(), f"t{os.getpid()}-se", as_shipped=True, kind=San)
    lab = cluster.lab
    with keep(lab):
        lab.up(wait=False)
        for node in lab.plan.nodes:
            sh(lab, node, SLOW_COROSYNC)
        for name in lab.luns:
            sh(lab, "alice", f"mkfs.ext4 -q /dev/mapper/{name}")
        cluster.product.prepare_shared(lab, print)
        lab.wait_online(LONG_TIMEOUT)
        disable_throttling(lab)
        cluster.load("alice")
        slow_down_operations(lab)
        active_node(cluster)
        cluster.guard()
        yield cluster


@pytest.fixture
def traffic(cluster, monkeypatch):
    sender = cluster.product.senders(cluster.connect)[0]
    sent = Traffic(monkeypatch, sender, lambda: READERS[cluster.product.name](cluster.connect))
    sent.flows("before the fault")
    yield sent
    sent.flows("after the fault")
    sent.require_all()


def active_node(cluster):
    state = wait_for("all resources", cluster.all_run, timeout=LONG_TIMEOUT, max_pause=LONG_PAUSE)
    return state.only_place(cluster.product.main)


def test_outage_of_all_paths_restarts_nothing(cluster, traffic):
    ride_out_outage(cluster.lab, active_node(cluster))


def test_clean_reboot_loses_no_message(cluster, traffic):
    node = active_node(cluster)
    reboot(cluster.lab, node)
    assert active_node(cluster) == other(cluster.lab, node)


def test_check_reports_a_standby_without_a_path(cluster):
    lab = cluster.lab
    standby = other(lab, active_node(cluster))
    lab.cut_paths(standby)
    lab.wait_for_paths(standby, 0)
    report = words(task(lab, standby, "check"))
    assert f"{standby} cannot read /dev/" in report and "[hidden-mail]" not in report
