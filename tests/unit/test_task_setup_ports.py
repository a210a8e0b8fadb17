# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup asks if it cannot tell which ports the firewall closes, and respects a refusal."""

import io

import pytest
from fake_pair import serving_pair

from mailha.check.ports import PortFacts
from mailha.console.questions import FatalError, Questions
from mailha.console.terminal import Terminal
from mailha.pair.node import CommandFailed
from mailha.site.model.model import Pair
from mailha.steps import private_ports
from mailha.tasks.setup import network_questions


def ask_about_unknown_rules(monkeypatch, answers):
    def fail(*arguments, **options):
        raise CommandFailed("on alice: the rules limit the rate of connections")

    monkeypatch.setattr(private_ports, "exposed", fail)
    pair = serving_pair()
    with pair.nodes() as nodes:
        questions, terminal = Questions(pair.alice, answers), Terminal(io.StringIO(), io.StringIO())
        network_questions.ask(terminal, questions, Pair(pair.site, *nodes), reuse=False)
        return network_questions.may_close(questions)


def test_unknown_firewall_stops_setup_by_default(monkeypatch):
    with pytest.raises(FatalError, match="limit the rate.*'unknown-firewall: yes'"):
        ask_about_unknown_rules(monkeypatch, {})


@pytest.mark.parametrize("answers", [{"unknown-firewall": "yes"}, {"close-ports": "no"}])
def test_setup_continues_with_consent_and_closes_nothing(monkeypatch, answers):
    assert not ask_about_unknown_rules(monkeypatch, answers)


@pytest.mark.parametrize("answer, is_closed", [("", True), ("close-ports: no", False)])
def test_running_pair_gets_its_ports_closed_unless_that_is_declined(answer, is_closed):
    pair = serving_pair(recipient="")
    pair.alice.facts = {"ports": PortFacts([6379], [6379], {pair.site.ip: [6379]})}
    pair.bob.facts = {"ports": PortFacts([6379], [], {pair.site.ip: []})}
    pair.alice.write("/root/answers", answer, 0o600)
    assert pair.run("setup --answers /root/answers").code == 0, pair.result
    assert ("ClosePorts" in pair.applied) == is_closed
