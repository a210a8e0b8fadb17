# SPDX-License-Identifier: GPL-2.0-or-later
"""What setup copies to the mail disk and deletes there, with the real rsync and find.

The fake pair imitates these programs, and ignores most of their options.
"""

import contextlib
import os
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
import this_host
from test_restore import fill, tree

from mailha.common import errors
from mailha.node import stalls
from mailha.node.machine import Machine
from mailha.pair.node import Node
from mailha.pair.waiting import wait_until
from mailha.products.product import Volume
from mailha.services.contents import Contents
from mailha.site.inventory.source_mounts import aliases
from mailha.steps import proofs
from mailha.tasks.setup.steps import data, transfer

MAIL = {"anna/cur/1": "to anna", "queue/active/A": "waiting"}
HOUR = 3600


class ThisNode(Node):
    """This machine, without its helper processes and without a flush of its disks."""

    def attempt(self, argv, **options):
        return super().attempt(["true"] if argv[0] == "sync" else argv, **options)

    def call(self, function, **arguments):
        return []


class Move:
    """The directory `original` moves to `copy`, which is on the disk at `place`."""

    def __init__(self, top):
        self.node = ThisNode(Machine(), "alice")
        self.original, self.place = top / "v[1]/vmail", top / "disk"
        self.copy = Path(f"{self.place}{self.original}")
        self.sources, self.kept = {str(self.original): str(self.copy)}, [f"{self.original}/own[1]"]
        volume = Volume("/dev/none", str(self.place), [str(self.original)], "disk")
        contents = Contents("mail", mounts=self.sources, machine=self.kept)
        site = SimpleNamespace(contents=contents, volumes=[volume])
        self.pair = SimpleNamespace(site=site, active=self.node, nodes=[])
        self.state = transfer.CopyState()
        fill(self.original, MAIL)
        self.place.mkdir()

    def reserve(self):
        data.reserve(self.node, self.sources, [])

    def first_copy(self):
        transfer.FirstCopy(self.pair, self.state).apply()

    def last_copy(self, *queues):
        transfer.LastCopy(self.pair, self.state, queues).apply()

    def discard(self, *rehearsals):
        self.state.rehearsals = rehearsals
        transfer.DiscardRehearsal(self.pair, self.state).apply()


@pytest.fixture
def move(tmp_path, monkeypatch):
    this_host.require("rsync")
    monkeypatch.setattr(data, "mounted", lambda pair: contextlib.nullcontext())
    monkeypatch.setattr(transfer.holders, "require_none", lambda *arguments: None)
    monkeypatch.setattr(proofs, "DIRECTORY", str(tmp_path))
    monkeypatch.setattr(proofs, "PROOFS", f"{tmp_path}/proofs")
    return Move(tmp_path)


def overwrite_unnoticed(path, text):
    """Change a file as a write through a memory map does: its size and its time stay."""
    status = path.stat()
    assert path.write_text(text) == status.st_size
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def test_copy_does_not_hang_if_the_first_name_of_a_hard_link_vanishes(move, monkeypatch):
    """Cyrus delivers like that. The large file holds rsync up after it has listed both names."""
    fill(move.original, {"a/large": "x" * (2 << 20), "b/staged": "new"})
    fill(move.original, {f"c/{number}": "old" for number in range(720)})
    os.link(move.original / "b/staged", move.original / "queue/linked")
    monkeypatch.setattr(data, "RSYNC", (*data.RSYNC, "--bwlimit=2m"))
    monkeypatch.setattr(data, "COPY_TIMEOUT", 30)

    def finish_delivery():
        while not list(move.copy.glob("a/*large*")) and not has_ended.wait(0.01):
            pass
        (move.original / "b/staged").unlink()

    has_ended, delivery = threading.Event(), threading.Thread(target=finish_delivery)
    delivery.start()
    try:
        move.first_copy()
    finally:
        has_ended.set()
        delivery.join()
    assert (move.copy / "queue/linked").read_text() == "new"


def test_copy_that_does_no_work_is_ended(move, monkeypatch, tmp_path):
    waiting = f"echo $$ >{tmp_path}/pid; exec sleep infinity"
    monkeypatch.setattr(data, "RSYNC", ("sh", "-c", waiting))
    monkeypatch.setattr(data, "COPY_TIMEOUT", 30)
    monkeypatch.setattr(stalls, "LIMIT", 0.5)
    with pytest.raises(errors.Failed, match="the copy has made no progress"):
        move.first_copy()
    command_line = Path(f"/proc/{int((tmp_path / 'pid').read_text())}/cmdline")
    assert wait_until(30, lambda: not Machine().files.text(str(command_line)))


