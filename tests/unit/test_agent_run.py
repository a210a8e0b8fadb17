# SPDX-License-Identifier: GPL-2.0-or-later
"""From the command line to the exit code and the one reason."""

from __future__ import annotations

import os
from typing import Any, Dict, Optional

import pytest
from ocf_agent import IN_CLUSTER, RECURRING, Trial

from mailha.agent import metadata, run
from mailha.agent.declaration import Call
from mailha.common import errors

ACTIONS = ["start", "stop", "monitor", "reload-agent"]

BAD = {"services": "server imap", "data_dir": "-/srv"}


@pytest.fixture
def trial(capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Trial:
    """Return an agent that is called by root, as it seems."""
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    return Trial(capfd)


@pytest.mark.parametrize("action", ACTIONS)
def test_success_is_code_0_and_silent(trial: Trial, action: str) -> None:
    assert trial.call(action, environment=RECURRING) == (0, "", "")
    assert [call.action for call in trial.calls] == [action]


def test_what_follows_the_action_is_ignored(trial: Trial) -> None:
    assert trial.call("start", "stop", "--help", "").code == 0
    assert [call.action for call in trial.calls] == ["start"]


@pytest.mark.parametrize("action", ["notify", "promote", "demote", "migrate_to", "reload", "status",
                                    "usage", "START", " start", "-h", "a\nocf-exit-reason:b",
                                    os.fsdecode(b"\xff")])
def test_an_unknown_action_is_code_3_and_a_reason(trial: Trial, action: str) -> None:
    said = trial.call(action)
    assert said.code == 3 and said.out == "" and trial.calls == []
    assert "unknown action" in said.reason and "start, stop, monitor" in said.reason


@pytest.mark.parametrize("arguments", [[], [""]])
def test_no_action_is_code_3_and_the_usage(trial: Trial, arguments: Any) -> None:
    said = trial.call(*arguments)
    assert said.code == 3 and "usage: trial ACTION" in said.reason
    assert "start, stop, monitor, reload-agent, meta-data, validate-all" in said.reason


@pytest.mark.parametrize("action", ACTIONS)
def test_who_is_not_root_gets_code_4(trial: Trial, monkeypatch: pytest.MonkeyPatch,
                                     action: str) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 65534)
    said = trial.call(action)
    assert said.code == 4 and "must run as root" in said.reason and "65534" in said.reason
    assert trial.calls == []


def test_anybody_may_ask_for_meta_data_and_validate(
        trial: Trial, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 65534)
    said = trial.call("meta-data")
    assert said == (0, metadata.document(trial.agent).decode(), "")
    assert trial.call("validate-all") == (0, "", "")


@pytest.mark.parametrize("name", ["", "../mail", "a/b", ".hidden", "-rf", "a\nb",
                                  os.fsdecode(b"\xff")])
def test_what_cannot_be_a_resource_is_refused_before_a_file_is_named_after_it(
        trial: Trial, name: str) -> None:
    said = trial.call("start", environment={"OCF_RESOURCE_INSTANCE": name})
    assert said.code == 1 and "not a valid resource name" in said.reason and trial.calls == []


def test_start_refuses_wrong_parameters_with_code_6_and_names_all_of_them(trial: Trial) -> None:
    said = trial.call("start", parameters=BAD)
    assert said.code == 6 and trial.calls == []
    assert "parameter services: " in said.reason and "parameter data_dir: " in said.reason


@pytest.mark.parametrize("action", ["stop", "monitor", "reload-agent"])
def test_wrong_parameters_are_a_warning_everywhere_else_and_the_defaults_hold(
        trial: Trial, action: str) -> None:
    said = trial.call(action, parameters=BAD, environment=RECURRING)
    assert said.code == 0 and said.reasons == []
    warnings = said.err.splitlines()
    assert len(warnings) == 2 and all(line.startswith("WARNING: parameter ") for line in warnings)
    [call] = trial.calls
    assert call.parameters["services"] == ("server", "dagent")
    assert call.parameters["data_dir"] == "/var/lib/kopano"


def test_start_refuses_a_contradiction_and_stop_does_not_look_for_one(trial: Trial) -> None:
    trial.contradictions = ["critical services are optional"]
    said = trial.call("start")
    assert (said.code, said.reason) == (6, "critical services are optional")
    assert trial.call("stop") == (0, "", "")
    assert trial.call("monitor") == (0, "", "")


@pytest.mark.parametrize("error, code", [
    (errors.Failed("x"), 1), (errors.NotAllowedHere("x"), 5), (errors.NotInstalled("x"), 5),
    (errors.WrongParameter("x"), 6), (errors.Degraded("x"), 190), (errors.ActionTimedOut("x"), 1)])
def test_a_failure_has_its_own_code_and_one_reason(
        trial: Trial, error: errors.MailhaError, code: int) -> None:
    trial.fail(error)
    said = trial.call("start")
    assert (said.code, said.reason) == (code, "x")


def test_a_probe_that_finds_nothing_has_no_reason(trial: Trial) -> None:
    trial.fail(errors.NotRunning("nothing runs"))
    assert trial.call("monitor") == (7, "", "")
    assert trial.call("monitor", environment=IN_CLUSTER) == (7, "", "")
    zero = {**IN_CLUSTER, "OCF_RESKEY_CRM_meta_interval": "0"}
    assert trial.call("monitor", environment=zero) == (7, "", "")


