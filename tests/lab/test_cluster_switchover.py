# SPDX-License-Identifier: GPL-2.0-or-later
"""Planned switchovers: nothing fails, no node is fenced, and no mail is lost."""

from __future__ import annotations

import pytest

from failover import faults
from failover.product import Move
from serving_cluster import ServingCluster


def test_standby_causes_switchover_without_failback(cluster: ServingCluster) -> None:
    before = cluster.active
    after = cluster.other(before)
    cluster.bring_to(before)
    cluster.run_runbook("maintenance.away.crm", on=after, bob=before)
    assert f"Node {before}: standby" in cluster.run_runbook("maintenance.wait", on=before)
    cluster.survivor_runs(after)
    cluster.mail_is_accepted()
    assert cluster.processes(before) == {}
    assert cluster.mounts(before) == []

    cluster.run_runbook("maintenance.back.pcs", on=after, bob=before)
    cluster.all_run(on=after)
    assert cluster.happenings("failed", "found", "fenced") == []


def test_shell_in_the_queue_does_not_get_the_node_fenced(cluster: ServingCluster) -> None:
    """Postfix's queue is unmounted lazily, so the Filesystem agent cannot find such a shell."""
    before = cluster.active
    cluster.run("sh", "-ec", """mkdir -p /run/queue; mount --bind /var/lib/kopano /run/queue
        systemd-run --collect --service-type=exec --working-directory=/run/queue sleep infinity
        umount --lazy /run/queue""", node=before)
    cluster.bring_to(cluster.other(before))
    assert cluster.happenings("failed", "found", "fenced") == []
    assert "keeps an unmounted disk open" in cluster.journal(before)


@pytest.mark.weekly
def test_switchover_works_in_manually_built_cluster(cluster: ServingCluster) -> None:
    after = cluster.other(cluster.active)
    cluster.run_runbook("maintenance.move", on=after, switchover="switchover --yes")
    assert cluster.active == after
    cluster.mail_is_accepted()
    assert cluster.happenings("failed", "found", "fenced") == []


@pytest.mark.weekly
def test_switchover_does_not_wait_for_gateway_clients(cluster: ServingCluster) -> None:
    """The gateway disconnects its clients at once, and would then wait 10 s for no reason."""
    node = cluster.active
    faults.switchover(cluster.cluster, [cluster.sender],
                      Move("kopano", "kopano_services", cluster.other(node)), print)
    assert "gateway did not stop in time; sending SIGKILL" in cluster.journal(node)


@pytest.mark.weekly
def test_kopano_can_be_moved_away_from_its_database(cluster: ServingCluster) -> None:
    database = cluster.place_of("mysqld")
    cluster.bring_to(database)
    cluster.run("crm_resource", "-r", "mysql", "--ban", "--node", cluster.other(database))
    cluster.run("crm_resource", "-r", "kopano", "--move", "--node", cluster.other(database))
    cluster.wait_until("Kopano runs on the other node", lambda: cluster.state().only_place(
        "kopano_services") == cluster.other(database))
    assert cluster.place_of("mysqld") == database
    cluster.mail_is_accepted()
    assert cluster.happenings("failed", "found", "fenced") == []


@pytest.mark.weekly
def test_crm_resource_restart_restarts_kopano_in_place(cluster: ServingCluster) -> None:
    node = cluster.active
    before = cluster.processes(node)
    cluster.run_runbook("night.restart", on=node)
    cluster.all_run()
    assert cluster.active == node
    after = cluster.processes(node)
    assert after.keys() == before.keys()
    assert not set(after.values()) & set(before.values())
    assert cluster.happenings("failed", "found", "fenced") == []
