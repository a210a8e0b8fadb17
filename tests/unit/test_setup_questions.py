# SPDX-License-Identifier: GPL-2.0-or-later
"""The questions of `mailha setup`, and its file of answers."""

from __future__ import annotations

import io
import re
import socket
from pathlib import Path
from types import SimpleNamespace

import pytest
from fake_machine import FakeMachine
from test_steps_corosync import Said

import mailha
from mailha.cli import setup
from mailha.common import errors
from mailha.console import questions, terminal
from mailha.operations import preflight
from mailha.setup import answers_file
from mailha.setup.other_node import OtherNodeLogin
from mailha.site.node import SiteNode

LIBRARY = Path(mailha.__file__).parent


def test_answers_are_asked_once(monkeypatch, capsys):
    machine = FakeMachine()
    monkeypatch.setattr("sys.stdin", io.StringIO("nonsense\n192.0.2.50\n\n"))
    wrong = {"nonsense": "that is no address"}
    asked = questions.Questions(machine, None)
    assert asked.ask("address", "address", check=lambda text: wrong.get(text, "")) == "192.0.2.50"
    assert "that is no address" in capsys.readouterr().out
    again = questions.Questions(machine, None)
    assert again.ask("address", "address") == "192.0.2.50"
    with pytest.raises(errors.Failed, match="end of file"):
        again.ask("disk", "disk")


def test_who_says_neither_yes_nor_no_is_asked_again(monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", io.StringIO("maybe\n\nYes\nn\n"))
    asked = questions.Questions(FakeMachine(), None)
    assert asked.agree("cluster", "make a cluster")
    assert capsys.readouterr().out.count("answer y or n") == 2
    assert not asked.agree("cluster", "make a cluster")


@pytest.mark.parametrize("answer, trouble", [
    ("carol", "cannot resolve 'carol'"), ("alice", "is this machine"),
    ("192.0.2.11", "is this machine"), ("bob", "")])
def test_the_other_machine_is_not_this_one_and_exists(monkeypatch, answer, trouble):
    addresses = {"alice": "127.0.1.1", "192.0.2.11": "192.0.2.11", "bob": "192.0.2.12"}

    def resolve(name, port):
        if name not in addresses:
            raise socket.gaierror(-2, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (addresses[name], 0))]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    machine = FakeMachine()
    machine.children.answer(["ssh"], code=255, stderr=b"Permission denied (publickey).")
    calls = OtherNodeLogin(machine, terminal.standard(), None)
    monkeypatch.setattr(calls, "_here", Said("alice", eth0="192.0.2.11"))
    found = calls._validate(answer)
    assert trouble in found and bool(trouble) == bool(found)


def test_a_disk_is_erased_by_who_types_its_name_each_time(monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("/dev/san\n\n"))
    asked = questions.Questions(FakeMachine(), None)
    assert [asked.confirm_word("erase", "again", "/dev/san") for _ in range(2)] == [True, False]
    given = questions.Questions(FakeMachine(), {"erase": "/dev/other"})
    assert not given.confirm_word("erase", "again", "/dev/san")


def test_a_file_of_answers_asks_nobody():
    asked = questions.Questions(FakeMachine(), questions.parse("# mine\ndisk: /dev/san\n"))
    assert asked.ask("disk", "disk") == "/dev/san" and asked.agree("load", "load it")
    with pytest.raises(errors.Failed, match="address: the answer is missing"):
        asked.ask("address", "address")
    with pytest.raises(errors.Failed, match="line 1"):
        questions.parse("disk = /dev/san")


@pytest.mark.parametrize("line, trouble", [
    ("Load: no", ""), ("LOAD: False", ""), ("reset.Alice: N", ""),
    ("service./etc/cron.d/Backup: mail", ""),
    ("lod: no", "unknown question 'lod'.*most similar one is 'load'"),
    ("reset: no", "unknown question 'reset'.*'reset.NODE'"),
    ("reset.carol: no", "unknown question 'reset.carol'"),
    ("load: later", "load: 'later' is neither yes nor no")])
def test_a_no_in_the_file_of_answers_is_never_taken_for_a_yes(tmp_path, line, trouble):
    """"Load: no" was taken without a word, and the mail was moved."""
    (tmp_path / "answers").write_text(f"{line}\n")

    def agreed():
        asked = questions.Questions(FakeMachine(), questions.load(tmp_path / "answers"))
        asked.require_known(answers_file.QUESTIONS)
        asked.require_known(answers_file.QUESTIONS, ("alice", "bob"))
        return asked.agree("load", "move the mail"), asked.agree("reset.alice", "restart alice")

    if trouble:
        with pytest.raises(errors.Failed, match=trouble):
            agreed()
    else:
        assert agreed() == ("load" not in line.lower(), "reset" not in line.lower())


def test_an_answers_file_may_have_the_old_names():
    given = questions.Questions(FakeMachine(), questions.parse(
        "Tell: admin@example.com\nneighbour./etc/cron.d/Backup: stays\n"))
    answers_file.validate(given)
    assert given.proposed("alert-to") == "admin@example.com"
    assert given.as_written("service.") == {"/etc/cron.d/Backup": "stays"}


def test_remembered_answers_may_have_the_old_names():
    machine = FakeMachine()
    machine.files.put(questions.REMEMBERED, b"tell: admin@example.com\n")
    assert questions.Questions(machine, None).known("alert-to") == "admin@example.com"


