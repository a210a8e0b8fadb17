# SPDX-License-Identifier: GPL-2.0-or-later
"""Letters that were empty after a power loss: a start lets attachments be written at once."""

from __future__ import annotations

from typing import List

import pytest
from fake_machine import Ran
from kopano_node import Node

from mailha.node.commands import ChildResult

UNSYNCED, SYNCED = b"--------------e------- /x/.\n", b"--S---------e------- /x/.\n"


@pytest.fixture
def unsynced(node: Node) -> Node:
    """Return a node whose attachments are not written at once, as Kopano makes them."""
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


def test_a_walk_that_was_cut_short_is_repeated(unsynced: Node) -> None:
    unsynced.machine.children.answer(["find"], takes=1e6)
    unsynced.started()
    unsynced.stops()
    unsynced.machine.children.answer(["find"])
    unsynced.started()
    assert len(walks(unsynced)) == 2


def test_every_recent_letter_was_empty_after_a_power_loss(unsynced: Node) -> None:
    """Kopano acknowledges letters whose text it has not synced (measured on 8.7.25)."""
    answer = unsynced.start()
    assert answer.code == 0 and "power loss" not in answer.log
    walk, = walks(unsynced)
    assert walk.argv == ["find", f"{unsynced.data}/attachments/.", "-mindepth", "1",
                         "-maxdepth", "2", "-type", "d", "-exec", "chattr", "+S", "{}", "+"]
    unsynced.stops()
    unsynced.started()
    assert len(walks(unsynced)) == 1, "the flag lasts"


@pytest.mark.parametrize("storage, version, done", [
    ("files_v2", "11.0.2", True), ("files_v1-10-20", "11.0.2", True), ("auto", "11.0.2", True),
    ("database", "8.7.25", False), ("s3", "11.0.2", False)])
def test_where_attachments_are_files(unsynced: Node, storage: str, version: str,
                                     done: bool) -> None:
    unsynced.install(version)
    server = unsynced.machine.files.content["/etc/kopano/server.cfg"].decode()
    unsynced.write("server", server.replace("storage = files", f"storage = {storage}"))
    unsynced.started()
    assert bool(walks(unsynced)) == done


def test_a_directory_that_kopano_makes_at_its_first_start(unsynced: Node) -> None:
    answers = [ChildResult(0, UNSYNCED)]

    def lsattr(ran: Ran) -> ChildResult:
        return answers.pop() if unsynced.alive() else ChildResult(
            1, b"", b"lsattr: No such file or directory while trying to stat /x/.\n")

    unsynced.machine.children.answer(["lsattr"], function=lsattr)
    unsynced.started()
    assert len(walks(unsynced)) == 1 and not answers


@pytest.mark.parametrize("kind, options", [("ext4", "rw,noatime,sync"), ("nfs4", "rw")])
def test_a_file_system_that_is_safe_by_itself(unsynced: Node, kind: str, options: str) -> None:
    unsynced.machine.mount(str(unsynced.data), kind, "/dev/drbd1", options)
    answer = unsynced.start()
    assert answer.code == 0 and not walks(unsynced) and "power loss" not in answer.log


@pytest.mark.parametrize("trouble", ["btrfs", "dead disk", "no chattr"])
def test_where_it_cannot_be_done_mail_starts_all_the_same(unsynced: Node, trouble: str) -> None:
    """With one warning that says what is at risk and what to do."""
    if trouble == "btrfs":
        unsynced.machine.mount(str(unsynced.data), "btrfs", "/dev/drbd1")
    elif trouble == "dead disk":
        unsynced.machine.children.answer(["find"], takes=1e6)
    else:
        unsynced.machine.children.answer(["find"], code=1, stderr=b"find: 'chattr': No such file\n")
    answer = unsynced.start()
    assert answer.code == 0 and answer.seconds < 60
    assert answer.log.count("a power loss can empty recent messages") == 1
    assert "mount it with the option 'sync'" in answer.log


def test_validate_all_only_reports(unsynced: Node) -> None:
    answer = unsynced.call("validate-all", level=10)
    assert answer.code == 0 and "a power loss can empty recent messages" in answer.log
    assert not walks(unsynced)
    unsynced.machine.children.answer(["lsattr"], stdout=SYNCED)
    assert "power loss" not in unsynced.call("validate-all", level=10).log
