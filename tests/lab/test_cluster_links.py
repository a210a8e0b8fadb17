# SPDX-License-Identifier: GPL-2.0-or-later
"""Cut cables between the nodes."""

from __future__ import annotations

import time

import pytest

from serving_cluster import ServingCluster


@pytest.mark.weekly
def test_loss_of_one_link_changes_nothing(cluster: ServingCluster) -> None:
    node = cluster.active
    standby = cluster.other(node)
    cluster.bring_to(node)  # an earlier test may have left the database on the other node
    cluster.began = time.time()
    before = cluster.processes(node)
    # Cut the standby's LAN, because mail arrives on the LAN of the active node.
    for link in ("lan", "interconnect"):
        cluster.lab.cut(standby, link)
        cluster.wait_until(f"corosync misses the {link}", lambda: cluster.links_down(node))
        cluster.wait_until_idle()
        cluster.mail_is_accepted()
        cluster.lab.heal(standby, link)
        cluster.wait_until(f"corosync has the {link} again",
                           lambda: not cluster.links_down(node))
    cluster.all_run()
    assert cluster.processes(node) == before
    assert cluster.refused(cluster.began) == []
    assert cluster.happenings("missed", "lost", "fenced", "stopped", "started") == []


def test_active_node_survives_network_split(cluster: ServingCluster) -> None:
    survivor, victim = "bob", "alice"
    cluster.bring_to(survivor)
    before = cluster.processes(survivor)
    corosync = cluster.run("pidof", "corosync", node=survivor)
    cluster.lab.cut(victim)
    cluster.wait_until(f"{victim} has been fenced", lambda: cluster.fenced() == [victim])
    cluster.mail_is_accepted()

    # The node boots while it is still isolated, so it starts nothing and fences no node.
    cluster.wait_until(f"{victim} has booted without quorum", lambda: "without quorum" in
                       cluster.run("crm_mon", "-1", node=victim).lower())
    assert cluster.mounts(victim) == []
    cluster.lab.heal(victim)
    cluster.all_run(on=survivor)
    assert cluster.processes(survivor) == before
    assert cluster.fenced() == [victim]
    assert cluster.run("pidof", "corosync", node=survivor) == corosync


@pytest.mark.release
def test_failover_if_lan_of_active_node_fails(cluster: ServingCluster) -> None:
    """Only ping detects this, because corosync has a second link and the address stays up."""
    node = cluster.active
    other = cluster.other(node)
    cluster.bring_to(node)
    cluster.lab.cut(node, "lan")
    cluster.all_run(on=other)
    cluster.mail_is_accepted()
    cluster.lab.heal(node, "lan")
    cluster.all_run(on=other)
    assert cluster.fenced() == []


@pytest.mark.weekly
def test_isolated_node_is_fenced_and_fences_no_node(cluster: ServingCluster) -> None:
    """The BMCs are in one of Corosync's networks, as the examples recommend."""
    node = cluster.active
    survivor = cluster.other(node)
    cluster.bring_to(node)
    cluster.lab.cut(node, "management")
    cluster.lab.cut(node)
    cluster.survivor_runs(survivor)
    cluster.mail_is_accepted()
    cluster.lab.heal(node)
    cluster.lab.heal(node, "management")
    cluster.all_run(on=survivor)
    assert cluster.fenced() == [node]
