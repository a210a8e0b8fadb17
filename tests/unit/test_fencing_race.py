# SPDX-License-Identifier: GPL-2.0-or-later
"""race_delay: the active node wins a fence race, and no node waits for a dead peer."""

from __future__ import annotations

import pytest
from configurations import Pacemaker
from fake_machine import FakeMachine
from fencing_node import GOOD, Node, call, off

from mailha.fencing import failures, race

CIB = b"""<cib><configuration><crm_config/><nodes>
<node id="1" uname="alice"/><node id="2" uname="bob"/></nodes><constraints/><resources>
<primitive id="mail" class="ocf" provider="mailha" type="kopano"><meta_attributes id="m">
<nvpair id="p" name="priority" value="1"/></meta_attributes></primitive>
<primitive id="database" class="ocf" provider="mailha" type="mariadb"/>
</resources></configuration></cib>"""


@pytest.fixture
def pacemaker(monkeypatch: pytest.MonkeyPatch) -> Pacemaker:
    """Pacemaker on alice, which has lost the active node bob."""
    machine = FakeMachine()
    monkeypatch.setattr("mailha.fencing.run.Machine", lambda: machine)
    cluster = Pacemaker(machine, CIB)
    cluster.nodes["bob"] = "lost"
    cluster.active = {"mail": "bob", "database": "alice"}
    return cluster


def test_a_node_without_power_is_fenced_at_once(pacemaker: Pacemaker) -> None:
    node = Node(is_on=False)
    assert off(node, race_delay="8").code == 0
    assert "off" in node.names() and node.clock.now - 1000 < 1.5


def test_running_active_node_has_time_to_win(pacemaker: Pacemaker) -> None:
    node = Node()
    assert off(node, race_delay="8").code == 0
    assert 8.0 <= node.times("off")[0] < 9.5


def test_wait_ends_when_the_peer_loses_power(pacemaker: Pacemaker) -> None:
    node = Node()

    def fail() -> None:
        node.is_on = node.clock.now < 1003
    node.after = fail
    assert off(node, race_delay="8").code == 0 and 3.0 < node.times("off")[0] < 5.0


def test_active_node_does_not_wait(pacemaker: Pacemaker) -> None:
    pacemaker.active = {"mail": "alice"}
    node = Node()
    assert off(node, race_delay="8").code == 0 and node.times("off")[0] < 0.5


def test_online_peer_is_fenced_without_delay(pacemaker: Pacemaker) -> None:
    pacemaker.nodes["bob"] = "online"
    node = Node()
    assert off(node, race_delay="8").code == 0 and node.times("off")[0] < 0.5


def test_only_one_node_waits_if_neither_is_active(pacemaker: Pacemaker) -> None:
    pacemaker.active = {}
    assert not race.is_rival(pacemaker.machine, "bob")
    assert race.is_rival(pacemaker.machine, "Aaron")


@pytest.mark.parametrize("tool", ["cibadmin", "crm_mon", "crm_node"])
def test_peer_may_win_if_pacemaker_does_not_respond(
        pacemaker: Pacemaker, tool: str) -> None:
    pacemaker.silent.add(tool)
    assert race.is_rival(pacemaker.machine, "bob")


def test_delay_still_applies_after_a_failed_login(pacemaker: Pacemaker) -> None:
    node = Node()
    node.login_failures = [failures.LoginRefused("192.0.2.7 does not know the user fencer")]
    assert off(node, race_delay="8").code == 0 and node.times("off")[0] >= 8.0


def test_delay_restarts_when_the_bmc_is_reachable_again(pacemaker: Pacemaker) -> None:
    """Regression: both delays expired while no BMC was reachable, so both nodes ended up off."""
    node = Node()
    unreachable = failures.BmcUnreachable("192.0.2.7 does not answer")

    def answer_after_a_while() -> None:
        if node.clock.now < 1005:
            raise unreachable
    node.after = answer_after_a_while
    assert off(node, race_delay="8").code == 0
    back = node.times("login")[0]
    assert back >= 5 and node.times("off")[0] >= back + 8


def test_unreachable_bmc_fails_without_a_power_command(
        pacemaker: Pacemaker) -> None:
    node = Node()
    node.login_failures = [failures.BmcUnreachable("192.0.2.7 does not answer")] * 1000
    result = off(node, race_delay="8")
    assert result.code == 1 and "192.0.2.7 does not answer" in result.stderr
    assert "off" not in node.names() and node.clock.now - 1000 < 10


def test_action_timeout_starts_after_the_race_delay(pacemaker: Pacemaker) -> None:
    node = Node()
    node.obeys = False
    assert off(node, race_delay="8").code == 1 and 30.0 < node.clock.now - 1000 < 35.0


def test_only_off_and_reboot_have_a_race_delay(pacemaker: Pacemaker) -> None:
    for action in ("on", "status", "monitor"):
        node = Node()
        assert call(node, {**GOOD, "action": action, "race_delay": "8"}).code == 0
        assert node.clock.now - 1000 < 1.0
