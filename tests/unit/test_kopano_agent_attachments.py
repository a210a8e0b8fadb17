# SPDX-License-Identifier: GPL-2.0-or-later
"""A start makes Kopano write attachments synchronously, so a power loss empties no message."""

from __future__ import annotations

from typing import List

import pytest
from fake_machine import Ran
from kopano_node import Node

from mailha.node.commands import ChildResult

SYNCED = b"--S---------e------- /x/.\n"
UNSYNCED = SYNCED + b"--------------e------- /x/./1/2\n"


@pytest.fixture
def unsynced(node: Node) -> Node:
    """Return a node on which a restore has moved in a directory without the flag."""
    def chattr(ran: Ran) -> ChildResult:
        node.machine.children.answer(["find"], stdout=SYNCED)
        return ChildResult(0)

    node.machine.children.answer(["find"], stdout=UNSYNCED)
    node.machine.children.answer(["xargs", "-0", "chattr", "+S"], function=chattr)
    return node


def walks(node: Node) -> List[Ran]:
    return [ran for ran in node.machine.children.ran if "chattr" in ran.argv]


def test_start_sets_only_the_missing_flags(unsynced: Node) -> None:
    """Kopano acknowledges messages before it has synced their text (measured on 8.7.25)."""
    answer = unsynced.start()
    assert answer.code == 0 and "power loss" not in answer.log
    unsynced.stops()
    unsynced.started()
    assert [walk.stdin for walk in walks(unsynced)] == [b"/x/./1/2"]


@pytest.mark.parametrize("storage, version, flagged", [
    ("files_v2", "11.0.2", True), ("files_v1-10-20", "11.0.2", True), ("auto", "11.0.2", True),
    ("database", "8.7.25", False), ("s3", "11.0.2", False)])
def test_flag_is_set_only_for_file_storage(
        unsynced: Node, storage: str, version: str, flagged: bool) -> None:
    unsynced.install(version)
    server = unsynced.machine.files.content["/etc/kopano/server.cfg"].decode()
    unsynced.write("server", server.replace("storage = files", f"storage = {storage}"))
    unsynced.started()
    assert bool(walks(unsynced)) == flagged


def test_directory_created_at_first_start_gets_the_flag(unsynced: Node) -> None:
    answers = [ChildResult(0, UNSYNCED)]

    def find(ran: Ran) -> ChildResult:
        return answers.pop() if unsynced.alive() else ChildResult(
            1, b"", b"find: '/x/.': No such file or directory\n")

    unsynced.machine.children.answer(["find"], function=find)
    unsynced.started()
    assert len(walks(unsynced)) == 1 and not answers


@pytest.mark.parametrize("kind, options", [("ext4", "rw,noatime,sync"), ("nfs4", "rw")])
def test_synchronous_file_system_needs_no_flag(unsynced: Node, kind: str, options: str) -> None:
    unsynced.machine.mount(str(unsynced.data), kind, "/dev/drbd1", options)
    answer = unsynced.start()
    assert answer.code == 0 and not walks(unsynced) and "power loss" not in answer.log


@pytest.mark.parametrize("kind", ["btrfs", "f2fs", "gfs2"])
def test_disk_on_which_a_power_cut_empties_messages_is_refused(node: Node, kind: str) -> None:
    node.machine.mount(str(node.data), kind, "/dev/drbd1")
    node.refuses(5, "a power cut would empty recent messages", "mount it with the 'sync' option")
    assert node.call("validate-all", level=10).code == 5
    node.machine.mount(str(node.data), kind, "/dev/drbd1", "rw,sync")
    node.started()


def test_zfs_is_refused_until_it_syncs_each_write(node: Node) -> None:
    node.machine.mount(str(node.data), "zfs", "tank/mail")
    node.machine.children.answer(["zfs", "get"], stdout=b"standard\n")
    node.refuses(5, "zfs set sync=always tank/mail")
    node.machine.children.answer(["zfs", "get"], stdout=b"always\n")
    answer = node.start()
    assert answer.code == 0 and "power" not in answer.log


@pytest.mark.parametrize("trouble", ["dead disk", "no chattr"])
def test_start_succeeds_if_the_flag_cannot_be_set(unsynced: Node, trouble: str) -> None:
    """One warning names the risk and the remedy."""
    if trouble == "dead disk":
        unsynced.machine.children.answer(["find"], takes=1e6)
    else:
        unsynced.machine.children.answer(["find"], code=1,
                                         stderr=b"find: 'lsattr': No such file or directory\n")
    answer = unsynced.start()
    assert answer.code == 0 and answer.seconds < 60
    assert answer.log.count("a power loss can empty recent messages") == 1
    assert "mount it with the 'sync' option" in answer.log


def test_validate_all_only_reports(unsynced: Node) -> None:
    answer = unsynced.call("validate-all", level=10)
    assert answer.code == 0 and "a power loss can empty recent messages" in answer.log
    assert not walks(unsynced)
    unsynced.machine.children.answer(["find"], stdout=SYNCED)
    assert "power loss" not in unsynced.call("validate-all", level=10).log


def test_flag_is_set_before_the_server_runs_and_may_take_seconds(unsynced: Node) -> None:
    running = []
    unsynced.machine.children.answer(
        ["xargs", "-0", "chattr", "+S"],
        function=lambda ran: running.append(unsynced.alive()) or ChildResult(0))
    unsynced.started()
    assert running == [[]] and 10 < walks(unsynced)[0].timeout < 600
