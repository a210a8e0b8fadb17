# SPDX-License-Identifier: GPL-2.0-or-later
"""The rules for a watchdog hold for each way to write its settings, and at their exact limits."""

import pytest
from fake_machine import FakeMachine
from test_cluster_watchdog import COROSYNC, SBD, cluster

from mailha.cluster import watchdog


def reasons(corosync=COROSYNC, sbd=SBD, **properties):
    findings = watchdog.wrong_timeouts(cluster(**properties), corosync, sbd)
    return " ".join(finding.reason for finding in findings)


@pytest.mark.parametrize("path", ["/etc/default/sbd", "/etc/sysconfig/sbd"])
@pytest.mark.parametrize("line", ["SBD_WATCHDOG_TIMEOUT=30", ' export SBD_WATCHDOG_TIMEOUT="30"'])
def test_slow_watchdog_is_reported_on_each_distribution(path, line):
    machine = FakeMachine()
    machine.files.put(path, f"{line}\n#SBD_WATCHDOG_TIMEOUT=5\n".encode())
    assert "a lost node can run for 40 s" in reasons(sbd=watchdog.read(machine))


@pytest.mark.parametrize(
    "too_short, enough",
    [
        ("3599", "3600"),
        ("3599s", "3600s"),
        ("3599 SEC", "+3600sec"),
        ("3599999ms", "3600000ms"),
        ("3599999msec", "3600000msec"),
        ("59m", "60m"),
        ("59min", "60min"),
        ("0h", "1h"),
        ("0hr", "1hr"),
    ],
)
def test_timeout_that_lets_two_nodes_mount_the_disk_is_reported_in_each_unit(too_short, enough):
    sbd = watchdog.SbdSettings(timeout=3590)
    assert "two nodes can mount the disk" in reasons(sbd=sbd, stonith_watchdog_timeout=too_short)
    assert reasons(sbd=sbd, stonith_watchdog_timeout=enough) == ""


@pytest.mark.parametrize(
    "policy, needed", [("suicide", 20), ("Fence", 20), ("stop", 24), ("demote", 24)]
)
def test_timeout_must_allow_for_the_slower_reset_by_sbd(policy, needed):
    assert reasons(no_quorum_policy=policy, stonith_watchdog_timeout=str(needed)) == ""
    assert reasons(no_quorum_policy=policy, stonith_watchdog_timeout=str(needed - 1))


@pytest.mark.parametrize(
    "sync, reason",
    [(3599, "the survivor resets itself"), (3601, ""), (10000, ""), (10001, "reset both nodes")],
)
def test_sync_timeout_that_resets_a_healthy_node_is_reported(sync, reason):
    corosync = COROSYNC.replace("sync_timeout: 5000", f"sync_timeout: {sync}")
    found = reasons(corosync, stonith_watchdog_timeout="60")
    assert reason in found and bool(found) == bool(reason)
