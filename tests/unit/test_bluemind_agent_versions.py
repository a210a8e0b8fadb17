# SPDX-License-Identifier: GPL-2.0-or-later
"""Older software never opens newer data, and a newer release needs approval."""

from __future__ import annotations

import pytest
from bluemind_node import Node

from mailha.node.packages import Version
from mailha.services import release


def accept(node: Node, version: str, *, restored: bool = False) -> None:
    """Approve a version as the administrator does."""
    node.machine.files.directories.add("/var/lib")
    release.accept(node.machine, node.resource, Version(version),  # type: ignore[arg-type]
                   restored=restored)


def test_version_is_recorded_with_the_data(mailnode: Node) -> None:
    mailnode.started()
    assert mailnode.last_run() == "4.9.2-1"


@pytest.mark.parametrize("before, after", [("4.10.0-1", "4.9.9-1"), ("4.9.3-1", "4.9.2-1")])
def test_older_software_never_opens_newer_data(mailnode: Node, before: str, after: str) -> None:
    """4.10 is newer than 4.9: versions are compared number by number."""
    mailnode.install(before)
    mailnode.started().stops()
    mailnode.install(after)
    mailnode.refuses(5, after, "older", before, "--restored")


@pytest.mark.parametrize("before, after", [("4.9.2-1", "4.9.10-1"), ("4.9.2-1", "4.10.0-1"),
                                           ("4.9.2-1", "5.1.0-1")])
def test_newer_release_waits_for_approval(mailnode: Node, before: str, after: str) -> None:
    mailnode.install(before)
    mailnode.started().stops()
    mailnode.install(after)
    mailnode.refuses(5, after, "newer release", "mailha accept-version bluemind_services")
    accept(mailnode, after)
    if after.startswith("4"):
        mailnode.started()
        assert mailnode.last_run() == after
        assert release.accepted_version(mailnode.machine, mailnode.resource) is None  # type: ignore


def test_refused_newer_build_leaves_the_data_to_the_other_node(mailnode: Node) -> None:
    """bm-core would enter UPGRADE, and serve no mail."""
    mailnode.started().stops()
    mailnode.install("4.9.10-1")
    mailnode.refuses(5, "4.9.10-1", "mailha accept-version bluemind_services")
    mailnode.install("4.9.2-2")
    mailnode.started()
    assert mailnode.last_run() == "4.9.2-2"


def test_approval_covers_only_one_version(mailnode: Node) -> None:
    mailnode.started().stops()
    mailnode.install("4.11.0-1")
    accept(mailnode, "4.10.0-1")
    mailnode.refuses(5, "newer release")


def test_approval_of_restored_data_lets_the_older_version_start(mailnode: Node) -> None:
    mailnode.install("4.10.0-1")
    mailnode.started().stops()
    mailnode.install("4.9.2-1")
    accept(mailnode, "4.9.2-1")
    mailnode.refuses(5, "older")
    accept(mailnode, "4.9.2-1", restored=True)
    answer = mailnode.start()
    assert answer.code == 0 and "backup" in answer.log
    assert mailnode.last_run() == "4.9.2-1"


def test_without_core_versions_do_not_matter(mailnode: Node) -> None:
    mailnode.install("4.10.0-1")
    mailnode.started().stops()
    mailnode.install("4.9.2-1")
    mailnode.resource = "web"
    mailnode.started(services="nginx webserver")


# The monitor records the running version

def unpack(node: Node, version: str) -> None:
    """Simulate dpkg unpacking a newer version."""
    node.install(version)
    node.machine.files.put("/var/lib/dpkg/info/bm-core.list", b"")


def test_deep_monitor_records_the_version_after_an_update(mailnode: Node) -> None:
    """The wizard starts the new version; the other node must not take over with the old one."""
    mailnode.started()
    mailnode.machine.clock.sleep(100.0)
    unpack(mailnode, "4.10.0-1")
    assert mailnode.monitor(10).code == 0
    assert mailnode.last_run() == "4.9.2-1", "the old version is still running"
    mailnode.main("core").die()
    mailnode.machine.clock.sleep(5.0)
    mailnode.machine.systemd.start("bm-core.service")
    mailnode.machine.clock.sleep(5.0)
    assert mailnode.monitor().code == 0 and mailnode.last_run() == "4.9.2-1"
    answer = mailnode.monitor(10)
    assert answer.code == 0 and mailnode.last_run() == "4.10.0-1"
    assert "4.10.0-1 is now running on this data" in answer.log
    assert "is now running on this data" not in mailnode.monitor(10).log


@pytest.mark.parametrize("level", [0, 10])
def test_failed_update_is_recorded_before_failover(mailnode: Node, level: int) -> None:
    """The new core has upgraded the database, so older software must not start on it."""
    mailnode.started()
    mailnode.machine.clock.sleep(100.0)
    unpack(mailnode, "4.10.0-1")
    mailnode.main("core").die()
    mailnode.machine.clock.sleep(5.0)
    mailnode.machine.systemd.start("bm-core.service")
    mailnode.machine.clock.sleep(5.0)
    if level:
        mailnode.script("webserver", 8080).mode = "unresponsive"
    else:
        mailnode.machine.systemd.lose("bm-cyrus-imapd.service")
    assert mailnode.monitor(level).code == (190 if level else 1)
    assert mailnode.last_run() == "4.10.0-1"


def test_monitor_never_records_an_older_version(mailnode: Node) -> None:
    """Otherwise installing an old package would let old software open newer data."""
    mailnode.started()
    mailnode.install("4.8.1-1")
    answer = mailnode.monitor(10)
    assert answer.code == 0 and mailnode.last_run() == "4.9.2-1"
    assert "4.8.1-1 on this node is older than 4.9.2-1" in answer.log


def test_hanging_package_database_does_not_ban_the_node(mailnode: Node) -> None:
    """A timeout under the load of a failover does not mean that the package is missing."""
    mailnode.machine.children.answer(["dpkg-query"], takes=1e6)
    assert "cannot determine the version of bm-core" in mailnode.refuses(1)


def test_unwritable_record_does_not_fail_the_monitor(mailnode: Node) -> None:
    mailnode.started()
    unpack(mailnode, "4.9.3-1")
    mailnode.machine.children.hanging.add("work")
    assert mailnode.monitor(10).code == 0


def test_unknown_release_runs_as_the_latest_with_a_warning(mailnode: Node) -> None:
    mailnode.install("6.0.1")
    answer = mailnode.start(timeout=60)
    assert "this mailha release does not know BlueMind 6.0.1, and runs it as 5.x" in answer.log
