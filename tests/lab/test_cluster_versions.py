# SPDX-License-Identifier: GPL-2.0-or-later
"""Nodes with different releases of Kopano: old software never opens newer data."""

from __future__ import annotations

import pytest

from serving_cluster import SET_ASIDE, ServingCluster
from whole_sites import tar_succeeded, words

pytestmark = pytest.mark.weekly

BACKUP = "/var/backups/restore"
"""The location of the backup in the runbook."""

FILES = f"{BACKUP}.tar"

OLDER, NEWER = "8.7.20", "9.0.2"
"""Relative to the cluster's initial release. The newer one upgrades the database."""


def install(cluster: ServingCluster, node: str, version: str) -> None:
    """Install another release on a node, as its package manager would."""
    cluster.lab.copy_in(node, "/usr/lib/kopano-standin/version", f"{version}\n".encode())


def test_older_release_is_refused_and_newer_needs_approval(cluster: ServingCluster) -> None:
    node = cluster.active
    other = cluster.other(node)
    cluster.bring_to(node)      # and the database with it
    original = cluster.run("cat", "/usr/lib/kopano-standin/version", node=node).strip()

    backup = cluster.lab.execute(
        node, ["mailha", "backup", "--", "tar", "--exclude=/etc", "--exclude=/usr", "-cf", FILES],
        timeout=60, check=False)
    assert tar_succeeded(backup), backup.stderr
    install(cluster, other, OLDER)
    cluster.run("crm_resource", "-r", "kopano", "--move", "--node", other)
    failure = cluster.await_failure("kopano_services", "start", node=other, code=5)
    assert f"Kopano {OLDER} on this node is older than {original}" in failure.reason
    await_kopano(cluster, node)

    install(cluster, other, NEWER)
    cluster.clean_up()
    failure = cluster.await_failure("kopano_services", "start", node=other, code=5,
                                    reason="newer release")
    assert f"Kopano {NEWER} on this node is a newer release than {original}" in failure.reason
    cluster.wait_until("the remedy is in the log", lambda:
                       "mailha accept-version kopano_services" in cluster.journal(
                           other, "pacemaker"))
    await_kopano(cluster, node)

    cluster.run("crm_resource", "-r", "kopano", "--clear")
    cluster.clean_up()
    output = cluster.run_runbook("update.accept", on=other)
    assert f"Accepted: Kopano {NEWER}" in output
    cluster.run_runbook("update.move", on=node, bob=other, switchover="switchover --yes")
    await_kopano(cluster, other)

    # Update the first node, too.
    install(cluster, node, NEWER)
    assert cluster.fenced() == []
    assert cluster.place_of("mysqld") == other
    restore(cluster, original, node)


def restore(cluster: ServingCluster, version: str, node: str) -> None:
    """Follow the runbook that restores the backup of the previous release, which is on a node."""
    cluster.bring_to(node)
    cluster.run("/bin/sh", "-ec", f"mkdir {BACKUP}; tar -C {BACKUP} -xpf {FILES}", node=node)
    refused = cluster.lab.execute(node, ["mailha", "restore", BACKUP], timeout=60, check=False)
    assert f"Kopano {version}, but {NEWER} is installed" in words(refused)
    for name in cluster.nodes:
        install(cluster, name, version)
    cluster.run_runbook("restore.all", on=node, **{"mailha restore": "mailha restore --yes"})
    cluster.forget_mail()
    await_kopano(cluster, node)
    assert cluster.failures() == []
    cluster.run("mailha", "backup", "--", "true", node=node)
    cluster.run("/bin/sh", "-ec", f"rm -r {SET_ASIDE} {BACKUP} {FILES}", node=node)


def await_kopano(cluster: ServingCluster, node: str) -> None:
    """Wait until Kopano serves on a node."""
    cluster.wait_until_idle()
    cluster.wait_until(f"Kopano runs on {node}", lambda: cluster.state().only_place(
        "kopano_services") == node)
    cluster.mail_is_accepted()
