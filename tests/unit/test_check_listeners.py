# SPDX-License-Identifier: GPL-2.0-or-later
"""In a cluster made by hand, too, a program on the standby must not hold a port of the site."""

from __future__ import annotations

import pytest
from fake_machine import FakeMachine
from test_check import collected, situation
from test_used_files import MAIL

from mailha.check import rules
from mailha.check.node import parse
from mailha.findings.readiness import readiness
from mailha.site.inventory import units

ROWS = [rule for rule in rules.TABLE if rule.key == "listeners"]

OF_ACTIVE = {"postfix@-.service": ["0.0.0.0:25", "/run/a"], "ssh.service": ["0.0.0.0:22"]}


def findings(monkeypatch, of_standby):
    state = situation(MAIL)
    for node, listeners in ("bob", OF_ACTIVE), ("alice", of_standby):
        monkeypatch.setattr(units, "listeners", lambda machine: listeners)
        state.facts[node] = parse(collected(FakeMachine(), state.cib, node, ROWS).to_json())
    return rules.apply(state, ROWS)


def test_taken_port_rules_out_a_takeover(monkeypatch):
    [finding] = findings(monkeypatch, {"exim4.service": ["127.0.0.1:25"]})
    assert finding.found == "exim4.service on alice uses port 25 of the site"
    assert readiness([finding], "alice").switchover


@pytest.mark.parametrize(
    "of_standby",
    [
        {"dropbear.service": ["0.0.0.0:22"]},
        {"postfix@-.service": ["0.0.0.0:25"]},
        {"": ["0.0.0.0:25"]},
        {"other.service": ["0.0.0.0:26", "/run/a"]},
    ],
    ids=["of the machine", "the same unit", "a socket unit", "another port"],
)
def test_ordinary_listener_is_no_finding(monkeypatch, of_standby):
    assert not findings(monkeypatch, of_standby)
