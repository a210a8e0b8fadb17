# SPDX-License-Identifier: GPL-2.0-or-later
"""race_delay: the node with the mail wins where both live, and nobody waits for a dead one."""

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
    """Pacemaker on alice, who has lost bob. The mail runs there."""
    machine = FakeMachine()
    monkeypatch.setattr("mailha.fencing.run.Machine", lambda: machine)
    found = Pacemaker(machine, CIB)
    found.nodes["bob"] = "lost"
    found.active = {"mail": "bob", "database": "alice"}
    return found


def test_a_node_without_power_is_fenced_at_once(pacemaker: Pacemaker) -> None:
    node = Node(is_on=False)
    assert off(node, race_delay="8").code == 0
    assert "off" in node.names() and node.clock.now - 1000 < 1.5


def test_a_living_node_with_the_mail_has_time_to_win(pacemaker: Pacemaker) -> None:
    node = Node()
    assert off(node, race_delay="8").code == 0
    assert 8.0 <= node.times("off")[0] < 9.5


def test_a_node_that_loses_its_power_is_waited_for_no_longer(pacemaker: Pacemaker) -> None:
    node = Node()

    def fail() -> None:
        node.is_on = node.clock.now < 1003
    node.after = fail
    assert off(node, race_delay="8").code == 0 and 3.0 < node.times("off")[0] < 5.0


def test_the_node_with_the_mail_does_not_wait(pacemaker: Pacemaker) -> None:
    pacemaker.active = {"mail": "alice"}
    node = Node()
    assert off(node, race_delay="8").code == 0 and node.times("off")[0] < 0.5


def test_a_member_on_which_something_does_not_stop_is_no_rival(pacemaker: Pacemaker) -> None:
    pacemaker.nodes["bob"] = "online"
    node = Node()
    assert off(node, race_delay="8").code == 0 and node.times("off")[0] < 0.5


def test_of_two_without_mail_just_one_waits(pacemaker: Pacemaker) -> None:
    pacemaker.active = {}
    assert not race.is_rival(pacemaker.machine, "bob")
    assert race.is_rival(pacemaker.machine, "Aaron")


@pytest.mark.parametrize("tool", ["cibadmin", "crm_mon", "crm_node"])
def test_without_an_answer_of_pacemaker_the_other_node_may_win(
        pacemaker: Pacemaker, tool: str) -> None:
    pacemaker.silent.add(tool)
    assert race.is_rival(pacemaker.machine, "bob")


def test_a_controller_that_is_silent_is_waited_for_and_then_ordered(pacemaker: Pacemaker) -> None:
    node = Node()
    node.login_failures = [failures.LoginRefused("192.0.2.7 does not know the user fencer")]
    assert off(node, race_delay="8").code == 0 and node.times("off")[0] >= 8.0


def test_both_are_not_switched_off_when_a_cut_network_is_back(pacemaker: Pacemaker) -> None:
    """Their wait was over while neither reached a controller, and nobody was left to order "on"."""
    node = Node()
    silent = failures.BmcUnreachable("192.0.2.7 does not answer")

    def answer_after_a_while() -> None:
        if node.clock.now < 1005:
            raise silent
    node.after = answer_after_a_while
    assert off(node, race_delay="8").code == 0
    back = node.times("login")[0]
    assert back >= 5 and node.times("off")[0] >= back + 8


def test_who_does_not_reach_the_controller_leaves_the_first_order_to_the_other_one(
        pacemaker: Pacemaker) -> None:
    node = Node()
    node.login_failures = [failures.BmcUnreachable("192.0.2.7 does not answer")] * 1000
    done = off(node, race_delay="8")
    assert done.code == 1 and "192.0.2.7 does not answer" in done.stderr
    assert "off" not in node.names() and node.clock.now - 1000 < 10


def test_the_whole_time_of_the_action_begins_after_the_race(pacemaker: Pacemaker) -> None:
    node = Node()
    node.obeys = False
    assert off(node, race_delay="8").code == 1 and 30.0 < node.clock.now - 1000 < 35.0


def test_nothing_but_off_and_reboot_has_rivals(pacemaker: Pacemaker) -> None:
    for action in ("on", "status", "monitor"):
        node = Node()
        assert call(node, {**GOOD, "action": action, "race_delay": "8"}).code == 0
        assert node.clock.now - 1000 < 1.0
