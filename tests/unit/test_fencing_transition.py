# SPDX-License-Identifier: GPL-2.0-or-later
"""off, on and reboot: the power commands, the readings, and the conditions for success."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any, Iterator, List, Optional

import pytest
from fencing_node import GOOD, Node, Result, call, off
from hypothesis import given
from hypothesis import strategies as some

from mailha.fencing import deadline, failures, transition
from mailha.fencing.failures import (BadResponse, BmcUnreachable, FenceTimedOut, LoginRefused,
                                     NameUnknown, NoResponse, PowerCommandRefused, PrivilegeTooLow,
                                     SessionLost, SessionsExhausted)

LIMIT = deadline.ACTION_TIMEOUT
"""Seconds within which an action must finish."""


def reboot(node: Node, **more: str) -> Result:
    return call(node, {**GOOD, "action": "reboot", **more})


def test_off_is_verified_by_two_readings_in_one_session() -> None:
    node = Node()
    result = off(node)
    assert (result.code, result.stdout, result.stderr) == (0, "Success: Powered OFF\n", "")
    assert node.names() == ["login", "off", "read", "read", "close"]
    first, second = node.times("read")
    assert second - first >= transition.OFF_READING_INTERVAL
    assert not node.is_on


def test_the_power_is_read_often_at_first_and_then_once_a_second() -> None:
    node = Node()
    node.readings = [True] * 8
    assert off(node).code == 0
    moments = node.times("read")
    gaps = [round(after - before, 2) for before, after in zip(moments, moments[1:])]
    assert gaps[:5] == [0.06, 0.11, 0.21, 0.41, 0.81]
    assert max(gaps) < 1.05


def test_command_is_repeated_at_growing_intervals() -> None:
    node = Node()
    node.obeys = False
    result = off(node)
    assert result.code == 1
    moments = node.times("off")
    gaps = [after - before for before, after in zip(moments, moments[1:])]
    assert len(gaps) == 3 and gaps == sorted(gaps)
    assert 2 <= gaps[0] < 3.2 and 4 <= gaps[1] < 5.2 and 8 <= gaps[2] < 9.2


def test_off_fails_if_the_bmc_ignores_the_command() -> None:
    node = Node()
    node.obeys = False
    result = off(node)
    assert (result.code, result.stdout) == (1, "")
    assert "192.0.2.7" in result.stderr and "still on" in result.stderr
    assert "timeout" not in result.stderr and "timed out" not in result.stderr
    assert node.clock.now - 1000 <= LIMIT and node.open_sessions == 0


def test_single_off_reading_proves_nothing() -> None:
    node = Node()
    node.obeys = False
    node.readings = [False, True] * 500
    result = off(node)
    assert result.code == 1 and "on again" in result.stderr


def test_command_is_repeated_at_once_if_power_returns() -> None:
    node = Node()
    node.readings = [False, True, True, False, False]
    assert off(node).code == 0
    names = node.names()
    assert names[:5] == ["login", "off", "read", "read", "off"]


def test_new_session_restarts_the_two_readings() -> None:
    node = Node()
    node.read_failures = [None, SessionLost("the session at 192.0.2.7 is gone")]
    assert off(node).code == 0
    assert node.names() == ["login", "off", "read", "read failed", "close", "login",
                            "read", "read", "close"]
    first, second = node.times("read")[-2:]
    assert second - first >= transition.OFF_READING_INTERVAL


@pytest.mark.parametrize("kind", [NoResponse, SessionLost, BadResponse, SessionsExhausted])
def test_lost_command_is_repeated_in_a_new_session(
        kind: type[failures.FencingFailed]) -> None:
    node = Node()
    node.command_failures = [kind("192.0.2.7 did not take it")]
    assert off(node).code == 0
    assert node.names() == ["login", "off failed", "close", "login", "off", "read", "read", "close"]


def test_refusal_in_present_state_is_verified_by_readings() -> None:
    already = PowerCommandRefused("192.0.2.7 refuses: 0xd5", maybe_done=True)
    node = Node(is_on=False)
    node.command_failures = [already]
    assert off(node).code == 0 and node.count("read") == 2
    node = Node(is_on=True)
    node.obeys = False
    node.command_failures = [already] * 9
    result = off(node)
    assert result.code == 1 and "still on" in result.stderr and "0xd5" in result.stderr


@pytest.mark.parametrize("failure", [
    PowerCommandRefused("192.0.2.7 refuses to power off"),
    PrivilegeTooLow("192.0.2.7: not allowed")])
def test_refused_command_fails_at_once(failure: failures.FencingFailed) -> None:
    node = Node()
    node.command_failures = [failure]
    result = off(node)
    assert result.code == 1 and failure.reason in result.stderr
    assert node.clock.now - 1000 < 1 and node.open_sessions == 0


@pytest.mark.parametrize("kind", [
    failures.LoginRefused, failures.PrivilegeTooLow, failures.NoCommonCipher, failures.WrongKey,
    failures.FencingFailed])
def test_permanent_failure_is_not_retried(
        kind: type[failures.FencingFailed]) -> None:
    node = Node()
    node.login_failures = [kind("192.0.2.7 says no")]
    result = off(node)
    assert result.code == 1 and "192.0.2.7 says no" in result.stderr
    assert node.names() == ["login failed"]


@pytest.mark.parametrize("kind", [NameUnknown, BmcUnreachable, SessionsExhausted, BadResponse])
def test_transient_login_failure_is_retried(kind: type[failures.FencingFailed]) -> None:
    node = Node()
    node.login_failures = [kind("192.0.2.7 did not answer")] * 3
    assert off(node).code == 0
    assert node.count("login failed") == 3


def test_unreachable_bmc_fails_early_for_the_next_device() -> None:
    node = Node()
    node.login_failures = [BmcUnreachable("192.0.2.7 does not answer")] * 100
    result = off(node)
    assert result.code == 1 and "192.0.2.7 does not answer" in result.stderr
    assert 5 < node.clock.now - 1000 <= deadline.CONTACT_TIMEOUT
    assert node.count("login failed") < 12


def test_bmc_without_a_free_session_is_retried_until_deadline() -> None:
    node = Node()
    node.login_failures = [SessionsExhausted("192.0.2.7 has no free session")] * 100
    assert off(node).code == 1
    assert deadline.CONTACT_TIMEOUT + 5 < node.clock.now - 1000 <= LIMIT


def test_bmc_that_responded_once_is_retried_until_deadline() -> None:
    node = Node()
    node.read_failures = [NoResponse("192.0.2.7 answers no more")]
    node.login_failures = [None] + [BmcUnreachable("192.0.2.7 does not answer")] * 100
    result = off(node)
    assert result.code == 1 and "192.0.2.7 does not answer" in result.stderr
    assert deadline.CONTACT_TIMEOUT + 5 < node.clock.now - 1000 <= LIMIT


def test_timeout_does_not_hide_the_previous_error() -> None:
    node = Node()
    node.read_failures = [NoResponse("192.0.2.7 says nothing sensible"),
                          FenceTimedOut("there was no time")]
    result = off(node)
    assert result.code == 1 and "says nothing sensible" in result.stderr
    assert "no time" not in result.stderr


def test_refused_login_is_retried_during_a_transition() -> None:
    node = Node()
    node.read_failures = [SessionLost("gone")]
    node.login_failures = [None, LoginRefused("192.0.2.7 does not know fencer"),
                           PrivilegeTooLow("192.0.2.7: not now")]
    assert off(node).code == 0
    assert node.count("login failed") == 2


def test_off_fails_if_replies_exceed_the_deadline() -> None:
    node = Node()
    node.takes = 30.0
    result = off(node)
    assert result.code == 1 and "timed out" in result.stderr


def test_reboot_is_a_proven_off_and_then_on() -> None:
    node = Node()
    result = reboot(node)
    assert (result.code, result.stdout, result.stderr) == (0, "Success: Rebooted\n", "")
    assert node.names() == ["login", "off", "read", "read", "on", "read", "close"]
    assert node.is_on


def test_reboot_sends_no_power_on_if_off_fails() -> None:
    node = Node()
    node.obeys = False
    assert reboot(node).code == 1
    assert node.count("on") == 0


@pytest.mark.parametrize("failure, answer", [
    (PowerCommandRefused("192.0.2.7 refuses to power on"), "Powered OFF"),
    (SessionLost("gone"), "Rebooted"), (NoResponse("no answer"), "Rebooted"),
    (ValueError("a bug"), "Powered OFF")])
def test_failed_power_on_does_not_fail_the_reboot(failure: Exception,
                                                  answer: str) -> None:
    node = Node()

    def fail_on() -> None:
        if node.names()[-3:] == ["off", "read", "read"]:
            raise failure
    node.after = fail_on
    result = reboot(node)
    assert (result.code, result.stdout) == (0, f"Success: {answer}\n")


@pytest.mark.parametrize("answer",
                         [None, PowerCommandRefused("192.0.2.7 refuses: 0xd5", maybe_done=True)])
def test_ignored_power_on_is_repeated(
        answer: Optional[PowerCommandRefused]) -> None:
    node = Node()
    happens = node.happens

    def ignore_the_first(event: str, errors: Any) -> None:
        node.obeys = event != "on" or node.count("on") + node.count("on failed") > 0
        happens(event, errors if node.obeys else [answer])
    node.happens = ignore_the_first  # type: ignore[method-assign]
    result = reboot(node)
    assert (result.code, result.stdout, result.stderr) == (0, "Success: Rebooted\n", "")
    assert node.is_on and node.clock.now - 1000 < 3


def test_power_wait_is_the_time_between_off_and_on() -> None:
    node = Node()
    assert reboot(node, power_wait="4").code == 0
    assert node.times("on")[0] - node.times("read")[1] >= 4


def test_reboot_warns_if_the_node_stays_off() -> None:
    node = Node()

    def stay_off() -> None:
        node.obeys = node.count("off") == 0
    node.after = stay_off
    result = reboot(node)
    assert (result.code, result.stdout) == (0, "Success: Powered OFF\n")
    assert result.stderr.startswith("WARNING: the node was fenced, but did not power on again: ")
    assert "still off 10 s after" in result.stderr and result.stderr[9:] in result.logged
    assert node.count("on") == 3
    assert node.clock.now - 1000 < 0.7 + transition.POWER_ON_TIMEOUT


@pytest.mark.parametrize("command_fails", [True, False])
def test_unresponsive_bmc_delays_power_on_only_briefly(
        command_fails: bool) -> None:
    node = Node()

    def fall_silent() -> None:
        if node.count("read") >= 2 and (command_fails or node.count("on")):
            node.takes = 0.5
            raise NoResponse("192.0.2.7 answers no more")
    node.after = fall_silent
    result = reboot(node)
    assert result.code == 0 and "answers no more" in result.stderr
    assert node.clock.now - 1000 < 0.7 + transition.POWER_ON_TIMEOUT


def test_on_is_verified_by_a_reading() -> None:
    node = Node(is_on=False)
    result = call(node, {**GOOD, "action": "on"})
    assert (result.code, result.stdout) == (0, "Success: Powered ON\n")
    assert node.names() == ["login", "on", "read", "close"]


def test_delay_comes_first_and_extends_the_deadline() -> None:
    node = Node()
    node.obeys = False
    assert off(node, delay="10").code == 1
    assert node.times("login")[0] >= 10
    assert 30 < node.clock.now - 1000 <= 10 + LIMIT


@pytest.mark.parametrize("action", ["on", "status", "monitor"])
def test_only_off_and_reboot_are_delayed(action: str) -> None:
    node = Node()
    assert call(node, {**GOOD, "action": action, "delay": "10"}).code == 0
    assert node.times("login")[0] < 1


def test_power_timeout_can_only_extend_the_deadline() -> None:
    assert deadline.time_limit("off", 20) == deadline.time_limit("off", 1) == 25
    assert deadline.time_limit("off", 0) == 25
    assert deadline.time_limit("reboot", 120) == 125
    for power_timeout, least, most in (("60", 60, 65), ("2", 20, 25), ("0", 20, 25)):
        node = Node()
        node.obeys = False
        assert off(node, power_timeout=power_timeout).code == 1
        assert least < node.clock.now - 1000 <= most


def test_advice_for_a_slow_bmc_can_be_followed() -> None:
    node = Node()
    node.obeys = False
    reason = off(node).stderr
    assert "time-out" not in reason and "timeout" not in reason
    (title, page), = re.findall(r"'([^']+)' in /usr/share/doc/mailha/(\S+)", reason)
    section = (Path(__file__).parents[2] / page).read_text().split(f"# {title}\n")[1]
    name, value = re.findall(r"`(\w+)=(\d+)`", section)[0]
    begin = node.clock.now
    assert "unknown" not in off(node, **{name: value}).stderr
    assert node.clock.now - begin > int(value) > deadline.ACTION_TIMEOUT


def test_second_attempt_fits_into_pacemakers_timeout() -> None:
    # Pacemaker retries only if less than 70 % of the 60 s are used (see its st_actions.c).
    assert deadline.ACTION_TIMEOUT < 0.7 * 60 and 2 * deadline.ACTION_TIMEOUT + 1 < 60
    assert deadline.READ_TIMEOUT < 20


@given(readings=some.lists(some.booleans(), max_size=60),
       failed=some.lists(some.sampled_from([None, None, None, "lost", "silent"]), max_size=60))
def test_success_needs_two_consecutive_off_readings(
        readings: List[bool], failed: List[str]) -> None:
    node = Node()
    node.readings = readings + [True] * 1000
    node.read_failures = [None if event is None else SessionLost(event) for event in failed]
    seen: List[str] = []
    original = node.happens

    def happens(event: str, errors: object) -> None:
        before = len(node.readings)
        try:
            original(event, errors)  # type: ignore[arg-type]
        except SessionLost:
            seen.append("lost")
            raise
        if event == "read":
            seen.append("on" if node.readings[0] else "off")
            assert len(node.readings) == before
    node.happens = happens  # type: ignore[method-assign]
    result = off(node)
    assert (result.code == 0) == (seen[-2:] == ["off", "off"])
    assert node.clock.now - 1000 <= LIMIT and node.open_sessions == 0


@pytest.fixture(autouse=True)
def _forbid_real_sleep(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    def refuse(seconds: float) -> None:
        raise AssertionError(f"the code sleeps {seconds} s on the real clock")
    monkeypatch.setattr("time.sleep", refuse)
    yield
