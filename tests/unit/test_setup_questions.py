# SPDX-License-Identifier: GPL-2.0-or-later
"""The questions of `mailha setup`, and its answers file."""

from __future__ import annotations

import io
import re
import socket
from pathlib import Path
from types import SimpleNamespace

import pytest
from fake_machine import FakeMachine
from test_steps_corosync import NetworkHost

import mailha
from mailha.common import errors
from mailha.console import questions, terminal
from mailha.pair.node import Node
from mailha.tasks import preflight
from mailha.tasks.setup import answers_file
from mailha.tasks.setup import command as setup
from mailha.tasks.setup.other_node import OtherNodeLogin

LIBRARY = Path(mailha.__file__).parent


def test_answers_are_asked_once(monkeypatch, capsys):
    machine = FakeMachine()
    monkeypatch.setattr("sys.stdin", io.StringIO("nonsense\n192.0.2.50\n\n"))
    wrong = {"nonsense": "that is not an address"}
    dialog = questions.Questions(machine, None)
    assert dialog.ask("address", "address", check=lambda text: wrong.get(text, "")) == "192.0.2.50"
    assert "that is not an address" in capsys.readouterr().out
    again = questions.Questions(machine, None)
    assert again.ask("address", "address") == "192.0.2.50"
    with pytest.raises(errors.Failed, match="end of file"):
        again.ask("disk", "disk")


def test_invalid_yes_no_answer_is_asked_again(monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", io.StringIO("maybe\n\nYes\nn\n"))
    dialog = questions.Questions(FakeMachine(), None)
    assert dialog.agree("cluster", "make a cluster")
    assert capsys.readouterr().out.count("answer y or n") == 2
    assert not dialog.agree("cluster", "make a cluster")


@pytest.mark.parametrize("answer, error", [
    ("carol", "cannot resolve 'carol'"), ("alice", "is this machine"),
    ("192.0.2.11", "is this machine"), ("bob", "")])
def test_other_node_must_exist_and_differ_from_this_one(monkeypatch, answer, error):
    addresses = {"alice": "127.0.1.1", "192.0.2.11": "192.0.2.11", "bob": "192.0.2.12"}

    def resolve(name, port):
        if name not in addresses:
            raise socket.gaierror(-2, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (addresses[name], 0))]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    machine = FakeMachine()
    machine.children.answer(["ssh"], code=255, stderr=b"Permission denied (publickey).")
    login = OtherNodeLogin(machine, terminal.standard(), None)
    monkeypatch.setattr(login, "_here", NetworkHost("alice", eth0="192.0.2.11"))
    problem = login._validate(answer)
    assert error in problem and bool(error) == bool(problem)


def test_erasing_a_disk_needs_its_name_each_time(monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("/dev/san\n\n"))
    dialog = questions.Questions(FakeMachine(), None)
    assert [dialog.confirm_word("erase", "again", "/dev/san") for _ in range(2)] == [True, False]
    from_file = questions.Questions(FakeMachine(), {"erase": "/dev/other"})
    assert not from_file.confirm_word("erase", "again", "/dev/san")


def test_answers_file_suppresses_prompts():
    dialog = questions.Questions(FakeMachine(), questions.parse("# mine\ndisk: /dev/san\n"))
    assert dialog.ask("disk", "disk") == "/dev/san" and dialog.agree("load", "load it")
    with pytest.raises(errors.Failed, match="address: the answer is missing"):
        dialog.ask("address", "address")
    with pytest.raises(errors.Failed, match="line 1"):
        questions.parse("disk = /dev/san")


@pytest.mark.parametrize("line, error", [
    ("Load: no", ""), ("LOAD: False", ""), ("reset.Alice: N", ""),
    ("service./etc/cron.d/Backup: mail", ""),
    ("lod: no", "unknown question 'lod'.*most similar one is 'load'"),
    ("reset: no", "unknown question 'reset'.*'reset.NODE'"),
    ("reset.carol: no", "unknown question 'reset.carol'"),
    ("load: later", "load: 'later' is neither yes nor no")])
def test_no_in_the_answers_file_is_never_treated_as_yes(tmp_path, line, error):
    """Regression: "Load: no" was ignored without a warning, and setup migrated the mail."""
    (tmp_path / "answers").write_text(f"{line}\n")

    def agreed():
        dialog = questions.Questions(FakeMachine(), questions.load(tmp_path / "answers"))
        dialog.require_known(answers_file.QUESTIONS)
        dialog.require_known(answers_file.QUESTIONS, ("alice", "bob"))
        return dialog.agree("load", "move the mail"), dialog.agree("reset.alice", "restart alice")

    if error:
        with pytest.raises(errors.Failed, match=error):
            agreed()
    else:
        assert agreed() == ("load" not in line.lower(), "reset" not in line.lower())


