# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha mailboxes`, as the unit and an administrator call it: when it mends, and what it keeps.

That Cyrus opens the mailboxes then is shown in tests/lab/test_cyrus_damaged_mailboxes.py.
"""

from __future__ import annotations

import argparse
import os
from dataclasses import replace

import pytest
from cli_machine import call, configuration
from cyrus_instance import BIN, Node, prepare
from cyrus_mailboxes import Mailboxes
from fake_machine import FakeUnit, Program

from mailha.cli.mailboxes import declare
from mailha.cluster import cib
from mailha.products.cyrus import index, index_repair

MENDING = "mailha-mailboxes@server1.service"


@pytest.fixture
def node(tmp_path, capfd, monkeypatch):
    """A node with a Cyrus that does not run yet, and in which anna's mailbox is closed."""
    found = Node(tmp_path, capfd)
    prepare(monkeypatch, found)
    found.mending = found.machine.systemd.add(MENDING,
                                              FakeUnit(program=Program("/usr/bin/python3")))
    found.mailboxes = Mailboxes(found.machine, tmp_path / "cyrus-server1/data/partition1")
    found.mailboxes.add("user.anna", closed=True)
    return found


def mend(node, *more):
    """Call `mailha mailboxes --repair`."""
    return call(node.machine, "mailboxes", "--repair", *more, "server1")


def test_old_option_mend_still_works_and_is_unlisted(node):
    assert node.start().code == 0
    assert call(node.machine, "mailboxes", "--mend", "server1").code == 0
    assert node.mailboxes.reconstructed == ["user.anna"]
    parser = argparse.ArgumentParser()
    declare(parser)
    usage = parser.format_help()
    assert "--repair" in usage and "--mend" not in usage


# A long START section

def start_slowly(node, **habits):
    """Start a Cyrus that recovers for 650 s, and listens after 700 s; return when that is."""
    unit = node.units["server1"]
    recovery = Program(f"{BIN}/ctl_cyrusdb", arguments=["ctl_cyrusdb", "-r"], exit_after=650)
    unit.program = replace(unit.program, listen_after=700, children=[recovery], **habits)
    ready = node.machine.clock.monotonic() + 700
    assert node.start(timeout=600).code == 0
    return ready


def test_nothing_is_reconstructed_while_cyrus_recovers_its_databases(node):
    ready = start_slowly(node)
    assert mend(node).code == 0 and node.mailboxes.reconstructed == ["user.anna"]
    assert node.machine.clock.monotonic() >= ready


def test_a_list_that_is_being_recovered_is_not_judged(node):
    start_slowly(node)
    said = call(node.machine, "mailboxes", "server1")
    assert said.code == 1 and "is still starting" in said.err and not said.out


def test_a_cyrus_that_dies_in_its_recovery_is_not_mended(node):
    start_slowly(node, exit_after=640, exit_code=1)
    said = mend(node)
    assert said.code == 1 and "does not run" in said.err and node.mailboxes.is_closed("user.anna")


# A mending that does not happen

def test_a_mending_that_has_failed_is_not_green(node):
    assert node.start().code == 0
    node.mending.main.die(1)
    assert node.monitor().code == 0
    answer = node.monitor(level=10)
    assert answer.code == 190 and "the mailbox repair has failed" in answer.reason
    assert f"journalctl -u {MENDING}" in answer.reason
    assert mend(node).code == 0 and node.monitor(level=10).code == 0


def test_a_mending_from_before_the_last_start_does_not_hide_a_failed_one(node):
    assert node.start().code == mend(node).code == node.stop().code == node.start().code == 0
    node.mending.main.die(1)
    assert node.monitor(level=10).code == 190


def test_a_mending_that_was_stopped_or_cannot_be_asked_for_is_no_failure(node):
    assert node.start().code == 0
    node.machine.systemd.stop(MENDING)
    assert node.monitor(level=10).code == 0
    node.machine.systemd.unavailable = True
    assert "repair has failed" not in node.monitor(level=10).reason


def test_without_systemd_the_start_says_that_nothing_is_mended(node):
    node.machine.children.programs[f"{BIN}/master"] = node.one.master()
    answer = node.start(manager="direct")
    assert answer.code == 0 and "mailha mailboxes --repair server1" in answer.log
    assert mend(node).code == 0 and not node.mailboxes.is_closed("user.anna")


