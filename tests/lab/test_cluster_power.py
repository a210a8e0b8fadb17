# SPDX-License-Identifier: GPL-2.0-or-later
"""Nodes that shut down, lose their power, or come back without their cluster."""

from __future__ import annotations

import time

import pytest

from kopano.layout import SERVICES
from cluster_view import UNITS
from serving_cluster import ServingCluster

pytestmark = pytest.mark.each_debian

CLEAN_STOP = 85.0
"""The limit for a shutdown under mail load, in seconds; 9 is usual. A deadlock between a stop job
of systemd and Pacemaker takes minutes.
"""

SHORT_FENCING = 4
"""Seconds for one fencing attempt. fence_ipmi needs 25 s to give up on a BMC, and after a manual
confirmation the cluster waits for the running attempt.
"""

WITHOUT_SYSV = ("env", "SYSTEMCTL_SKIP_SYSV=1")
"""Debian's cluster packages also have init scripts, but the nodes have no runlevels."""


def test_shutdown_stops_mail_cleanly_without_fencing(cluster: ServingCluster) -> None:
    node = cluster.active
    survivor = cluster.other(node)
    cluster.bring_to(node)
    begin = time.monotonic()
    cluster.lab.shutdown(node)
    assert time.monotonic() - begin < CLEAN_STOP
    cluster.survivor_runs(survivor)
    cluster.mail_is_accepted()

    cluster.lab.poweron(node)
    cluster.all_run(on=survivor)
    # The node is back, so its journal shows how it stopped.
    assert {event.subject for event in cluster.happenings("stopped") if event.node == node} >= {
        "kopano_services", "mysqld", "kopano_fs", "mysql_fs"}
    assert cluster.happenings("failed", "fenced") == []
    assert cluster.fenced() == []
    unclean = [line for line in cluster.journal(node, *UNITS).splitlines()
               if "SIGKILL" in line or "timed out" in line]
    assert unclean == []


def test_recent_messages_survive_power_loss(cluster: ServingCluster) -> None:
    """Kopano does not sync message bodies. The fixture reads back and compares every message."""
    node = cluster.active
    assert "S" in cluster.run("lsattr", "-d", "/var/lib/kopano/attachments/1/1",
                              node=node).split()[0]
    cluster.mail_is_accepted()
    cluster.lab.poweroff(node)
    cluster.wait_until(f"{node} is fenced", lambda: cluster.fenced() == [node])
    cluster.mail_is_accepted()

    # `mailha why` explains the outage afterwards.
    output = " ".join(cluster.run("mailha", "why", node=cluster.active, check=False).split())
    assert "Mail was down for at least" in output and f"because {node} " in output, output
    assert f"{cluster.active} fenced {node}" in output, output


@pytest.mark.weekly
def test_boot_without_cluster_starts_no_enabled_unit(cluster: ServingCluster) -> None:
    node = cluster.active
    survivor = cluster.other(node)
    cluster.bring_to(node)
    cluster.run("systemctl", "enable", *UNITS, node=node)
    cluster.run(*WITHOUT_SYSV, "systemctl", "disable", "corosync", "pacemaker", node=node)
    # A node without Corosync is fenced.
    cluster.kill(node, "corosync")
    cluster.survivor_runs(survivor)
    cluster.mail_is_accepted()
    assert cluster.fenced() == [node]

    cluster.wait_until(f"{node} has booted", lambda: "running" in cluster.run(
        "systemctl", "is-system-running", node=node, check=False))
    assert cluster.run("systemctl", "is-active", "pacemaker", node=node, check=False
                       ).strip() == "inactive"
    for unit in UNITS:
        # The journal of Debian 11 names neither the unit nor the condition.
        output = cluster.run("systemctl", "show", "-p",
                             "ConditionResult,ConditionTimestampMonotonic",
                             unit, node=node)
        facts = dict(line.split("=", 1) for line in output.split())
        assert facts["ConditionResult"] == "no", (unit, facts)
        assert facts["ConditionTimestampMonotonic"] != "0", f"the boot did not try to start {unit}"
    # A manual start has no effect either, although systemctl reports success.
    cluster.run("systemctl", "start", *UNITS, node=node)
    assert cluster.processes(node) == {}
    for service in SERVICES:
        assert cluster.pids(node, f"kopano-{service}") == []
    assert cluster.mounts(node) == []

    cluster.run("systemctl", "disable", *UNITS, node=node)
    cluster.run(*WITHOUT_SYSV, "systemctl", "enable", "--now", "corosync", "pacemaker", node=node)
    cluster.all_run(on=survivor)


@pytest.mark.weekly
def test_loss_of_node_and_bmc_needs_manual_confirmation(cluster: ServingCluster) -> None:
    node = cluster.active
    survivor = cluster.other(node)
    cluster.bring_to(node)
    for name, value in (("pcmk_reboot_timeout", f"{SHORT_FENCING}s"), ("pcmk_reboot_retries", "1"),
                        ("race_delay", "0s")):
        cluster.set_parameter(f"fence_{node}", name, value)
    cluster.wait_until_idle()
    pulled = time.time()
    cluster.lab.pull_plug(node)
    cluster.wait_until("an attempt to fence has failed",
                       lambda: "failed" in cluster.fencings(node, seen_by=survivor))
    assert cluster.mounts(survivor) == []
    assert cluster.processes(survivor) == {}
    assert {event.subject
            for event in cluster.happenings("started") if event.when >= pulled} == set()
    shown = cluster.run_runbook("no-power.look", on=survivor, bob=node)
    assert f"Node {node}: UNCLEAN (offline)" in shown and f"of {node} " in shown

    assert cluster.run_runbook("no-power.confirm", on=survivor, bob=node) == ""
    cluster.survivor_runs(survivor)
    cluster.mail_is_accepted()
    # An attempt that began before the confirmation would reach the BMC, and power the node off.
    cluster.wait_until("no fencing attempt is in progress",
                       lambda: not cluster.pids(survivor, "fence_ipmi"))
    cluster.lab.plug_in(node)
    cluster.lab.poweron(node)
    cluster.all_run(on=survivor)
