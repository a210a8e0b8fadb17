# SPDX-License-Identifier: GPL-2.0-or-later
"""Mailboxes damaged by a power cut: what the agent does, and which indexes are corrected.

tests/lab/test_cyrus_damaged_mailboxes.py shows that a real Cyrus opens them again.
"""

from __future__ import annotations

import pytest
from cyrus_instance import Node, prepare
from cyrus_mailboxes import write
from fake_machine import FakeUnit, Program
from synced_disk import SyncedDisk
from situations import with_fact

from mailha.check import mailboxes as findings
from mailha.products.cyrus import damaged_mailboxes, index
from mailha.products.cyrus.index import IndexUnknown, LockedIndex
from mailha.products.cyrus.mailboxes import MailboxList, names, running
from mailha.products.product import MailboxState

REPAIR_UNIT = "mailha-mailboxes@server1.service"


@pytest.fixture
def node(tmp_path, capfd, monkeypatch):
    """A node with two instances of Cyrus, and the repair unit of the first."""
    node = Node(tmp_path, capfd)
    prepare(monkeypatch, node)
    node.machine.systemd.add(REPAIR_UNIT, FakeUnit(program=Program("/usr/bin/python3")))
    return node


def test_repair_runs_only_while_cyrus_runs(node):
    assert node.start().code == 0
    calls = [name for _, name in node.machine.systemd.calls]
    assert calls.index(node.one.unit) < calls.index(REPAIR_UNIT)
    unit = node.machine.systemd.units([REPAIR_UNIT])[REPAIR_UNIT]
    assert unit.active == "active"
    assert node.probe().code == 0 and node.monitor(level=10).code == 0
    assert node.stop().code == 0
    assert not node.machine.cgroups.populated(unit.control_group)
    calls = [call for call in node.machine.systemd.calls if call[0] == "stop"]
    assert calls.index(("stop", REPAIR_UNIT)) < calls.index(("stop", node.one.unit))


def test_unrepaired_mailbox_only_degrades_cyrus(node, tmp_path):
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
def test_header_with_too_high_count_is_corrected(tmp_path, version):
    path = write(tmp_path / "index", 5, 3, version=version)
    whole = write(tmp_path / "whole", 3, 3, version=version)
    assert index.is_damaged(path) and not index.is_damaged(whole)
    with open(path, "ab") as file:
        file.write(b"a part of a record")
    with LockedIndex(path) as locked:
        assert locked.is_damaged() and locked.message_uids() == [1, 2, 3]
        locked.correct()
    assert (tmp_path / "index").read_bytes() == (tmp_path / "whole").read_bytes()


def test_unknown_or_otherwise_damaged_index_is_left_alone(tmp_path):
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


def test_cyrus_quota_is_found_under_red_hats_name(node):
    assert node.start().code == 0
    for program in ("/usr/sbin/quota", "/usr/sbin/cyr_quota"):
        node.machine.files.put(program, b"\x7fELF")
        node.machine.children.answer([program], stdout=program.encode())
    mailbox_list = MailboxList(node.machine, running(node.machine, "server1"), 10)
    assert mailbox_list.run("quota", "-f") == "/usr/sbin/cyr_quota"


def test_mailbox_list_of_old_and_new_releases_is_parsed():
    assert names("{\n}\n") == [] == names("")
    assert names('{"user.anna": {"name": "user.anna", "mbtype": "e"}}') == ["user.anna"]
    assert names("user.anna\t0 default anna\tlrs\t\nx y\t0 default \n") == ["user.anna", "x y"]


def test_check_names_damaged_mailboxes_and_the_repair_command():
    state = MailboxState([f"user/{number}" for number in range(7)], ["user/anna"])
    situation = with_fact("mailboxes", {"bob": {"cyrus_imapd": state}, "alice": {}})
    bad, repaired = findings.find_problems(situation)
    assert (bad.level, bad.check, bad.node) == ("critical", "closed-mailbox", "bob")
    assert "'user/4' and 2 more" in bad.found
    assert bad.remedy == "mailha mailboxes --repair cyrus_imapd"
    assert repaired.level == "note" and "'user/anna'" in repaired.found


def test_corrected_index_survives_the_next_power_cut(tmp_path, monkeypatch):
    path = write(tmp_path / index.NAME, 4, 3)
    disk = SyncedDisk(monkeypatch, tmp_path)
    with LockedIndex(path) as locked:
        locked.correct()
    assert not index.is_damaged(path) and disk.is_durable(tmp_path / index.NAME)
