# SPDX-License-Identifier: GPL-2.0-or-later
"""Mailboxes that a power cut has closed: what the agent does, and which indexes are corrected.

That Cyrus opens them again is shown with a real one: tests/lab/test_cyrus_damaged_mailboxes.py.
"""

from __future__ import annotations

import pytest
from cyrus_instance import Node, prepare
from cyrus_mailboxes import write
from fake_machine import FakeUnit, Program

from mailha.check import mailboxes as findings
from mailha.products.cyrus import damaged_mailboxes, index
from mailha.products.cyrus.index import IndexUnknown, LockedIndex
from mailha.products.cyrus.mailboxes import names
from mailha.products.product import MailboxState

MENDING = "mailha-mailboxes@server1.service"


@pytest.fixture
def node(tmp_path, capfd, monkeypatch):
    """A node with two instances of Cyrus, and the unit that mends the mailboxes of the first."""
    found = Node(tmp_path, capfd)
    prepare(monkeypatch, found)
    found.machine.systemd.add(MENDING, FakeUnit(program=Program("/usr/bin/python3")))
    return found


def test_mailboxes_are_mended_while_cyrus_serves_and_not_beyond_its_stop(node):
    assert node.start().code == 0
    ordered = [name for _, name in node.machine.systemd.calls]
    assert ordered.index(node.one.unit) < ordered.index(MENDING)
    unit = node.machine.systemd.units([MENDING])[MENDING]
    assert unit.active == "active"
    assert node.probe().code == 0 and node.monitor(level=10).code == 0
    assert node.stop().code == 0
    assert not node.machine.cgroups.populated(unit.control_group)
    ordered = [call for call in node.machine.systemd.calls if call[0] == "stop"]
    assert ordered.index(("stop", MENDING)) < ordered.index(("stop", node.one.unit))


def test_a_mailbox_that_stays_closed_degrades_cyrus_and_never_more(node, tmp_path):
    assert node.start().code == 0
    path = tmp_path / index.NAME
    write(path, 4, 3)
    damaged_mailboxes.save_unrepaired(node.machine, "server1",
                                      {str(tmp_path): "user/anna: it is a test"})
    assert node.monitor().code == 0
    answer = node.monitor(level=10)
    assert answer.code == 190 and "user/anna: it is a test" in answer.reason
    assert "mailha mailboxes --repair server1" in answer.reason
    write(path, 3, 3)
    assert node.monitor(level=10).code == 0


@pytest.mark.parametrize("version", index.HEADER_SIZES)
def test_a_head_that_counts_too_much_is_corrected(tmp_path, version):
    path = write(tmp_path / "index", 5, 3, version=version)
    whole = write(tmp_path / "whole", 3, 3, version=version)
    assert index.is_damaged(path) and not index.is_damaged(whole)
    with open(path, "ab") as file:
        file.write(b"a part of a record")
    with LockedIndex(path) as locked:
        assert locked.is_damaged() and locked.message_uids() == [1, 2, 3]
        locked.correct()
    assert (tmp_path / "index").read_bytes() == (tmp_path / "whole").read_bytes()


def test_what_is_no_index_or_damaged_otherwise_is_left_alone(tmp_path):
    path = tmp_path / "index"
    write(path, 5, 3, version=20)
    unknown = path.read_bytes()
    write(path, 5, 3)
    damaged = path.read_bytes().replace(b"\1\1\1\1", b"\1\1\0\1", 1)
    for content in (unknown, damaged):
        path.write_bytes(content)
        with LockedIndex(str(path)) as locked, pytest.raises(IndexUnknown):
            locked.correct()
        assert path.read_bytes() == content
    for content in (b"", b"short", bytes(200)):
        path.write_bytes(content)
        assert not index.is_damaged(str(path))
    assert not index.is_damaged(str(tmp_path / "gone"))


def test_the_list_of_mailboxes_of_old_and_new_releases():
    assert names("{\n}\n") == [] == names("")
    assert names('{"user.anna": {"name": "user.anna", "mbtype": "e"}}') == ["user.anna"]
    assert names("user.anna\t0 default anna\tlrs\t\nx y\t0 default \n") == ["user.anna", "x y"]


def test_check_names_closed_mailboxes_and_the_command_for_them():
    state = MailboxState([f"user/{number}" for number in range(7)], ["user/anna"])
    bad, mended = findings.find_problems({"bob": {"cyrus_imapd": state}, "alice": {}})
    assert (bad.level, bad.check, bad.node) == ("critical", "closed-mailbox", "bob")
    assert "'user/4' and 2 more" in bad.found
    assert bad.remedy == "mailha mailboxes --repair cyrus_imapd"
    assert mended.level == "note" and "'user/anna'" in mended.found
