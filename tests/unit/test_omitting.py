# SPDX-License-Identifier: GPL-2.0-or-later
"""The size of a database's files, with which a restore and a new spare check their room."""

import pytest
from fake_machine import FakeMachine

from mailha.common import errors
from mailha.node.commands import ChildResult
from mailha.site.backup.layout import DatabaseDump
from mailha.tasks import omitting

TOTAL = b"4096\t/var/lib/mysql/mail\n4096\ttotal\n"
VANISHED = b"du: cannot access '/var/lib/mysql/mail/#sql1': No such file or directory\n"
UNREADABLE = b"du: cannot read directory '/var/lib/mysql/mail': Input/output error\n"

FAILURES = {
    "killed": ChildResult(-9, b"", b""),
    "killed after a line": ChildResult(-9, b"4096\t/var/lib/mysql/mail\n", VANISHED),
    "disk error": ChildResult(1, TOTAL, VANISHED + UNREADABLE),
    "silent": ChildResult(1, b"", b""),
}


@pytest.mark.parametrize("result", [ChildResult(0, TOTAL, b""), ChildResult(1, TOTAL, VANISHED)])
def test_file_that_vanishes_does_not_prevent_a_size(result):
    assert omitting.size_of(["/var/lib/mysql/mail"], lambda command, environment: result) == 4096


@pytest.mark.parametrize("failure", FAILURES)
def test_failed_du_does_not_make_a_database_look_small(failure):
    with pytest.raises(errors.Failed, match="cannot measure .* du "):
        omitting.size_of(["/var/lib/mysql/mail"], lambda command, environment: FAILURES[failure])


@pytest.mark.parametrize(
    "result, omitted", [(ChildResult(0, TOTAL, b""), ["mail"]), (FAILURES["killed"], [])]
)
def test_files_of_unknown_size_stay_in_the_backup(monkeypatch, result, omitted):
    def run(command, environment):
        return result if command[0] == "du" else ChildResult(0, b"", b"")

    monkeypatch.setattr(omitting, "origin", lambda machine, database: "/var/lib/mysql")
    monkeypatch.setattr(omitting.raw_files, "replaced", lambda *arguments: ["mail"])
    machine = FakeMachine()
    machine.root = ""
    dump = DatabaseDump("mariadb", "/dumps/mariadb.sql", [])
    assert omitting.find(machine, dump, "/var/lib/mysql", run).names == omitted