def test_copy_has_the_modes_and_links_but_not_the_files_of_the_machine(move):
    fill(move.original, {"own[1]/backup": "stays", "own1/message": "moves"})
    (move.original / "anna").chmod(0o2710)
    (move.original / "anna/shared").symlink_to("../bert")
    os.link(move.original / "anna/cur/1", move.original / "anna/cur/2")
    move.first_copy()
    move.last_copy()
    assert tree(move.copy) == {**MAIL, "anna/cur/2": "to anna", "own1/message": "moves"}
    assert (move.copy / "anna").stat().st_mode & 0o7777 == 0o2710
    assert os.readlink(move.copy / "anna/shared") == "../bert"
    assert (move.copy / "anna/cur/1").samefile(move.copy / "anna/cur/2")


def test_last_copy_has_each_change_since_the_first(move):
    fill(move.original, {"anna/index": "1"})
    move.first_copy()
    (move.original / "anna/cur/1").rename(move.original / "anna/cur/1,S")
    overwrite_unnoticed(move.original / "anna/index", "2")
    move.last_copy()
    assert tree(move.copy) == tree(move.original) and tree(move.copy)["anna/index"] == "2"


@pytest.mark.parametrize("step", ["first_copy", "last_copy", "discard"])
def test_disk_gets_rid_of_all_but_the_site_and_lost_and_found(move, step):
    move.first_copy()
    fill(move.place, {".mailha-version": "of the rehearsal", "lost+found/#12": "recovered"})
    fill(move.copy.parent, {"old/1": "of an earlier attempt", "vmail/bert/1": "deleted since"})
    getattr(move, step)(*[(1, 2)] * (step == "discard"))
    assert tree(move.copy) == tree(move.original) == MAIL
    assert sorted(tree(move.place).values()) == sorted([*MAIL.values(), "recovered"])


def test_queued_message_is_hidden_from_the_rehearsal_and_returns_after_it(move):
    move.first_copy()
    move.last_copy("/none", f"{move.place.parent}/*/vmail/queue/act*")
    assert list(tree(move.copy)) == ["anna/cur/1"] and tree(move.original) == MAIL
    move.discard((1, 2))
    assert tree(move.copy) == MAIL


@pytest.mark.parametrize("number", range(2))
def test_each_write_of_a_rehearsal_is_discarded(move, monkeypatch, number):
    """Each rehearsal has the clock of its own node."""
    monkeypatch.setattr(data, "_copy_recent_files", lambda *arguments: None)
    move.first_copy()
    begin = int(time.time())
    overwrite_unnoticed(move.copy / "anna/cur/1", "damaged")
    rehearsals = [(begin + HOUR, begin + 2 * HOUR)]
    rehearsals.insert(number, (begin, int(time.time())))
    move.discard(*rehearsals)
    assert tree(move.copy) == MAIL


def test_change_of_the_original_during_the_rehearsal_is_copied(move, monkeypatch):
    monkeypatch.setattr(transfer, "_remove_changed_files", lambda *arguments: None)
    move.first_copy()
    begin = int(time.time())
    overwrite_unnoticed(move.original / "anna/cur/1", "changed")
    move.discard((begin, begin + HOUR), (begin + 2 * HOUR, begin + 3 * HOUR))
    assert tree(move.copy)["anna/cur/1"] == "changed"


def test_failed_copy_is_not_taken_for_a_complete_one(move):
    move.sources[f"{move.original}-gone"] = f"{move.copy}-gone"
    with pytest.raises(errors.Failed, match="No such file"):
        data.copy(move.node, move.sources, [])


@pytest.mark.parametrize("name", ["file", "anna/cur/2", "link"])
def test_directory_on_the_mail_disk_with_other_data_is_not_overwritten(move, name):
    fill(move.copy, MAIL)
    if name == "link":
        (move.copy / name).symlink_to("/srv/archive")
    else:
        fill(move.copy, {name: "only here"})
    with pytest.raises(errors.Failed, match="has files that"):
        move.reserve()
    assert tree(move.original) == MAIL and not os.path.lexists(move.original / name)


def test_directory_that_setup_has_created_can_be_copied_again(move):
    move.reserve()
    fill(move.copy, {"anna/cur/0": "deleted since"})
    move.reserve()
    data.copy(move.node, move.sources, [])
    assert tree(move.copy) == MAIL


@pytest.mark.parametrize("begin", [Move.first_copy, Move.reserve])
def test_directory_with_two_paths_does_not_become_two_directories(move, begin):
    second_paths = {"/srv/mail": str(move.original)}
    move.node.call = lambda function, **more: second_paths if function is aliases else []
    with pytest.raises(errors.Failed, match="are one directory"):
        begin(move)
    assert not move.copy.exists()
