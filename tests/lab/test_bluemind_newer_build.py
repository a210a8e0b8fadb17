# SPDX-License-Identifier: GPL-2.0-or-later
"""The example's BlueMind cluster, in which only the standby has been updated."""

import os

import pytest
from bluemind.releases import RELEASES
from cluster_view import ClusterView
from conftest import SUITE, keep
from failover.cluster import Cluster
from failover.products.bluemind import SERVICES, BlueMind
from mirrored import LONG_TIMEOUT
from waiting import wait_for
from whole_sites import sh

STATE = "curl -s http://127.0.0.1:8090/api/system/installation/state"


@pytest.fixture(scope="module")
def site(image):
    cluster = Cluster(BlueMind(), f"t{os.getpid()}-nb", SUITE, as_shipped=True)
    with keep(cluster.lab):
        cluster.up()
        yield ClusterView(cluster)


def test_newer_build_is_refused_and_the_other_node_serves_again(site):
    lab, node = site.lab, site.place_of(SERVICES)
    standby = site.other(node)
    build = RELEASES[site.cluster.product.release].successors()[0]
    sh(lab, standby, f"mailha guards on {SERVICES}")
    sh(lab, standby, f"dpkg -i /var/cache/bluemind/{build}/*.deb")
    sh(lab, node, f"crm_resource -r bluemind --move -N {standby}")

    def is_refused():
        return "mailha accept-version" in sh(lab, node, "crm_mon -1")

    wait_for("the refusal", is_refused, timeout=LONG_TIMEOUT, max_pause=5)
    sh(lab, node, "crm_resource --wait --timeout 800s")
    assert site.place_of(SERVICES) == node
    assert "CORE_STATE_RUNNING" in sh(lab, node, STATE)