# The copies

def copies(node):
    """Return the directories of the copies."""
    return sorted((node.mailboxes.partition / index_repair.COPIES).glob("*"))


def test_a_copy_has_the_letters_and_the_index_from_before(node):
    place = node.mailboxes.place("user.anna")
    torn = (place / index.NAME).read_bytes()
    assert mend(node.started()).code == 0
    [copy] = copies(node)
    assert copy.name.endswith("Z user.anna") and (copy / "cyrus.header").exists()
    assert (copy / index.NAME).read_bytes() == torn != (place / index.NAME).read_bytes()
    assert (copy / "1.").samefile(place / "1.") and (copy / "2.").samefile(place / "2.")


def test_each_copy_is_removed_after_its_14_days(node):
    clock, day = node.machine.clock, 86400
    assert mend(node.started()).code == 0
    clock.sleep(10 * day)
    node.mailboxes.add("user.ben", closed=True)
    kept = []
    for days in (3.9, 4.1, 13.9):
        clock.after(days * day, lambda: kept.append([each.name[21:] for each in copies(node)]))
    assert mend(node, "--stay").code == 0
    assert kept == [["user.anna", "user.ben"], ["user.ben"], ["user.ben"]] and not copies(node)
    assert (node.mailboxes.place("user.anna") / "1.").read_bytes() == b"one"


def test_a_mending_that_was_stopped_after_the_index_goes_on(node):
    node.machine.children.answer([f"{BIN}/reconstruct"], code=75)
    assert mend(node.started()).code == 1 and not node.mailboxes.is_closed("user.anna")
    [begun] = copies(node)
    assert begun.name.endswith(".begun")
    node.mailboxes.repair_commands()
    assert mend(node).code == 0 and node.mailboxes.reconstructed == ["user.anna"]
    [copy] = copies(node)
    assert f"{copy.name}.begun" == begun.name and index.is_damaged(str(copy / index.NAME))


def test_a_mending_that_was_stopped_while_it_copied_makes_a_whole_copy(node):
    half = node.mailboxes.partition / index_repair.COPIES / "2023-11-14T22:00:00Z user.anna.begun"
    half.mkdir(parents=True)
    os.link(node.mailboxes.place("user.anna") / "1.", half / "1.")
    assert mend(node.started()).code == 0 and node.mailboxes.reconstructed == ["user.anna"]
    [copy] = copies(node)
    assert sorted(os.listdir(copy)) == ["1.", "2.", "cyrus.header", index.NAME]


# Disks, and the order

@pytest.mark.parametrize("named_by", ["fstab", "cluster"])
def test_nothing_is_mended_while_a_disk_of_a_partition_is_not_mounted(node, named_by):
    node.started()
    disk = f"{node.mailboxes.partition}/old"
    node.machine.files.put("/etc/fstab", b"/dev/sdz /mnt/stick vfat noauto\n" + (
        f"/dev/sdb {disk} ext4 defaults\n".encode() if named_by == "fstab" else b""))
    if named_by == "cluster":
        node.machine.children.answer(cib.QUERY, stdout=configuration(
            '<primitive id="fs" class="ocf" provider="heartbeat" type="Filesystem">'
            f'<instance_attributes id="a"><nvpair id="b" name="directory" value="{disk}"/>'
            '<nvpair id="c" name="fstype" value="ext4"/></instance_attributes></primitive>'))
    said = mend(node)
    assert said.code == 1 and f"{disk} is not mounted" in said.out
    assert node.mailboxes.is_closed("user.anna") and not node.mailboxes.reconstructed
    node.machine.mount(disk)
    assert mend(node).code == 0


def test_what_somebody_waits_for_is_mended_first_then_what_changed_last(node):
    for name, changed in (("ben", 100), ("carl", 300), ("dora", 200)):
        os.utime(node.mailboxes.add(f"user.{name}", closed=True) / index.NAME, (changed, changed))
    os.utime(node.mailboxes.place("user.anna") / index.NAME, (150, 150))
    node.started().machine.children.answer(["journalctl"], stdout=(
        b"IOERROR: refreshing index failed: mailbox=<user.ben> error=<invalid format>\n"))
    assert mend(node).code == 0
    assert node.mailboxes.reconstructed == ["user.ben", "user.carl", "user.dora", "user.anna"]
