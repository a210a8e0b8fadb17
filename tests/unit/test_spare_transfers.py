# SPDX-License-Identifier: GPL-2.0-or-later
"""When a spare accepts or deletes a copy."""

import os
from pathlib import Path

import pytest
import this_host
from scripted_node import ScriptedNode
from test_restore import fill, tree
from test_task_spare import Spare

from mailha.common import activity
from mailha.node import documents
from mailha.services.contents import RESTORED
from mailha.tasks.spare import copies, receiving, transfer


@pytest.fixture
def spare(tmp_path):
    return Spare(str(tmp_path))


@pytest.mark.parametrize("mark", [receiving.SERVING, RESTORED])
@pytest.mark.parametrize(
    "request_", [receiving.BEGIN, receiving.FINISH, "rsync --server --daemon ."]
)
def test_old_pair_cannot_change_the_copies_of_a_spare_that_serves(
    spare, monkeypatch, mark, request_
):
    for name in ("stop_receivers", "start_unit", "state"):
        monkeypatch.setattr(receiving, name, lambda *arguments: None)
    monkeypatch.setattr(os, "execvpe", lambda *arguments: pytest.fail("rsync would write"))
    documents.write(spare.machine, receiving.PAIR, receiving.PairRecord(["192.0.2.200"]))
    copies.open_mirror(spare.machine)
    spare.write({"var/vmail/1": "mail"})
    fill(Path(spare.machine.root), {mark[1:]: ""})
    before = tree(spare.top)
    receiving.answer(spare.machine, request_, "192.0.2.1")
    assert tree(spare.top) == before


def test_undo_deletes_each_copy_and_nothing_else(spare):
    this_host.require("rsync")
    spare.store({"var/vmail/1": "finished"})
    spare.receive({"var/vmail/1": "arrived"})
    foreign = {"notes": "of the administrator", "2027-01-01/x": "too", "lost+found/#12": "too"}
    fill(spare.top, {**foreign, "scratch/x": "half", "mirror/x": "half"})
    copies.delete_all(spare.machine)
    assert tree(spare.top) == foreign


@pytest.mark.parametrize("is_storing", [False, True])
def test_copy_that_has_arrived_is_stored_by_one_process(spare, monkeypatch, is_storing):
    node = ScriptedNode("carol")
    os.mkdir(f"{spare.machine.root}/proc")
    monkeypatch.setattr(receiving, "local", lambda machine: node)
    monkeypatch.setattr(receiving.units, "running", lambda node, names: names[:is_storing])
    documents.write(spare.machine, receiving.PAIR, receiving.PairRecord(["192.0.2.200"]))
    receiving.answer(spare.machine, receiving.BEGIN, "192.0.2.1")
    spare.write({"var/vmail/1": "mail"})
    receiving.answer(spare.machine, receiving.FINISH, "192.0.2.1")
    assert copies.arrived(spare.machine)
    assert node.log.count("/usr/sbin/mailha spare --store") == (not is_storing)


def test_progress_adds_up_the_passes_of_rsync(spare, tmp_path):
    fill(tmp_path, {"proc/7/io": f"rchar: 1\nwchar: {3 << 20}\n"})
    fill(tmp_path, {"proc/8/io": f"rchar: 1\nwchar: {2 << 20}\n"})
    copy = object.__new__(transfer.SpareCopy)
    copy._machine = spare.machine
    copy._spare_work = lambda: None
    copy._bytes_sent = {}
    notes = []
    with activity.passed_to(notes.append), activity.doing("copy"):
        for pid in (7, 7, 8, 9):  # the last one has already ended
            copy._observer(["rsync"])(pid)
        copy._observer(["find"])
    assert notes == [
        "3 MiB sent to the spare",
        "5 MiB sent to the spare",
        "5 MiB sent to the spare; waiting for the search for changes",
        "",
    ]
