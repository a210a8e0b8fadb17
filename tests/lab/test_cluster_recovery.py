# SPDX-License-Identifier: GPL-2.0-or-later
"""Dead services and databases are restarted in place, and fail over if that does not help."""

from __future__ import annotations

import time

import pytest

from cluster_view import UNITS
from failover import faults
from serving_cluster import DEEP_INTERVAL, ServingCluster

pytestmark = pytest.mark.each_debian


def await_recovery(cluster: ServingCluster, node: str, *, since: float) -> None:
    """Wait until Kopano has been started again on a node and everything runs."""
    cluster.wait_until(f"Kopano is started again on {node}", lambda: [
        event for event in cluster.happenings("started")
        if event.subject == "kopano_services" and event.node == node and event.when >= since])
    cluster.all_run()


def test_killed_server_restarts_twice_then_fails_over(cluster: ServingCluster) -> None:
    node = cluster.active
    cluster.disable_deep_monitor()
    for number in (1, 2):
        since = time.time()
        before = cluster.processes(node)
        cluster.kill(node, "kopano-server")
        await_recovery(cluster, node, since=since)
        assert cluster.active == node
        after = cluster.processes(node)
        assert after.keys() == before.keys() and after["kopano-server"] != before["kopano-server"]
        assert "server: " in cluster.reasons("kopano_services", "monitor", node)
        assert cluster.fail_count("kopano_services", node) == number
        cluster.mail_is_accepted()

    # The third failure reaches migration-threshold.
    cluster.kill(node, *UNITS)
    cluster.wait_until("Kopano has moved", lambda: cluster.state().only_place(
        "kopano_services") == cluster.other(node))
    cluster.all_run()
    cluster.mail_is_accepted()
    assert cluster.processes(node) == {}
    assert cluster.happenings("failed", "fenced") == []


def test_independent_service_is_restarted_alone(cluster: ServingCluster) -> None:
    """Clients of the other services keep their sessions."""
    node, product = cluster.active, cluster.cluster.product
    before = cluster.processes(node)
    for service in filter(product.is_alone, product.killed):
        faults.resource_failure(cluster.cluster, [cluster.sender], service, print)
    after = cluster.processes(node)
    assert after.keys() == before.keys() and after["kopano-server"] == before["kopano-server"]
    assert cluster.fail_count("kopano_services", node) == 0


@pytest.mark.weekly
def test_night_runbook_shows_and_clears_failure(cluster: ServingCluster) -> None:
    node, since = cluster.active, time.time()
    cluster.kill(node, "kopano-server")
    await_recovery(cluster, node, since=since)
    shown = cluster.run_runbook("night.look", on=cluster.other(node))
    assert "partition with quorum" in shown and "kopano_services: migration-threshold" in shown
    assert "Failed Resource Actions" in shown and "kopano-server.service" in shown
    log = cluster.run_runbook("night.log", on=node)
    assert "ocf-exit-reason:server: kopano-server.service" in log
    assert "fence_ipmi[" in cluster.run_runbook("night.fencing", on=node)
    links = cluster.run_runbook("night.links", on=node)
    assert "connected" in links and "Quorate:          Yes" in links
    below = cluster.run_runbook("night.below", on=node)
    assert "/var/lib/kopano" in below and "kopano-server.service   kopano_services" in below
    after_cleanup = cluster.run_runbook("night.forgive", on=node)
    assert "kopano_services: migration-threshold" not in after_cleanup


@pytest.mark.weekly
def test_database_recovery_restarts_kopano_once(cluster: ServingCluster) -> None:
    node, database = cluster.active, cluster.place_of("mysqld")
    since = time.time()
    cluster.kill(database, "mariadbd")
    await_recovery(cluster, node, since=since)
    cluster.mail_is_accepted()
    assert cluster.place_of("mysqld") == database and cluster.active == node
    ends = [event for event in cluster.happenings("stopped", "started", "failed")
            if event.subject == "kopano_services" and event.when >= since]
    assert [event.kind for event in ends] == ["stopped", "started"]
    assert cluster.fail_count("kopano_services", node) == 0


@pytest.mark.weekly
def test_kopano_is_degraded_until_database_returns(cluster: ServingCluster) -> None:
    node, database = cluster.active, cluster.place_of("mysqld")
    # The cluster stops monitoring the database, so only Kopano notices its failure.
    cluster.set_meta("mysqld", "maintenance", "true")
    cluster.wait_until_idle()
    before = cluster.processes(node)
    cluster.kill(database, "mariadbd")
    failure = cluster.await_failure("kopano_services", "monitor", node=node, code=190)
    assert "198.51.100.101" in failure.reason, failure
    assert cluster.place_of("kopano_services") == node
    assert cluster.processes(node) == before

    cluster.run("systemctl", "start", "mariadb", node=database)
    cluster.mail_is_accepted()
    # crm_mon lists the old failure until the next cleanup.
    cluster.wait_until("the monitor succeeds", lambda: cluster.last_result(
        "kopano_services", DEEP_INTERVAL, node) == 0)
    assert cluster.processes(node) == before
    assert cluster.fail_count("kopano_services", node) == 0
    assert not [event for event in cluster.happenings("stopped", "started")
                if event.subject == "kopano_services"]
