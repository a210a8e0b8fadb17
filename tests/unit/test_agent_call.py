# SPDX-License-Identifier: GPL-2.0-or-later
"""Call parses the environment of an agent, as Pacemaker and other callers set it."""

from __future__ import annotations

import os
from typing import Dict

import pytest
from hypothesis import given
from hypothesis import strategies as st
from ocf_agent import IN_CLUSTER, PARAMETERS, RECURRING

from mailha.agent import budget
from mailha.agent.declaration import Action, Agent, Call, Parameter
from mailha.agent.values import Name

AGENT = Agent("sample", short="x", long="x", parameters=PARAMETERS, actions=(
    Action("start", lambda call: None, timeout=60),
    Action("monitor", lambda call: None, timeout=20, interval=30),
    Action("monitor", lambda call: None, timeout=40, interval=120, depth=10)))


def make_call(action: str = "monitor", **environment: str) -> Call:
    return Call(AGENT, action, environment, lambda: 100.0)


def with_parameter(name: str, value: str) -> Call:
    return make_call(**{"OCF_RESKEY_" + name: value})


@pytest.mark.parametrize("environment, probe", [
    ({}, True), ({"OCF_RESKEY_CRM_meta_interval": "0"}, True),
    ({"OCF_RESKEY_CRM_meta_interval": ""}, True), (RECURRING, False)])
def test_a_probe_is_a_monitor_without_interval(environment: Dict[str, str], probe: bool) -> None:
    call = make_call(**environment)
    assert (call.is_probe, call.is_recurring) == (probe, not probe)


def test_only_a_monitor_is_a_probe_or_recurring() -> None:
    for interval in ("", "10000"):
        call = make_call("start", OCF_RESKEY_CRM_meta_interval=interval)
        assert not call.is_probe and not call.is_recurring


def test_in_cluster_depends_on_the_node_name() -> None:
    assert (make_call().in_cluster, make_call().node) == (False, "")
    assert make_call(OCF_RESKEY_CRM_meta_on_node="").in_cluster is False
    call = make_call(**IN_CLUSTER, OCF_RESOURCE_INSTANCE="mail:1")
    assert (call.in_cluster, call.node, call.resource) == (True, "alice", "mail:1")


def test_a_parameter_that_is_not_set_has_its_default() -> None:
    assert make_call().parameters == {"services": ("server", "dagent"),
                                      "data_dir": "/var/lib/kopano",
                                      "manager": "systemd", "patience": None, "strict": True}
    assert make_call().problems == []


@pytest.mark.parametrize("name, text, value", [
    ("services", "ical, server", ("ical", "server")), ("data_dir", "/srv/mail/", "/srv/mail"),
    ("manager", "direct", "direct"), ("patience", "5", 5), ("strict", "no", False)])
def test_a_parameter_has_the_value_that_was_set(name: str, text: str, value: object) -> None:
    call = with_parameter(name, text)
    assert call.parameters[name] == value and call.problems == []


@pytest.mark.parametrize("name, text, complaint", [
    ("services", "server imap", "contains the unknown word 'imap'"),
    ("services", "server server", "contains 'server' twice"),
    ("data_dir", "/srv/my mail", "contains a space"), ("data_dir", "-rf", "begins with a dash"),
    ("data_dir", "'/srv'", "contains a quote"), ("data_dir", "/srv\n/", "contains a line break"),
    ("data_dir", os.fsdecode(b"/srv/\xff"), "is not UTF-8"), ("manager", "sysv", "is unknown"),
    ("patience", "0", "is out of range"), ("strict", "perhaps", "is not a boolean"),
    ("strict", " ", "the value is blank")])
def test_invalid_parameter_is_reported_and_gets_its_default(
        name: str, text: str, complaint: str) -> None:
    call = with_parameter(name, text)
    assert call.parameters == make_call().parameters
    [problem] = call.problems
    assert problem.startswith(f"parameter {name}: ") and complaint in problem


@given(st.sampled_from([parameter.name for parameter in PARAMETERS]),
       st.text() | st.binary().map(os.fsdecode))
def test_no_value_of_a_parameter_breaks_a_call(name: str, text: str) -> None:
    call = with_parameter(name, text)
    assert set(call.parameters) == {parameter.name for parameter in PARAMETERS}
    assert all(problem.isprintable() for problem in call.problems)


def test_missing_required_parameter_is_reported() -> None:
    agent = Agent("x", short="x", long="x", actions=(), parameters=(
        Parameter("host", Name(), required=True, short="x", long="x"),
        Parameter("note", Name(), short="x", long="x")))
    call = Call(agent, "start", {}, lambda: 0.0)
    assert call.problems == [f"parameter host: not set, expected {Name.expected}"]
    assert call.parameters == {"host": "", "note": ""}
    assert Call(agent, "start", {"OCF_RESKEY_host": "bob"}, lambda: 0.0).problems == []


@pytest.mark.parametrize("text, level", [("", 0), ("10", 10), ("x", 0), ("-1", 0), ("9" * 99, 0)])
def test_invalid_check_level_is_0(text: str, level: int) -> None:
    assert make_call(OCF_CHECK_LEVEL=text).check_level == level


@pytest.mark.parametrize("milliseconds, level, seconds", [
    ("20000", "0", 20.0), ("600000", "0", 600.0), ("", "0", 20.0), ("", "10", 40.0),
    ("0", "0", 20.0), ("-5", "0", 20.0), ("20s", "0", 20.0), ("9" * 99, "0", 20.0),
    ("", "77", 20.0)])
def test_timeout_comes_from_pacemaker_or_the_metadata(
        milliseconds: str, level: str, seconds: float) -> None:
    call = make_call(OCF_RESKEY_CRM_meta_timeout=milliseconds, OCF_CHECK_LEVEL=level)
    assert call.timeout == seconds


@pytest.mark.parametrize("timeout, kept", [(20.0, 2.0), (60.0, 6.0), (600.0, 60.0), (10.0, 2.0),
                                           (3.0, 1.5), (1.0, 0.5)])
def test_reserve_is_2_s_or_a_tenth_but_at_most_half(
        timeout: float, kept: float) -> None:
    assert budget.reserve(timeout) == pytest.approx(kept)


def test_the_budget_runs_out_and_is_never_negative() -> None:
    now = 100.0
    call = Call(AGENT, "start", {"OCF_RESKEY_CRM_meta_timeout": "30000"}, lambda: now)
    assert call.time_left() == pytest.approx(27.0)
    now = 120.0
    assert call.time_left() == pytest.approx(7.0)
    now = 500.0
    assert call.time_left() == 0.0
