# SPDX-License-Identifier: GPL-2.0-or-later
"""When a fence agent asks the BMC, and what its log says about a slow or unsteady one."""

from __future__ import annotations

import re

import fencing_node
import pytest
from fencing_node import GOOD, Node, call, off

from mailha.fencing.failures import BmcUnreachable, PowerCommandRefused, SessionLost

ALREADY = PowerCommandRefused("192.0.2.7 refuses: 0xd5", maybe_done=True)


def gaps(moments):
    return [round(after - before, 2) for before, after in zip(moments, moments[1:])]


def instant_node(**more):
    """Return a node whose BMC needs no time, so that only the agent's pauses count."""
    node = Node(**more)
    node.takes = 0.0
    return node


def deaf_node(**more):
    node = instant_node(**more)
    node.obeys = False
    return node


def test_off_readings_are_half_a_second_apart_even_if_a_sleep_ends_early():
    node = instant_node()
    sleep = node.clock.sleep
    node.clock.sleep = lambda seconds: sleep(seconds if node.clock.sleeps else 0.125)
    assert off(node).code == 0
    assert node.times("read") == [0, 0.125, 0.5]


def test_prompt_bmc_is_fenced_in_half_a_second():
    node = instant_node()
    assert off(node).code == 0
    assert node.times("read") == [0, 0.5]


def test_slow_power_off_is_noticed_within_a_second():
    node = deaf_node()
    off(node)
    assert max(gaps(node.times("read"))) == 1.0


def test_repeated_command_is_on_time_and_is_followed_by_quick_readings():
    node = deaf_node()
    off(node)
    assert node.times("off") == pytest.approx([0, 2, 6, 14])
    later = [moment for moment in node.times("read") if moment >= node.times("off")[1]]
    assert gaps(later)[:3] == [0.05, 0.1, 0.2]


def test_logins_are_repeated_soon_and_then_every_two_seconds():
    node = instant_node()
    node.login_failures = [BmcUnreachable("192.0.2.7 does not answer")] * 100
    off(node)
    assert gaps(node.times("login failed")) == [0.25, 0.5, 1, 2, 2]


@pytest.mark.parametrize("seconds, code", [(7.0, 0), (7.25, 1)])
def test_login_is_repeated_only_while_it_can_still_finish(seconds, code):
    """A BMC that has never answered gets 8 s."""
    node = instant_node()
    node.login_failures = [BmcUnreachable("192.0.2.7 does not answer")]

    def delay_first_answer():
        if not node.events:
            node.clock.now += seconds

    node.after = delay_first_answer
    assert off(node).code == code


def test_no_request_is_sent_after_the_deadline():
    node = Node()
    node.takes = 12.2
    assert off(node).code == 1
    assert node.names() == ["login", "off", "close"]


def test_refusal_is_not_blamed_after_the_bmc_has_accepted_the_command():
    node = deaf_node()
    node.command_failures = [ALREADY]
    reason = off(node).stderr
    assert "still on" in reason and "0xd5" not in reason


def test_log_has_the_state_before_the_first_command_even_if_its_reply_was_lost():
    """`mailha why` would otherwise take the agent's own power-off for a power cut."""
    node = Node()
    node.command_failures = [SessionLost("gone")]

    def obey_the_lost_command():
        node.is_on = node.count("off failed") == 0

    node.after = obey_the_lost_command
    assert off(node).logged.endswith(" found=on\n")


def test_log_claims_no_power_cut_if_the_state_was_unknown(monkeypatch):
    monkeypatch.setattr(fencing_node.Session, "poll_power", lambda session: None)
    assert "found=" not in off(Node()).logged


def test_log_claims_no_power_cut_at_a_power_on():
    result = call(Node(is_on=False), {**GOOD, "action": "on"})
    assert "found=" not in result.logged


def test_log_of_a_reboot_has_the_time_of_the_power_on():
    result = call(Node(), {**GOOD, "action": "reboot", "power_wait": "3"})
    seconds = dict(re.findall(r"(\w+)=([\d.]+)\b", result.logged))
    assert (seconds["wait"], seconds["order"], seconds["verify"]) == ("3.000", "0.020", "0.530")


def test_power_on_that_is_ignored_says_what_to_check():
    result = call(deaf_node(is_on=False), {**GOOD, "action": "on"})
    assert result.code == 1
    assert "still off" in result.stderr and "check whether the BMC" in result.stderr


def test_power_on_without_a_reading_does_not_claim_that_the_node_is_off():
    node = Node(is_on=False)
    node.takes = 30.0
    result = call(node, {**GOOD, "action": "on"})
    assert result.code == 1
    assert "timed out" in result.stderr and "still off" not in result.stderr
