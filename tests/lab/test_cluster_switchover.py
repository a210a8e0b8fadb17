# SPDX-License-Identifier: GPL-2.0-or-later
"""Changeovers that an administrator asks for: nothing fails, nobody is fenced, no mail is lost."""

from __future__ import annotations

import pytest

from failover import faults
from failover.product import Move
from serving_cluster import ServingCluster


def test_standby_moves_everything_and_nothing_moves_back_by_itself(
        cluster: ServingCluster) -> None:
    before = cluster.active
    after = cluster.other(before)
    cluster.bring_to(before)
    cluster.play("maintenance.away.crm", on=after, bob=before)
    assert f"Node {before}: standby" in cluster.play("maintenance.wait", on=before)
    cluster.survivor_runs(after)
    cluster.mail_is_accepted()
    assert cluster.processes(before) == {}
    assert cluster.mounts(before) == []

    cluster.play("maintenance.back.pcs", on=after, bob=before)
    cluster.all_run(on=after)
    assert cluster.happenings("failed", "found", "fenced") == []


@pytest.mark.matrix
def test_a_switchover_works_in_a_cluster_that_was_made_by_hand(cluster: ServingCluster) -> None:
    after = cluster.other(cluster.active)
    cluster.play("maintenance.move", on=after, switchover="switchover --yes")
    assert cluster.active == after
    cluster.mail_is_accepted()
    assert cluster.happenings("failed", "found", "fenced") == []


@pytest.mark.matrix
def test_a_move_waited_for_the_gateway_when_a_client_was_connected(cluster: ServingCluster) -> None:
    """The gateway cuts its clients off at once, and would then wait 10 s for nothing."""
    node = cluster.active
    faults.changeover(cluster.cluster, [cluster.postman],
                      Move("kopano", "kopano_services", cluster.other(node)), print)
    assert "gateway did not stop in time; sending SIGKILL" in cluster.journal(node)


@pytest.mark.matrix
def test_kopano_can_be_moved_away_from_its_database(cluster: ServingCluster) -> None:
    database = cluster.place_of("mysqld")
    cluster.bring_to(database)
    cluster.run("crm_resource", "-r", "kopano", "--move", "--node", cluster.other(database))
    cluster.wait_until("Kopano runs on the other node", lambda: cluster.state().only_place(
        "kopano_services") == cluster.other(database))
    assert cluster.place_of("mysqld") == database
    cluster.mail_is_accepted()
    assert cluster.happenings("failed", "found", "fenced") == []


@pytest.mark.matrix
def test_crm_resource_restart_restarts_kopano_where_it_is(cluster: ServingCluster) -> None:
    node = cluster.active
    before = cluster.processes(node)
    cluster.play("night.restart", on=node)
    cluster.all_run()
    assert cluster.active == node
    after = cluster.processes(node)
    assert after.keys() == before.keys()
    assert not set(after.values()) & set(before.values())
    assert cluster.happenings("failed", "found", "fenced") == []
