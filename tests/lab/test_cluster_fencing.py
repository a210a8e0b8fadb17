# SPDX-License-Identifier: GPL-2.0-or-later
"""If the other node cannot be fenced, nothing starts, but running services continue."""

from __future__ import annotations

import pytest

from failover.products import kopano
from serving_cluster import ServingCluster


def stop(cluster: ServingCluster) -> None:
    """Stop both groups."""
    for group in ("kopano", "mysql"):
        cluster.set_meta(group, "target-role", "Stopped")
    cluster.wait_until_idle()


def let_start(cluster: ServingCluster) -> None:
    """Clear all failures, and allow the groups to start."""
    cluster.clean_up()
    for group in ("kopano", "mysql"):
        cluster.run("crm_resource", "-r", group, "--meta", "--delete-parameter", "target-role")


def is_untouched(cluster: ServingCluster, node: str) -> bool:
    """Return True if a node has no shared mount, no floating address and no service."""
    addresses = cluster.run("ip", "-o", "address", node=node)
    return (cluster.mounts(node) == [] and cluster.processes(node) == {}
            and kopano.KOPANO_ADDRESS not in addresses
            and kopano.MYSQL_ADDRESS not in addresses)


def nothing_is_touched_anywhere(cluster: ServingCluster) -> None:
    """Wait until the cluster is idle, and assert that no node has started anything."""
    cluster.wait_until_idle()
    assert [node for node in cluster.nodes if not is_untouched(cluster, node)] == []


def test_broken_fencing_blocks_starts_but_stops_nothing(cluster: ServingCluster) -> None:
    node = cluster.active
    before = cluster.processes(node)
    cluster.set_property("stonith-enabled", "false")
    cluster.wait_until_idle()
    cluster.mail_is_accepted()
    assert cluster.processes(node) == before
    assert cluster.refused() == []

    stop(cluster)
    let_start(cluster)
    for name in cluster.nodes:
        # The groups are ordered, so Pacemaker does not try to start Kopano's group.
        failure = cluster.await_failure("mysql_guard", "start", node=name, code=5)
        assert "STONITH is off" in failure.reason
        assert "stonith-enabled --update true" in failure.reason
    nothing_is_touched_anywhere(cluster)
    assert "STONITH is off" in cluster.run("crm_mon", "-1")

    for name in cluster.nodes:
        cluster.set_meta(f"fence_{name}", "target-role", "Stopped")
    cluster.set_property("stonith-enabled", "true")
    cluster.wait_until_idle()
    cluster.clean_up()
    for name in cluster.nodes:
        cluster.await_failure("mysql_guard", "start", node=name, code=5,
                              reason=f"'{cluster.other(name)}' cannot be fenced")
    nothing_is_touched_anywhere(cluster)

    # The groups prefer bob, but bob cannot fence alice.
    cluster.set_meta("fence_bob", "target-role", "Started")
    cluster.wait_until_idle()
    cluster.clean_up()
    cluster.all_run(on="alice")
    # The first guard that refuses takes both groups to alice.
    assert any(failure.node == "bob" and "'alice' cannot be fenced" in failure.reason
               for failure in cluster.failures())
    cluster.mail_is_accepted()
    assert is_untouched(cluster, "bob")


@pytest.mark.weekly
@pytest.mark.parametrize("is_power_cut", [False, True])
def test_manual_failover_follows_manual_node(cluster: ServingCluster, is_power_cut: bool) -> None:
    before, after = "bob", "alice"
    stop(cluster)
    cluster.load("manual-changeover/cluster.crm")
    cluster.wait_until_idle()
    let_start(cluster)
    cluster.all_run(on=before)
    cluster.mail_is_accepted()

    # Follow the runbook.
    if is_power_cut:
        cluster.lab.poweroff(before)
    else:
        cluster.run_runbook("maintenance.away.pcs", on=after, bob=before)
        cluster.wait_until(f"nothing runs on {before}", lambda: is_untouched(cluster, before))
    failure = cluster.await_failure("mysql_guard", "start", node=after, code=5)
    assert f"only '{before}' may run this" in failure.reason and is_untouched(cluster, after)
    cluster.run_runbook("by-hand.name", on=after, alice=after)
    cluster.survivor_runs(after)
    cluster.mail_is_accepted()
    if is_power_cut:
        cluster.lab.poweron(before)
        cluster.lab.wait_online()
    else:
        cluster.run_runbook("maintenance.back.crm", on=after, bob=before)
    cluster.wait_until_idle()
    cluster.all_run(on=after)
    assert is_untouched(cluster, before)