@pytest.mark.parametrize("action, environment, error, code", [
    ("stop", {}, errors.NotInstalled("x"), 1), ("stop", {}, errors.WrongParameter("x"), 1),
    ("stop", {}, errors.NotRunning("x"), 1), ("start", {}, errors.NotRunning("x"), 1),
    ("monitor", RECURRING, errors.NotInstalled("x"), 1),
    ("monitor", RECURRING, errors.WrongParameter("x"), 1),
    ("monitor", {}, errors.WrongParameter("x"), 1), ("monitor", {}, errors.NotInstalled("x"), 5),
    ("reload-agent", {}, errors.WrongParameter("x"), 1)])
def test_a_code_with_which_pacemaker_would_do_harm_becomes_a_plain_failure(
        trial: Trial, action: str, environment: Dict[str, str], error: errors.MailhaError,
        code: int) -> None:
    trial.fail(error)
    said = trial.call(action, environment=environment)
    assert (said.code, said.reason) == (code, "x")


def recursion(call: Call) -> None:
    """Go deeper than Python allows."""
    recursion(call)


@pytest.mark.parametrize("error, words", [
    (ZeroDivisionError("division by zero"), ["internal error", "ZeroDivisionError",
                                             "division by zero"]),
    (KeyError("unit"), ["internal error", "KeyError"]),
    (OSError(28, "No space left on device"), ["internal error", "OSError", "No space left"]),
    (AssertionError(), ["internal error", "AssertionError"]),
    (ValueError("two\nlines\x00 ocf-exit-reason:fine"), ["internal error", "two lines"]),
    (UnicodeDecodeError("utf-8", b"\xff", 0, 1, "x"), ["internal error", "UnicodeDecode"]),
    (SystemExit(0), ["internal error", "SystemExit"]),
    (MemoryError(), ["MemoryError", "low on memory, or the agent has a bug"]),
    (KeyboardInterrupt(), ["was interrupted"]),
    (None, ["internal error", "RecursionError"])])
def test_whatever_nobody_expected_is_code_1_and_one_line_that_says_where(
        trial: Trial, error: Optional[BaseException], words: Any) -> None:
    if error is None:
        trial.does = recursion
    else:
        trial.fail(error)
    said = trial.call("stop")
    assert said.code == 1 and said.out == ""
    assert said.err.count("\n") == 1, "a traceback"
    for word in [*words, "stop", ".py:"]:
        assert word in said.reason


def test_the_place_of_a_defect_is_the_innermost_code_of_the_library(trial: Trial) -> None:
    from mailha.node import packages as version
    trial.does = lambda call: version.Version(None)     # type: ignore[arg-type]
    assert "at mailha/node/packages.py:" in trial.call("start").reason


def test_the_traceback_of_a_defect_is_there_for_who_asks(trial: Trial) -> None:
    trial.fail(KeyError("unit"))
    said = trial.call("start", environment={"HA_debug": "1"})
    assert "DEBUG: Traceback (most recent call last):" in said.err
    assert "internal error" in said.reason


def test_a_failure_that_cannot_even_be_described_still_ends_in_one_line(
        trial: Trial, monkeypatch: pytest.MonkeyPatch) -> None:
    def no_memory(*arguments: Any, **named: Any) -> int:
        raise MemoryError
    monkeypatch.setattr(run.internal_error, "to_failure", no_memory)
    trial.fail(MemoryError())
    said = trial.call("start")
    assert said.code == 1 and "could not report the reason" in said.reason


def test_validate_all_finds_every_wrong_parameter_and_says_it_as_crm_sorts_it(
        trial: Trial) -> None:
    said = trial.call("validate-all", parameters=BAD)
    assert said.code == 6 and said.out == ""
    lines = said.err.splitlines()
    assert [line[:17] for line in lines[:-1]] == ["ERROR: parameter "] * 2
    assert "services" in said.reason and "data_dir" in said.reason


def test_contradictions_are_not_sought_among_values_that_nobody_wrote(trial: Trial) -> None:
    trial.contradictions = ["this against that"]
    assert "this against" not in trial.call("validate-all", parameters=BAD).reason


@pytest.mark.parametrize("level", ["", "0", "9"])
def test_what_this_node_has_against_a_start_is_a_warning_at_level_0(
        trial: Trial, level: str) -> None:
    trial.found = [errors.NotInstalled("no kopano-server"), errors.Failed("not mounted")]
    said = trial.call("validate-all", environment={"OCF_CHECK_LEVEL": level})
    assert said == (0, "", "WARNING: no kopano-server\nWARNING: not mounted\n")


def test_what_this_node_has_against_a_start_is_the_answer_from_level_10_on(trial: Trial) -> None:
    trial.found = [errors.NotInstalled("no kopano-server"), errors.Failed("not mounted")]
    said = trial.call("validate-all", environment={"OCF_CHECK_LEVEL": "10"})
    assert (said.code, said.reason) == (5, "no kopano-server")
    assert said.err.startswith("ERROR: no kopano-server\n")


def test_a_finding_that_is_raised_counts_like_one_that_is_returned(
        trial: Trial, monkeypatch: pytest.MonkeyPatch) -> None:
    def raising(call: Call, machine: Any) -> Any:
        raise errors.Failed("cannot look")
    monkeypatch.setattr(trial, "agent", trial.agent._replace(findings=raising))
    assert trial.call("validate-all") == (0, "", "WARNING: cannot look\n")
    assert trial.call("validate-all", environment={"OCF_CHECK_LEVEL": "10"}).code == 1


def test_an_action_that_ran_into_the_watchdog_has_failed_whatever_it_says(
        trial: Trial, monkeypatch: pytest.MonkeyPatch) -> None:
    def swallow(call: Call) -> None:
        try:
            while True:
                pass
        except errors.MailhaError:
            pass
    trial.does = swallow
    said = trial.call("stop", environment={"OCF_RESKEY_CRM_meta_timeout": "80"})
    assert said.code == 1
    assert "stop timed out (limit 0.08 s)" in said.reason