def test_the_old_and_the_new_name_must_not_have_different_answers():
    questions.Questions(FakeMachine(), {"tell": "a@example.com", "alert-to": "a@example.com"})
    with pytest.raises(errors.Failed, match="'tell' is the old name of 'alert-to'"):
        questions.Questions(FakeMachine(), {"tell": "a@example.com", "Alert-To": "b@example.com"})


def test_help_does_not_list_the_old_names():
    assert not any(name in setup.EPILOG for name in questions.RENAMED)


class Begun(Exception):
    """Setup has taken the file of answers, and looks at the machines."""


@pytest.mark.parametrize("lines, trouble", [
    ("reset-maila: no", "unknown question 'reset-maila'"),
    ("reset_maila: no", "unknown question 'reset_maila'"),
    ("reset/maila: no", "unknown question 'reset/maila'"),
    ("reset.MAILX: no", "unknown question 'reset.mailx'"),
    ("Load: no\nload: yes", "lines 1 and 2 have different answers for 'load'"),
    ("load: yes\n\nload: no", ""),
    ("load: nein", "load: 'nein' is neither yes nor no"),
    ("load: no, later", "load: 'no, later' is neither yes nor no"), ("load: no # later", ""),
    ("load:", "load: '' is neither"), ("cluster: nein", "neither"), ("postfix: ja", "neither"),
    ("reset.MAILB: nein", "neither"), ("selinux: ja", "neither"), ("convert: ja", "neither"),
    ("service.rspamd.service: stay", "answer mail, both or stays"),
    ("reset.MAILA: no\nreset.mailb: Yes\nload: no\nload: no\nfence-ip.maila: kvm1\n"
     "service.web.service: mail /var/lib/web\nservice.rspamd.service:", "")])
def test_a_slip_in_the_file_of_answers_is_refused_before_anything_is_done(
        tmp_path, monkeypatch, lines, trouble):
    """Machines were restarted although the file said no, or before its slip was found."""
    def begin(nodes):
        raise Begun

    (tmp_path / "answers").write_text(f"{lines}\n")
    machine = FakeMachine()
    machine.children.answer(["sh"], code=1)     # there is no cluster
    machine.children.answer(["systemctl"], code=3)
    monkeypatch.setattr("os.uname", lambda: SimpleNamespace(nodename="MAILA"))
    monkeypatch.setattr("os.chdir", lambda path: None)
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr(OtherNodeLogin, "ask", lambda self: SiteNode(machine, "MAILB"))
    monkeypatch.setattr(preflight, "require_tools", begin)
    options = SimpleNamespace(answers=tmp_path / "answers", answer=False, move=False,
                              put_back=False, join="", undo=False, debug=False, dry_run=False,
                              in_unit=False, change=False, yes=False, join_task=False,
                              succeed=False)
    with pytest.raises(errors.Failed if trouble else Begun, match=trouble or None):
        setup.run(machine, terminal.standard(), options)


def test_questions_are_cut_between_words(monkeypatch, capsys):
    """Questions of more than a line were cut at the 80th column: "or 'd / rbd'"."""
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    text = "disk for the mail, which both machines see; or 'drbd', and DRBD mirrors a disk of each"
    assert questions.ask_yes_no(text, "")
    said = capsys.readouterr().out
    assert " ".join(said.split()) == f"? {text} [y/n]:" and said.endswith(": ")
    assert max(map(len, said.splitlines())) < 80


def test_help_names_each_answer_that_a_file_can_have():
    asked = re.findall(r'(?:_ask|questions)\.(?!ask_once)\w+\(\s*f?"([a-z-]+)', "".join(
        path.read_text() for path in LIBRARY.glob("setup/*.py")))
    page = (LIBRARY.parents[1] / "man/sections/setup.in").read_text().replace("\\-", "-")
    assert len(asked) > 10
    for name in asked:
        assert re.search(rf"^  .*\b{name}\b", answers_file.HELP, re.M), name
        assert re.search(rf"^\.(B|BI|BR|TP).* {name}\b", page, re.M), name


def test_a_step_with_a_wrong_answer_asks_again_and_proposes_it_no_more(monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", io.StringIO("/dev/full\n/dev/san\n"))
    asked = questions.Questions(FakeMachine(), None)

    def step():
        name = asked.ask("disk", "disk")
        if name == "/dev/full":
            raise errors.Failed("/dev/full holds mail")
        return name

    assert asked.retry(step, "disk") == "/dev/san"
    said = capsys.readouterr().out
    assert "/dev/full holds mail" in said and "[/dev/full]" not in said
    with pytest.raises(errors.Failed, match="end of file"):
        asked.retry(lambda: asked.ask("address", "address"))
    asked = questions.Questions(FakeMachine(), {"disk": "/dev/full"})
    with pytest.raises(errors.Failed, match="holds mail"):
        asked.retry(step)


def test_the_next_call_does_not_propose_what_was_refused(monkeypatch):
    machine = FakeMachine()
    monkeypatch.setattr("sys.stdin", io.StringIO("/dev/full\n"))
    asked = questions.Questions(machine, None)

    def step():
        raise errors.Failed(f"{asked.ask('disk', 'disk')} holds mail")

    with pytest.raises(errors.Failed, match="end of file"):
        asked.retry(step, "disk")
    assert questions.Questions(machine, None).known("disk") == ""