def test_service_in_an_answers_file_keeps_the_case_of_its_path():
    from_file = questions.Questions(FakeMachine(), {"Service./etc/cron.d/Backup": "stays"})
    answers_file.validate(from_file)
    assert from_file.as_written("service.") == {"/etc/cron.d/Backup": "stays"}


def test_remembered_answers_may_have_the_old_names():
    machine = FakeMachine()
    machine.files.put(questions.REMEMBERED_FILE, b"tell: admin@example.com\n")
    assert questions.Questions(machine, None).known("alert-to") == "admin@example.com"
    machine.files.put(questions.REMEMBERED_FILE, b"tell: nobody\nneighbour.web.service: stays\n")
    remembered = questions.Questions(machine, None)
    assert remembered.known("alert-to") == "none"
    assert remembered.known("service.web.service") == "stays"


class SetupStarted(Exception):
    """Setup has accepted the answers file, and begins to check the machines."""


@pytest.mark.parametrize("lines, error", [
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
def test_mistake_in_the_answers_file_is_refused_before_any_change(
        tmp_path, monkeypatch, lines, error):
    """Regression: setup restarted machines despite a "no", or before it found the mistake."""
    def begin(nodes):
        raise SetupStarted

    (tmp_path / "answers").write_text(f"{lines}\n")
    machine = FakeMachine()
    machine.children.answer(["sh"], code=1)     # there is no cluster
    machine.children.answer(["systemctl"], code=3)
    monkeypatch.setattr("os.uname", lambda: SimpleNamespace(nodename="MAILA"))
    monkeypatch.setattr("os.chdir", lambda path: None)
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr(OtherNodeLogin, "ask", lambda self, again: Node(machine, "MAILB"))
    monkeypatch.setattr(preflight, "require_tools", begin)
    options = SimpleNamespace(answers=tmp_path / "answers", answer=False, move=False,
                              load_ports=False,
                              put_back=False, join="", undo=False, debug=False, dry_run=False,
                              in_unit=False, change=False, yes=False, join_task=False,
                              succeed=False, guest=False)
    with pytest.raises(errors.Failed if error else SetupStarted, match=error or None):
        setup.run(machine, terminal.standard(), options)


def test_questions_are_wrapped_between_words(monkeypatch, capsys):
    """Regression: a long question was cut at column 80, in the middle of a word."""
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    text = "disk for the mail, which both machines see; or 'drbd', and DRBD mirrors a disk of each"
    assert questions.ask_yes_no(text, "")
    output = capsys.readouterr().out
    assert " ".join(output.split()) == f"? {text} [y/n]:" and output.endswith(": ")
    assert max(map(len, output.splitlines())) < 80


def test_help_and_manual_list_every_answer():
    names = re.findall(r'(?:_ask|questions)\.(?!ask_)\w+\(\s*f?"([a-z-]+)', "".join(
        path.read_text() for path in LIBRARY.glob("tasks/setup/*.py")))
    page = (LIBRARY.parents[1] / "man/sections/setup.in").read_text().replace("\\-", "-")
    assert len(names) > 10
    for name in names:
        assert re.search(rf"^  .*\b{name}\b", answers_file.HELP, re.M), name
        assert re.search(rf"^\.(B|BI|BR|TP).* {name}\b", page, re.M), name


def test_refused_answer_is_asked_again_and_not_proposed(monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", io.StringIO("/dev/full\n/dev/san\n"))
    dialog = questions.Questions(FakeMachine(), None)

    def step():
        name = dialog.ask("disk", "disk")
        if name == "/dev/full":
            raise errors.Failed("/dev/full holds mail")
        return name

    assert dialog.retry(step, "disk") == "/dev/san"
    output = capsys.readouterr().out
    assert "/dev/full holds mail" in output and "[/dev/full]" not in output
    with pytest.raises(errors.Failed, match="end of file"):
        dialog.retry(lambda: dialog.ask("address", "address"))
    dialog = questions.Questions(FakeMachine(), {"disk": "/dev/full"})
    with pytest.raises(errors.Failed, match="holds mail"):
        dialog.retry(step)


def test_next_run_does_not_propose_a_refused_answer(monkeypatch):
    machine = FakeMachine()
    monkeypatch.setattr("sys.stdin", io.StringIO("/dev/full\n"))
    dialog = questions.Questions(machine, None)

    def step():
        raise errors.Failed(f"{dialog.ask('disk', 'disk')} holds mail")

    with pytest.raises(errors.Failed, match="end of file"):
        dialog.retry(step, "disk")
    assert questions.Questions(machine, None).known("disk") == ""
