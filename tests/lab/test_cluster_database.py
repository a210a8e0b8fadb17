# SPDX-License-Identifier: GPL-2.0-or-later
"""A real MariaDB in the cluster: one that hangs or is busy, and one with a wrong directory."""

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


def test_refused_data_directory_is_corrected_as_the_manual_says(cluster):
    """The steps are in docs/disks.md. A local directory of one node has the newest data."""
    nodes, setting = cluster.lab.plan.nodes, "/etc/mysql/mariadb.conf.d/99-zz.cnf"

    def set_directory(directory):
        for node in nodes:
            cluster.run("tee", setting, input=f"[mysqld]\ndatadir = {directory}\n", node=node)

    def copy_data(source_node, source, target):
        archive = cluster.run("sh", "-c", f"cd {source}; tar -cz * | base64", node=source_node)
        extract = f"mkdir -p {target}; base64 -d | tar -xzC {target}"
        cluster.run("sh", "-c", extract, input=archive, node=cluster.place_of("mysql_fs"))

    first = cluster.place_of("mysqld")
    cluster.run("mariadb", "-e", "CREATE DATABASE newest", node=first)
    cluster.run("crm", "--wait", "resource", "stop", "mysqld", timeout=300)
    copy_data(first, "/var/lib/mysql", "/var/lib/mariadb")
    cluster.run("rm", "-r", "/var/lib/mysql/newest", node=first)
    set_directory("/var/lib/mariadb")
    cluster.run("crm", "resource", "start", "mysqld")
    for node in nodes:
        cluster.await_failure("mysqld", "start", node=node, code=5, reason="/var/lib/mariadb")

    cluster.run("crm", "--wait", "resource", "stop", "mysqld", timeout=300)
    copy_data(first, "/var/lib/mariadb", "/var/lib/mysql")
    set_directory("/var/lib/mysql")
    cluster.run("crm", "resource", "start", "mysqld")
    cluster.run("crm_resource", "--cleanup")
    cluster.all_run()
    cluster.mail_is_accepted()
    cluster.run("mariadb", "-e", "DROP DATABASE newest", node=cluster.place_of("mysqld"))
    for node in nodes:
        cluster.run("rm", "-rf", setting, "/var/lib/mariadb", node=node)
