# SPDX-License-Identifier: GPL-2.0-or-later
"""Running an agent: from the command line to the exit code and the exit reason."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from typing import Any, Dict, Optional

import pytest
from ocf_agent import IN_CLUSTER, RECURRING, SampleAgent

from mailha.agent import loading, metadata, run
from mailha.agent.declaration import Call
from mailha.common import errors

ACTIONS = ["start", "stop", "monitor", "reload-agent"]

BAD = {"services": "server imap", "data_dir": "-/srv"}


@pytest.fixture
def sample(capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
           ) -> SampleAgent:
    """Return the sample agent, which appears to be called by root."""
    monkeypatch.setattr("mailha.agent.next_start.DIRECTORY", str(tmp_path))
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    return SampleAgent(capfd)


@pytest.mark.parametrize("action", ACTIONS)
def test_success_is_code_0_and_silent(sample: SampleAgent, action: str) -> None:
    assert sample.call(action, environment=RECURRING) == (0, "", "")
    assert [call.action for call in sample.calls] == [action]


def test_arguments_after_the_action_are_ignored(sample: SampleAgent) -> None:
    assert sample.call("start", "stop", "--help", "").code == 0
    assert [call.action for call in sample.calls] == ["start"]


@pytest.mark.parametrize("action", ["notify", "promote", "demote", "migrate_to", "reload", "status",
                                    "usage", "START", " start", "-h", "a\nocf-exit-reason:b",
                                    os.fsdecode(b"\xff")])
def test_an_unknown_action_is_code_3_and_a_reason(sample: SampleAgent, action: str) -> None:
    result = sample.call(action)
    assert result.code == 3 and result.out == "" and sample.calls == []
    assert "unknown action" in result.reason and "start, stop, monitor" in result.reason


@pytest.mark.parametrize("arguments", [[], [""]])
def test_no_action_is_code_3_and_the_usage(sample: SampleAgent, arguments: Any) -> None:
    result = sample.call(*arguments)
    assert result.code == 3 and "usage: sample ACTION" in result.reason
    assert "start, stop, monitor, reload-agent, meta-data, validate-all" in result.reason


@pytest.mark.parametrize("action", ACTIONS)
def test_non_root_user_gets_code_4(sample: SampleAgent, monkeypatch: pytest.MonkeyPatch,
                                   action: str) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 65534)
    result = sample.call(action)
    assert result.code == 4 and "must run as root" in result.reason and "65534" in result.reason
    assert sample.calls == []


def test_meta_data_and_validate_all_need_no_root(
        sample: SampleAgent, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 65534)
    result = sample.call("meta-data")
    assert result == (0, metadata.document(sample.agent).decode(), "")
    assert sample.call("validate-all") == (0, "", "")


@pytest.mark.parametrize("name", ["", "../mail", "a/b", ".hidden", "-rf", "a\nb",
                                  os.fsdecode(b"\xff")])
def test_invalid_resource_name_is_refused(
        sample: SampleAgent, name: str) -> None:
    result = sample.call("start", environment={"OCF_RESOURCE_INSTANCE": name})
    assert result.code == 1 and "not a valid resource name" in result.reason and sample.calls == []


def test_start_reports_all_invalid_parameters_with_code_6(sample: SampleAgent) -> None:
    result = sample.call("start", parameters=BAD)
    assert result.code == 6 and sample.calls == []
    assert "parameter services: " in result.reason and "parameter data_dir: " in result.reason


@pytest.mark.parametrize("action", ["stop", "monitor"])
def test_stop_and_probe_warn_and_use_the_defaults(
        sample: SampleAgent, action: str) -> None:
    result = sample.call(action, parameters=BAD, environment=IN_CLUSTER)
    assert result.code == 0 and result.reasons == []
    warnings = result.err.splitlines()
    assert len(warnings) == 2 and all(line.startswith("WARNING: parameter ") for line in warnings)
    [call] = sample.calls
    assert call.parameters["services"] == ("server", "dagent")
    assert call.parameters["data_dir"] == "/var/lib/kopano"


def test_only_start_refuses_contradicting_parameters(sample: SampleAgent) -> None:
    sample.contradictions = ["critical services are optional"]
    result = sample.call("start")
    assert (result.code, result.reason) == (6, "critical services are optional")
    assert sample.call("stop") == (0, "", "")
    assert sample.call("monitor") == (0, "", "")


@pytest.mark.parametrize("error, code", [
    (errors.Failed("x"), 1), (errors.NotAllowedHere("x"), 5), (errors.NotInstalled("x"), 5),
    (errors.WrongParameter("x"), 6), (errors.Degraded("x"), 190), (errors.ActionTimedOut("x"), 1)])
def test_failure_has_its_code_and_one_reason(
        sample: SampleAgent, error: errors.MailhaError, code: int) -> None:
    sample.fail(error)
    result = sample.call("start")
    assert (result.code, result.reason) == (code, "x")


def test_probe_of_stopped_resource_has_no_reason(sample: SampleAgent) -> None:
    sample.fail(errors.NotRunning("nothing runs"))
    assert sample.call("monitor") == (7, "", "")
    assert sample.call("monitor", environment=IN_CLUSTER) == (7, "", "")
    zero = {**IN_CLUSTER, "OCF_RESKEY_CRM_meta_interval": "0"}
    assert sample.call("monitor", environment=zero) == (7, "", "")


@pytest.mark.parametrize("action, environment, error, code", [
    ("stop", {}, errors.NotInstalled("x"), 1), ("stop", {}, errors.WrongParameter("x"), 1),
    ("stop", {}, errors.NotRunning("x"), 1), ("start", {}, errors.NotRunning("x"), 1),
    ("monitor", RECURRING, errors.NotInstalled("x"), 1),
    ("monitor", RECURRING, errors.WrongParameter("x"), 1),
    ("monitor", {}, errors.WrongParameter("x"), 1), ("monitor", {}, errors.NotInstalled("x"), 5),
    ("reload-agent", {}, errors.WrongParameter("x"), 1)])
def test_harmful_exit_code_becomes_a_generic_error(
        sample: SampleAgent, action: str, environment: Dict[str, str], error: errors.MailhaError,
        code: int) -> None:
    sample.fail(error)
    result = sample.call(action, environment=environment)
    assert (result.code, result.reason) == (code, "x")


def recursion(call: Call) -> None:
    """Recurse until Python raises RecursionError."""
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
def test_unexpected_exception_gives_code_1_and_its_location(
        sample: SampleAgent, error: Optional[BaseException], words: Any) -> None:
    if error is None:
        sample.handler = recursion
    else:
        sample.fail(error)
    result = sample.call("stop")
    assert result.code == 1 and result.out == ""
    assert result.err.count("\n") == 1, "a traceback"
    for word in [*words, "stop", ".py:"]:
        assert word in result.reason


def test_internal_error_names_the_innermost_library_frame(sample: SampleAgent) -> None:
    from mailha.node import packages as version
    sample.handler = lambda call: version.Version(None)     # type: ignore[arg-type]
    assert "at mailha/node/packages.py:" in sample.call("start").reason


def test_ha_debug_shows_the_traceback(sample: SampleAgent) -> None:
    sample.fail(KeyError("unit"))
    result = sample.call("start", environment={"HA_debug": "1"})
    assert "DEBUG: Traceback (most recent call last):" in result.err
    assert "internal error" in result.reason


def test_failure_while_reporting_still_gives_one_line(
        sample: SampleAgent, monkeypatch: pytest.MonkeyPatch) -> None:
    def no_memory(*arguments: Any, **named: Any) -> int:
        raise MemoryError
    monkeypatch.setattr(run.internal_error, "to_failure", no_memory)
    sample.fail(MemoryError())
    result = sample.call("start")
    assert result.code == 1 and "could not report the reason" in result.reason


def test_validate_all_reports_every_invalid_parameter(
        sample: SampleAgent) -> None:
    result = sample.call("validate-all", parameters=BAD)
    assert result.code == 6 and result.out == ""
    lines = result.err.splitlines()
    assert [line[:17] for line in lines[:-1]] == ["ERROR: parameter "] * 2
    assert "services" in result.reason and "data_dir" in result.reason


def test_invalid_parameters_skip_the_contradiction_check(sample: SampleAgent) -> None:
    sample.contradictions = ["this against that"]
    assert "this against" not in sample.call("validate-all", parameters=BAD).reason


@pytest.mark.parametrize("level", ["", "0", "9"])
def test_node_findings_are_warnings_below_level_10(
        sample: SampleAgent, level: str) -> None:
    sample.findings = [errors.NotInstalled("no kopano-server"), errors.Failed("not mounted")]
    result = sample.call("validate-all", environment={"OCF_CHECK_LEVEL": level})
    assert result == (0, "", "WARNING: no kopano-server\nWARNING: not mounted\n")


def test_node_findings_fail_from_level_10(sample: SampleAgent) -> None:
    sample.findings = [errors.NotInstalled("no kopano-server"), errors.Failed("not mounted")]
    result = sample.call("validate-all", environment={"OCF_CHECK_LEVEL": "10"})
    assert (result.code, result.reason) == (5, "no kopano-server")
    assert result.err.startswith("ERROR: no kopano-server\n")


def test_raised_finding_counts_like_a_returned_one(
        sample: SampleAgent, monkeypatch: pytest.MonkeyPatch) -> None:
    def raising(call: Call, machine: Any) -> Any:
        raise errors.Failed("cannot check")
    monkeypatch.setattr(sample, "agent", sample.agent._replace(findings=raising))
    assert sample.call("validate-all") == (0, "", "WARNING: cannot check\n")
    assert sample.call("validate-all", environment={"OCF_CHECK_LEVEL": "10"}).code == 1


def test_slowly_loaded_agent_ends_before_pacemaker_kills_it(sample, monkeypatch):
    monkeypatch.setattr(loading, "start_time", lambda: time.monotonic() - 100)
    monkeypatch.setattr(sys, "argv", ["sample", "stop"])
    monkeypatch.setattr(os, "_exit", lambda code: None)
    monkeypatch.setenv("OCF_RESOURCE_INSTANCE", "mail")
    monkeypatch.setenv("OCF_RESKEY_CRM_meta_timeout", "600000")
    run.main(sample.agent)
    assert 0 < sample.calls[0].time_left() < 500


def test_action_fails_even_if_it_catches_the_timeout(
        sample: SampleAgent, monkeypatch: pytest.MonkeyPatch) -> None:
    def swallow(call: Call) -> None:
        try:
            while True:
                pass
        except errors.MailhaError:
            pass
    sample.handler = swallow
    result = sample.call("stop", environment={"OCF_RESKEY_CRM_meta_timeout": "80"})
    assert result.code == 1
    assert "stop timed out (limit 0.08 s)" in result.reason
