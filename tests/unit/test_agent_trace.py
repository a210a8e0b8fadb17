# SPDX-License-Identifier: GPL-2.0-or-later
"""The trace of `crm resource trace` and of `pcs resource debug-start --full`."""

import os
import re

import pytest
from ocf_agent import IN_CLUSTER, SampleAgent

from mailha.agent import trace
from mailha.common import errors

TRACED = {**IN_CLUSTER, "OCF_RESKEY_trace_ra": "1", "OCF_RESKEY_password": "hunter2"}


@pytest.fixture
def sample(capfd, monkeypatch, tmp_path):
    """Return an agent that gives a password to a command, and then fails."""
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(trace, "DIRECTORY", str(tmp_path / "trace_ra"))

    def handler(call, machine):
        call.log.info("launching")
        machine.children.run(["cat"], stdin=b"hunter2", timeout=60)
        raise errors.Failed("the server has exited")

    agent = SampleAgent(capfd)
    actions = [action._replace(handler=handler) for action in agent.agent.actions]
    agent.agent = agent.agent._replace(actions=actions)
    return agent


def test_trace_is_where_crm_says_and_has_no_secret(sample, tmp_path):
    assert sample.call("start", environment=TRACED).reason == "the server has exited"
    [file] = (tmp_path / "trace_ra/sample").iterdir()
    assert re.fullmatch(r"mail\.start\.\d{4}-\d\d-\d\d\.\d\d:\d\d:\d\d", file.name)
    assert file.stat().st_mode & 0o777 == 0o600
    assert [line.partition(": ")[2] for line in file.read_text().splitlines()][1:] == [
        "INFO: launching",
        "running cat",
        "cat exited with code 0",
        "exit reason: the server has exited",
        "exit code 1",
    ]
    assert "hunter2" not in file.read_text()


def test_trace_goes_to_the_directory_that_the_administrator_has_named(sample, tmp_path):
    sample.call("stop", environment={**TRACED, "OCF_RESKEY_trace_dir": str(tmp_path / "own")})
    assert len(list(tmp_path.glob("own/sample/mail.stop.*"))) == 1


def test_full_debug_start_shows_the_commands_before_the_reason(sample):
    environment = {"OCF_TRACE_RA": "1", "OCF_TRACE_FILE": "/dev/stderr"}
    result = sample.call("start", environment=environment)
    assert result.reason == "the server has exited" and ": running cat\n" in result.err
    assert result.err.count("launching") == 1


def test_nothing_is_traced_without_a_request(sample, tmp_path):
    result = sample.call("start", environment={"OCF_TRACE_FILE": "/dev/stderr"})
    assert "running cat" not in result.err and not list(tmp_path.iterdir())


def test_link_is_not_followed_and_the_action_still_runs(sample, tmp_path):
    (tmp_path / "link").symlink_to(tmp_path / "shadow")
    result = sample.call("start", environment={**TRACED, "OCF_TRACE_FILE": str(tmp_path / "link")})
    assert result.reason == "the server has exited" and "cannot write the trace" in result.err
    assert not (tmp_path / "shadow").exists()
