# SPDX-License-Identifier: GPL-2.0-or-later
"""Mail is not disturbed by maintenance, or by a crash of Pacemaker's daemons."""

from __future__ import annotations

import time
from typing import List

import pytest

from serving_cluster import ServingCluster


def probes(cluster: ServingCluster, node: str) -> List[str]:
    """Return a node's journal lines about probes of Kopano in this test."""
    return [line for line in cluster.journal(node, "pacemaker").splitlines()
            if "Result of probe operation for kopano_services" in line]


def test_maintenance_mode_disturbs_no_service(cluster: ServingCluster) -> None:
    node = cluster.active
    before = cluster.processes(node)
    cluster.run_runbook("hands.off", on=node)
    cluster.wait_until_idle()
    cluster.run("systemctl", "stop", "kopano-ical", "kopano-gateway", node=node)
    cluster.wait_until("they are dead", lambda: cluster.processes(node).keys().isdisjoint(
        ("kopano-ical", "kopano-gateway")))
    # The probe finds the services dead, and the cluster leaves them to the administrator.
    known = len(probes(cluster, node))
    cluster.run("crm_resource", "-r", "kopano_services", "--refresh")
    cluster.wait_until("Kopano has been probed", lambda: len(probes(cluster, node)) > known)
    cluster.wait_until_idle()
    assert cluster.processes(node).keys() == before.keys() - {"kopano-ical", "kopano-gateway"}

    cluster.run("systemctl", "start", "kopano-ical", "kopano-gateway", node=node)
    cluster.run_runbook("hands.on", on=node)
    cluster.wait_until_idle()
    cluster.kopano_runs(on=node)
    after = cluster.processes(node)
    assert after.keys() == before.keys()
    assert {name for name in after if after[name] != before[name]} == {
        "kopano-ical", "kopano-gateway"}
    assert cluster.refused() == []


@pytest.mark.weekly
def test_mail_survives_crash_of_pacemaker_execd(cluster: ServingCluster) -> None:
    # Pacemaker's controller daemon exits with the executor. A DC on the other node may treat that
    # as a lost node and fence it, so the test makes the DC the active node. The other node can
    # still be elected in the 0.1 s of the restart, and then it fences this node.
    node = cluster.in_charge()
    cluster.bring_to(node)
    before, since = cluster.processes(node), time.time()
    cluster.kill(node, "pacemaker-execd")
    # The new executor knows no resource, so Pacemaker probes them.
    cluster.wait_until("Kopano has been probed", lambda: probes(cluster, node))
    cluster.wait_until_idle()
    if cluster.fenced():
        assert cluster.fenced() == [node]
        cluster.kopano_runs(on=cluster.other(node))
        return
    cluster.kopano_runs(on=node)
    assert cluster.processes(node) == before
    assert cluster.refused(since) == []
