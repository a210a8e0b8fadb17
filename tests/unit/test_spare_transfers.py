# SPDX-License-Identifier: GPL-2.0-or-later
"""What a copy brings to a spare, and when the spare accepts or deletes one."""

import contextlib
import os
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
import this_host
from scripted_node import ScriptedNode
from test_restore import fill, tree
from test_task_spare import Spare

from mailha.common import errors
from mailha.node import documents
from mailha.node.commands import ChildResult
from mailha.node.machine import Machine
from mailha.services.contents import RESTORED
from mailha.tasks.description import Description
from mailha.tasks.spare import copies, receiving, sending

MAIL = {"anna/new/1": "to anna", "anna/dovecot.index": "1"}


class Copy(sending.SpareCopy):
    """Copies the directory `mail` with the real rsync, to a directory in place of the spare.

    during_dumps: runs while the databases are dumped. codes: the next exit codes of rsync.
    """

    def __init__(self, top):
        self.mail, self._mirror = top / "mail", top / "mirror"
        self._machine, self._paths = Machine(), [str(self.mail)]
        self._description, self._link = (
            Description("alice", 0, [], {}),
            SimpleNamespace(ssh=["ssh"]),
        )
        self.running, self.during_dumps, self.codes = contextlib.nullcontext, lambda: None, []
        fill(self.mail, MAIL)
        Path(f"{self._mirror}{sending.layout.DIRECTORY}").mkdir(parents=True)

    def _describe_machine(self):
        """The packages and the firewalls do not matter here."""

    def dump_databases(self):
        self.during_dumps()

    def capture(self, argv, environment, stdin=b""):
        if argv[0] == "rsync" and self.codes:
            return ChildResult(self.codes.pop(0), b"", b"rsync: read error\n")
        module = f"{sending.HOST_ALIAS}::{receiving.MODULE}"
        argv = [word.replace(module, str(self._mirror)) for word in argv]
        result = subprocess.run(argv, input=stdin, capture_output=True)
        return ChildResult(result.returncode, result.stdout, result.stderr)

    def on_spare(self):
        return tree(Path(f"{self._mirror}{self.mail}"))


@pytest.fixture
def spare(tmp_path):
    return Spare(str(tmp_path))


@pytest.fixture
def copy(tmp_path, monkeypatch):
    this_host.require("rsync")
    monkeypatch.setattr(sending, "DUMPS", f"{tmp_path}/dumps")
    os.mkdir(sending.DUMPS)
    return Copy(tmp_path)


def test_mail_that_arrives_or_moves_during_the_copy_reaches_the_spare(copy):
    def work():
        fill(copy.mail, {"anna/cur/2": "late", "anna/dovecot.index": "2"})
        (copy.mail / "anna/new/1").rename(copy.mail / "anna/cur/1")

    copy.during_dumps = work
    copy.transfer()
    assert copy.on_spare().items() >= tree(copy.mail).items()


def test_spare_gets_no_deleted_message_and_no_lock(copy, monkeypatch):
    monkeypatch.setattr(sending, "LATER_PASSES", 0)
    fill(copy.mail, {"bert/new/1": "deleted later"})
    copy.transfer()
    (copy.mail / "bert/new/1").unlink()
    fill(copy.mail, {"anna/dovecot-uidlist.lock": "14:mailha"})
    copy.transfer()
    assert copy.on_spare() == MAIL


@pytest.mark.parametrize(
    "codes, fails", [([23], False), ([24], False), ([23, 23], True), ([12], True)]
)
def test_copy_with_an_unreadable_file_does_not_count(copy, codes, fails):
    copy.codes = codes
    with pytest.raises(errors.Failed, match="read error") if fails else contextlib.nullcontext():
        copy.transfer()
    assert copy.codes == []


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
    monkeypatch.setattr(receiving, "local", lambda machine: node)
    monkeypatch.setattr(receiving.units, "running", lambda node, names: names[:is_storing])
    documents.write(spare.machine, receiving.PAIR, receiving.PairRecord(["192.0.2.200"]))
    receiving.answer(spare.machine, receiving.BEGIN, "192.0.2.1")
    spare.write({"var/vmail/1": "mail"})
    receiving.answer(spare.machine, receiving.FINISH, "192.0.2.1")
    assert copies.arrived(spare.machine)
    assert node.log.count("/usr/sbin/mailha spare --store") == (not is_storing)
