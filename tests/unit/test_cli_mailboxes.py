# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha mailboxes`, called by its unit or by hand: when it repairs, and what it keeps.

tests/lab/test_cyrus_damaged_mailboxes.py shows that Cyrus opens the repaired mailboxes.
"""

from __future__ import annotations

import os
from dataclasses import replace

import pytest
from cli_machine import call, configuration
from cyrus_instance import BIN, Node, prepare
from cyrus_mailboxes import Mailboxes
from fake_machine import FakeUnit, Program

from mailha.cluster import cib
from mailha.products.cyrus import index, index_repair

REPAIR_UNIT = "mailha-mailboxes@server1.service"


@pytest.fixture
def node(tmp_path, capfd, monkeypatch):
    """A node on which Cyrus is stopped and anna's mailbox is damaged."""
    node = Node(tmp_path, capfd)
    prepare(monkeypatch, node)
    node.repair_unit = node.machine.systemd.add(
        REPAIR_UNIT, FakeUnit(program=Program("/usr/bin/python3")))
    node.mailboxes = Mailboxes(node.machine, tmp_path / "cyrus-server1/data/partition1")
    node.mailboxes.add("user.anna", damaged=True)
    return node


def repair(node, *more):
    """Call `mailha mailboxes --repair`."""
    return call(node.machine, "mailboxes", "--repair", *more, "server1")


# A long START section

def start_slowly(node, **behaviour):
    """Start a Cyrus that recovers for 650 s and listens after 700 s. Return when it listens."""
    unit = node.units["server1"]
    recovery = Program(f"{BIN}/ctl_cyrusdb", arguments=["ctl_cyrusdb", "-r"], exit_after=650)
    unit.program = replace(unit.program, listen_after=700, children=[recovery], **behaviour)
    ready = node.machine.clock.monotonic() + 700
    assert node.start(timeout=600).code == 0
    return ready


def test_repair_waits_for_database_recovery(node):
    ready = start_slowly(node)
    assert repair(node).code == 0 and node.mailboxes.reconstructed == ["user.anna"]
    assert node.machine.clock.monotonic() >= ready


def test_mailbox_list_is_not_checked_during_recovery(node):
    start_slowly(node)
    result = call(node.machine, "mailboxes", "server1")
    assert result.code == 1 and "is still starting" in result.err and not result.out


def test_no_repair_if_cyrus_dies_during_recovery(node):
    start_slowly(node, exit_after=640, exit_code=1)
    result = repair(node)
    assert result.code == 1 and "is not running" in result.err \
        and node.mailboxes.is_damaged("user.anna")


# A repair that fails or does not run

def test_failed_repair_degrades(node):
    assert node.start().code == 0
    node.repair_unit.main.die(1)
    assert node.monitor().code == 0
    answer = node.monitor(level=10)
    assert answer.code == 190 and "the mailbox repair has failed" in answer.reason
    assert f"journalctl -u {REPAIR_UNIT}" in answer.reason
    assert repair(node).code == 0 and node.monitor(level=10).code == 0


def test_repair_before_last_start_does_not_hide_a_failed_one(node):
    assert node.start().code == repair(node).code == node.stop().code == node.start().code == 0
    node.repair_unit.main.die(1)
    assert node.monitor(level=10).code == 190


def test_stopped_repair_or_unresponsive_systemd_is_not_a_failure(node):
    assert node.start().code == 0
    node.machine.systemd.stop(REPAIR_UNIT)
    assert node.monitor(level=10).code == 0
    node.machine.systemd.unavailable = True
    assert "repair has failed" not in node.monitor(level=10).reason


def test_start_without_systemd_logs_the_repair_command(node):
    node.machine.children.programs[f"{BIN}/master"] = node.one.master()
    answer = node.start(manager="direct")
    assert answer.code == 0 and "mailha mailboxes --repair server1" in answer.log
    assert repair(node).code == 0 and not node.mailboxes.is_damaged("user.anna")


# The copies

def copies(node):
    """Return the directories of the copies."""
    return sorted((node.mailboxes.partition / index_repair.COPIES).glob("*"))


def test_copy_has_the_messages_and_the_old_index(node):
    place = node.mailboxes.place("user.anna")
    torn = (place / index.NAME).read_bytes()
    assert repair(node.started()).code == 0
    [copy] = copies(node)
    assert copy.name.endswith("Z user.anna") and (copy / "cyrus.header").exists()
    assert (copy / index.NAME).read_bytes() == torn != (place / index.NAME).read_bytes()
    assert (copy / "1.").samefile(place / "1.") and (copy / "2.").samefile(place / "2.")


