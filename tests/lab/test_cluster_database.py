# SPDX-License-Identifier: GPL-2.0-or-later
"""The cluster restarts a real MariaDB that hangs, but not one that is busy."""

from __future__ import annotations

import pytest

pytestmark = pytest.mark.release

MONITOR = ("env", "OCF_ROOT=/usr/lib/ocf", "OCF_RESOURCE_INSTANCE=mysqld",
           "OCF_RESKEY_CRM_meta_interval=20000",
           "/usr/lib/ocf/resource.d/mailha/mariadb", "monitor")
UNRESPONSIVE_SINCE = "/run/mailha/mariadb-silent/mysqld"
CROWD = "for n in $(seq 20); do mariadb -e 'SELECT SLEEP(600)' & done; wait"


def test_hanging_database_is_restarted_but_busy_one_is_not(cluster):
    cluster.disable_deep_monitor()
    node = cluster.place_of("mysqld")
    [pid] = cluster.pids(node, "mariadbd")
    cluster.run(*MONITOR, node=node)
    assert "localhost" not in cluster.journal(node, "mariadb"), "a monitor must leave no log entry"

    cluster.run("mariadb", "-e", "SET GLOBAL max_connections = 10", node=node)
    cluster.run("systemd-run", "--unit=crowd", "sh", "-c", CROWD, node=node)
    cluster.wait_until("no connection is free", lambda: "Too many connections" in cluster.run(
        "sh", "-c", "mariadb -e 'SELECT 1' 2>&1 || :", node=node))
    output = cluster.run("sh", "-c", '"$@" 2>&1; echo $?', "sh", *MONITOR, node=node)
    assert "max_connections" in output and output.split()[-1] == "190"
    cluster.run("systemctl", "stop", "crowd", node=node)
    assert cluster.pids(node, "mariadbd") == [pid]
    assert cluster.fail_count("mysqld", node) == 0

    cluster.run("kill", "-STOP", pid, node=node)
    cluster.wait_until("the monitor has noticed", lambda: cluster.run(
        "sh", "-c", f"cat {UNRESPONSIVE_SINCE} 2>/dev/null || :", node=node))
    assert cluster.pids(node, "mariadbd") == [pid]
    # Simulate that five minutes have passed.
    cluster.run("sh", "-c", f"echo -300 >{UNRESPONSIVE_SINCE}", node=node)
    cluster.await_failure("mysqld", "monitor", node=node, code=1, reason="has sent no banner")
    cluster.all_run()
    cluster.mail_is_accepted()
    assert cluster.place_of("mysqld") == node and cluster.pids(node, "mariadbd") != [pid]
    assert cluster.fenced() == []
    # The outage leaves hundreds of messages, and a busy machine accepts only a few per second.
    cluster.wait_until("the waiting messages are accepted",
                       lambda: cluster.sender.waiting < 50)
