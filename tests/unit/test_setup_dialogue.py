# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` asks each question once, also across the restart of its machine."""

from __future__ import annotations

import io
import ipaddress
import json
import os
import sys
from types import SimpleNamespace

import pytest
from fake_machine import FakeMachine
from scripted_node import ScriptedNode

from mailha.common import errors
from mailha.console import terminal
from mailha.console.questions import Question, Questions
from mailha.steps.corosync import CommonNetwork
from mailha.tasks import joining
from mailha.tasks.setup import address_questions, consent
from mailha.tasks.setup.site_questions import SiteQuestions


@pytest.fixture
def typed(monkeypatch):
    """Sets the input. A question beyond it raises EndOfInput."""
    return lambda text: monkeypatch.setattr("sys.stdin", io.StringIO(text))


@pytest.fixture
def restarted(typed):
    """A machine whose setup has died in the reset that the administrator has agreed to."""
    machine = FakeMachine()
    typed("192.0.2.50\ny\ny\n")
    questions = Questions(machine, None)
    questions.ask("address", "address")
    assert questions.accept("containers", "continue anyway")
    plan = consent.Consent(machine, questions)
    assert not plan.is_given("format /dev/sdb")
    plan.ask("begin")
    assert plan.covers("reset.alice", "restart alice")
    return machine


def next_run(machine, answers=None):
    questions = Questions(machine, answers)
    return questions, consent.Consent(machine, questions)


def test_nothing_is_asked_again_after_the_restart(restarted):
    questions, plan = next_run(restarted)
    with plan.resumed():
        assert questions.ask("address", "address") == "192.0.2.50"
        assert questions.accept("containers", "continue anyway")
        assert plan.is_given("format /dev/sdb") and plan.covers("load", "move the mail")


def test_answer_that_is_no_longer_valid_is_asked_again(restarted, typed):
    typed("192.0.2.51\n")
    questions, plan = next_run(restarted)
    with plan.resumed():
        assert questions.ask("address", "address", check={"192.0.2.50": "in use"}.get) \
            == "192.0.2.51"


@pytest.mark.parametrize("subject, seconds, answers", [
    ("format /dev/sdc", 0, None), ("format /dev/sdb", consent.LIFETIME + 2, None),
    ("format /dev/sdb", 0, {"load": "no"})])
def test_yes_covers_no_other_disk_no_later_day_and_no_answers_file(restarted, typed, subject,
                                                                   seconds, answers):
    typed("n\n")
    restarted.clock.sleep(seconds)
    _, plan = next_run(restarted, answers)
    assert not plan.is_given(subject) and not plan.covers("load", "move the mail")


def test_ctrl_c_withdraws_the_yes(restarted):
    with pytest.raises(KeyboardInterrupt), next_run(restarted)[1].resumed():
        raise KeyboardInterrupt
    assert not next_run(restarted)[1].is_given("format /dev/sdb")


def test_plan_has_no_default_and_a_single_reset_can_be_declined(typed):
    typed("\nn\nstep\nn\ny\n")
    _, plan = next_run(FakeMachine())
    with pytest.raises(errors.Failed, match="declined"):
        plan.ask("begin")
    plan.ask("begin")
    assert not plan.covers("reset.alice", "restart alice") and plan.covers("load", "move the mail")


@pytest.mark.parametrize("text", ["a b\n", "a, b\n", "a\nb\n", "wrong b\na\n", "a b c\na b\n"])
def test_only_the_missing_or_wrong_word_is_asked_separately(typed, text):
    typed(text)
    parts = [Question(name, name, check={"wrong": "no"}.get) for name in ("first", "second")]
    assert Questions(FakeMachine(), None).ask_together("both", parts) == ["a", "b"]
    assert not sys.stdin.read()


BOTH = ("2001:db8::11", "2001:db8::12")


@pytest.mark.parametrize("own, answers, chosen, warning", [
    (BOTH, "192.0.2.50 2001:db8::50\n", "2001:db8::50", ""),
    (BOTH, "192.0.2.50\n2001:db8:1::50\nnone\n", "", ""),
    (BOTH, {"address": "192.0.2.50"}, "", "write 'address6: ADDRESS' (in 2001:db8::/64)"),
    (BOTH, {"address": "192.0.2.50", "address6": "none"}, "", ""),
    (("2001:db8::11", ""), "192.0.2.50\n", "", "give both machines an address"),
    (("", ""), "192.0.2.50\n", "", "")])
def test_ipv6_is_not_passed_over_in_silence(typed, capsys, own, answers, chosen, warning):
    nodes = [ScriptedNode("alice", {"ping": OSError(), "ip -json -6": json.dumps(
        [{"ifname": "eth0", "addr_info": [{"local": ip, "prefixlen": 64}]}])}) for ip in own]
    typed(str(answers))
    questions = Questions(FakeMachine(), answers if isinstance(answers, dict) else None)
    link = CommonNetwork(ipaddress.ip_network("192.0.2.0/24"), ())
    address_questions.ask(terminal.standard(), questions, nodes, link, "mail",
                          SimpleNamespace(address=""))
    stderr = capsys.readouterr().err
    assert address_questions.address6(questions) == chosen
    assert warning in stderr and bool(stderr) == bool(warning)


@pytest.mark.parametrize("host, is_shared", [
    ("mail.example.org", True), ("mail", True), ("mail2.example.org", False), ("m", False)])
def test_host_name_that_is_also_the_mail_name_is_noticed(monkeypatch, host, is_shared):
    machine = FakeMachine()
    machine.children.answer(["postconf"], stdout=b"mail.example.org\n")
    machine.children.answer(["exim"], code=1)
    monkeypatch.setattr(os, "uname", lambda: SimpleNamespace(nodename=host))
    assert bool(address_questions._host_name_of_the_mail(machine)) == is_shared


def test_mail_server_that_setup_has_installed_raises_no_question(typed):
    def survey(*ports):
        unit = SimpleNamespace(name="dovecot.service", ports=set(ports))
        return SimpleNamespace(title="Dovecot", products=["dovecot"],
                               inventory=SimpleNamespace(units=[unit]))

    typed("")
    machine, nodes = FakeMachine(), [ScriptedNode("bob", {}), ScriptedNode("alice", {})]
    dialogue = SiteQuestions(machine, terminal.standard(), Questions(machine, None), nodes, [None],
                             "id", reuse=False)
    assert dialogue._ask_original({"alice": survey(993), "bob": survey()}).name == "alice"


def test_setup_notices_the_join_without_a_question(monkeypatch, capsys):
    attempts = iter(["Permission denied", "Permission denied", ""])
    monkeypatch.setattr(joining, "_read_name", lambda host: next(attempts))
    monkeypatch.setattr(joining, "public_key", lambda machine: "KEY")
    monkeypatch.setattr(joining, "fingerprint", lambda machine, address: "")
    keyboard, device = os.openpty()
    with open(keyboard), open(device) as stdin:
        monkeypatch.setattr("sys.stdin", stdin)
        joining.log_in(FakeMachine(), terminal.standard(), "bob", may_wait=True)
    output = capsys.readouterr().out
    assert output.count("--join 'KEY'") == 1 and "?" not in output