def test_each_copy_is_removed_after_14_days(node):
    clock, day = node.machine.clock, 86400
    assert repair(node.started()).code == 0
    clock.sleep(10 * day)
    node.mailboxes.add("user.ben", damaged=True)
    kept = []
    for days in (3.9, 4.1, 13.9):
        clock.after(days * day, lambda: kept.append([copy.name[21:] for copy in copies(node)]))
    assert repair(node, "--stay").code == 0
    assert kept == [["user.anna", "user.ben"], ["user.ben"], ["user.ben"]] and not copies(node)
    assert (node.mailboxes.place("user.anna") / "1.").read_bytes() == b"one"


def test_repair_interrupted_after_the_index_resumes(node):
    node.machine.children.answer([f"{BIN}/reconstruct"], code=75)
    assert repair(node.started()).code == 1 and not node.mailboxes.is_damaged("user.anna")
    [begun] = copies(node)
    assert begun.name.endswith(".begun")
    node.mailboxes.repair_commands()
    assert repair(node).code == 0 and node.mailboxes.reconstructed == ["user.anna"]
    [copy] = copies(node)
    assert f"{copy.name}.begun" == begun.name and index.is_damaged(str(copy / index.NAME))


def test_repair_interrupted_while_copying_completes_the_copy(node):
    half = node.mailboxes.partition / index_repair.COPIES / "2023-11-14T22:00:00Z user.anna.begun"
    half.mkdir(parents=True)
    os.link(node.mailboxes.place("user.anna") / "1.", half / "1.")
    assert repair(node.started()).code == 0 and node.mailboxes.reconstructed == ["user.anna"]
    [copy] = copies(node)
    assert sorted(os.listdir(copy)) == ["1.", "2.", "cyrus.header", index.NAME]


# Disks, and the order

@pytest.mark.parametrize("named_by", ["fstab", "cluster"])
def test_no_repair_while_a_partition_disk_is_unmounted(node, named_by):
    node.started()
    disk = f"{node.mailboxes.partition}/old"
    node.machine.files.put("/etc/fstab", b"/dev/sdz /mnt/stick vfat noauto\n" + (
        f"/dev/sdb {disk} ext4 defaults\n".encode() if named_by == "fstab" else b""))
    if named_by == "cluster":
        node.machine.children.answer(cib.QUERY, stdout=configuration(
            '<primitive id="fs" class="ocf" provider="heartbeat" type="Filesystem">'
            f'<instance_attributes id="a"><nvpair id="b" name="directory" value="{disk}"/>'
            '<nvpair id="c" name="fstype" value="ext4"/></instance_attributes></primitive>'))
    result = repair(node)
    assert result.code == 1 and f"{disk} is not mounted" in result.out
    assert node.mailboxes.is_damaged("user.anna") and not node.mailboxes.reconstructed
    node.machine.mount(disk)
    assert repair(node).code == 0


def test_requested_mailboxes_are_repaired_first_then_the_newest(node):
    for name, changed in (("ben", 100), ("carl", 300), ("dora", 200)):
        os.utime(node.mailboxes.add(f"user.{name}", damaged=True) / index.NAME, (changed, changed))
    os.utime(node.mailboxes.place("user.anna") / index.NAME, (150, 150))
    node.started().machine.children.answer(["journalctl"], stdout=(
        b"IOERROR: refreshing index failed: mailbox=<user.ben> error=<invalid format>\n"))
    assert repair(node).code == 0
    assert node.mailboxes.reconstructed == ["user.ben", "user.carl", "user.dora", "user.anna"]


def test_no_repair_that_would_drop_a_message_without_a_file(node):
    (node.mailboxes.place("user.anna") / "2.").unlink()
    assert repair(node.started()).code != 0
    assert node.mailboxes.is_damaged("user.anna") and node.mailboxes.reconstructed == []


def test_name_with_a_wildcard_is_not_passed_to_reconstruct(node):
    node.mailboxes.add("user.b*", damaged=True)
    assert repair(node.started()).code != 0
    assert node.mailboxes.reconstructed == ["user.anna"]


def test_mailbox_that_was_repaired_meanwhile_is_left_alone(node, monkeypatch):
    monkeypatch.setattr(index.LockedIndex, "is_damaged", lambda locked: False)
    assert repair(node.started()).code == 0
    assert node.mailboxes.reconstructed == [] and copies(node) == []
