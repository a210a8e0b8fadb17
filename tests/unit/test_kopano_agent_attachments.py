# SPDX-License-Identifier: GPL-2.0-or-later
"""A start makes Kopano write attachments synchronously, so a power loss empties no message."""

from __future__ import annotations

from typing import List

import pytest
from fake_machine import Ran
from kopano_node import Node

from mailha.node.commands import ChildResult

UNSYNCED, SYNCED = b"--------------e------- /x/.\n", b"--S---------e------- /x/.\n"


@pytest.fixture
def unsynced(node: Node) -> Node:
    """Return a node whose attachments are written asynchronously, as Kopano does by default."""
    def chattr(ran: Ran) -> ChildResult:
        assert ran.argv == ["chattr", "+S", f"{node.data}/attachments/."]
        node.machine.children.answer(["lsattr"], stdout=SYNCED)
        return ChildResult(0)

    node.machine.children.answer(["lsattr"], stdout=UNSYNCED)
    node.machine.children.answer(["find"])
    node.machine.children.answer(["chattr"], function=chattr)
    return node


def walks(node: Node) -> List[Ran]:
    return [ran for ran in node.machine.children.ran if ran.argv[0] == "find"]


def test_interrupted_walk_is_repeated(unsynced: Node) -> None:
    unsynced.machine.children.answer(["find"], takes=1e6)
    unsynced.started()
    unsynced.stops()
    unsynced.machine.children.answer(["find"])
    unsynced.started()
    assert len(walks(unsynced)) == 2


def test_start_sets_the_sync_flag_once(unsynced: Node) -> None:
    """Kopano acknowledges messages before it has synced their text (measured on 8.7.25)."""
    answer = unsynced.start()
    assert answer.code == 0 and "power loss" not in answer.log
    walk, = walks(unsynced)
    assert walk.argv == ["find", f"{unsynced.data}/attachments/.", "-mindepth", "1",
                         "-maxdepth", "2", "-type", "d", "-exec", "chattr", "+S", "{}", "+"]
    unsynced.stops()
    unsynced.started()
    assert len(walks(unsynced)) == 1, "the flag persists"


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

    def lsattr(ran: Ran) -> ChildResult:
        return answers.pop() if unsynced.alive() else ChildResult(
            1, b"", b"lsattr: No such file or directory while trying to stat /x/.\n")

    unsynced.machine.children.answer(["lsattr"], function=lsattr)
    unsynced.started()
    assert len(walks(unsynced)) == 1 and not answers


@pytest.mark.parametrize("kind, options", [("ext4", "rw,noatime,sync"), ("nfs4", "rw")])
def test_synchronous_file_system_needs_no_flag(unsynced: Node, kind: str, options: str) -> None:
    unsynced.machine.mount(str(unsynced.data), kind, "/dev/drbd1", options)
    answer = unsynced.start()
    assert answer.code == 0 and not walks(unsynced) and "power loss" not in answer.log


@pytest.mark.parametrize("trouble", ["btrfs", "dead disk", "no chattr"])
def test_start_succeeds_if_the_flag_cannot_be_set(unsynced: Node, trouble: str) -> None:
    """One warning names the risk and the remedy."""
    if trouble == "btrfs":
        unsynced.machine.mount(str(unsynced.data), "btrfs", "/dev/drbd1")
    elif trouble == "dead disk":
        unsynced.machine.children.answer(["find"], takes=1e6)
    else:
        unsynced.machine.children.answer(["find"], code=1, stderr=b"find: 'chattr': No such file\n")
    answer = unsynced.start()
    assert answer.code == 0 and answer.seconds < 60
    assert answer.log.count("a power loss can empty recent messages") == 1
    assert "mount it with the 'sync' option" in answer.log


def test_validate_all_only_reports(unsynced: Node) -> None:
    answer = unsynced.call("validate-all", level=10)
    assert answer.code == 0 and "a power loss can empty recent messages" in answer.log
    assert not walks(unsynced)
    unsynced.machine.children.answer(["lsattr"], stdout=SYNCED)
    assert "power loss" not in unsynced.call("validate-all", level=10).log
