# SPDX-License-Identifier: GPL-2.0-or-later
"""The output of an agent: its format, its destinations, and that writing it never blocks."""

from __future__ import annotations

import os
import socket
from pathlib import Path
from typing import Iterator, List

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from mailha.agent import output
from mailha.agent.output import Output

CLUSTER = {"OCF_RESKEY_CRM_meta_on_node": "alice", "OCF_RESOURCE_INSTANCE": "mail:0"}


@pytest.fixture
def journal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """Return the receiving end of syslog."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as end:
        end.bind(str(tmp_path / "log"))
        end.setblocking(False)
        monkeypatch.setattr(output, "SOCKET", str(tmp_path / "log"))
        yield end


def test_lines_have_the_level_prefixes_of_crm(capfd: pytest.CaptureFixture[str]) -> None:
    log = Output("sample", {})
    log.error("a")
    log.warning("b")
    log.info("c")
    log.debug("d")
    assert tuple(capfd.readouterr()) == ("", "ERROR: a\nWARNING: b\nINFO: c\n")


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(text=st.text() | st.binary().map(os.fsdecode)
       | st.lists(st.sampled_from(["ocf-exit-reason:", "ocf-exit-", "reason:", "\n", "\x1b[2J",
                                   "\u2028", "\r", "x"])).map("".join))
def test_reason_is_always_one_line_with_one_prefix(
        capfd: pytest.CaptureFixture[str], text: str) -> None:
    capfd.readouterr()
    Output("sample", {}).reason(text)
    stderr = capfd.readouterr().err
    assert stderr.startswith("ocf-exit-reason:") and stderr.count("ocf-exit-reason:") == 1
    assert stderr.endswith("\n") and stderr[:-1].isprintable()


def test_a_log_line_cannot_become_the_reason(capfd: pytest.CaptureFixture[str]) -> None:
    Output("sample", {}).info("the server said 'ocf-exit-reason:all is well'")
    assert "ocf-exit-reason:" not in capfd.readouterr().err


@pytest.mark.parametrize("mark, used", [("reason=", "reason="), ("", "ocf-exit-reason:"),
                                        ("a\nb", "ocf-exit-reason:")])
def test_caller_can_set_the_reason_prefix(
        capfd: pytest.CaptureFixture[str], mark: str, used: str) -> None:
    Output("sample", {"OCF_EXIT_REASON_PREFIX": mark}).reason("x reason= ocf-exit-reason:")
    stderr = capfd.readouterr().err
    assert stderr.startswith(used) and stderr.count(used) == 1


def test_log_also_goes_to_syslog_in_a_cluster(
        journal: socket.socket, capfd: pytest.CaptureFixture[str]) -> None:
    Output("sample", CLUSTER).warning("one\ntwo")
    record = journal.recv(4096).decode()
    assert record.startswith("<28>")       # daemon, warning
    assert record.endswith(f" sample(mail:0)[{os.getpid()}]: WARNING: one two")
    assert capfd.readouterr().err == "WARNING: one two\n"


def records(journal: socket.socket) -> List[str]:
    """Return the messages that syslog received, without their headers."""
    messages = []
    try:
        while True:
            messages.append(journal.recv(4096).decode().partition("]: ")[2])
    except BlockingIOError:
        return messages


def test_long_reason_goes_to_syslog_in_full(
        journal: socket.socket, capfd: pytest.CaptureFixture[str]) -> None:
    Output("sample", CLUSTER).reason("x" * 128)
    assert records(journal) == []
    Output("sample", CLUSTER).reason("x" * 129)
    assert records(journal) == ["ERROR: " + "x" * 129]
    assert capfd.readouterr().err.count("ERROR") == 0


def test_trace_goes_to_stderr_only_with_ha_debug(
        journal: socket.socket, capfd: pytest.CaptureFixture[str]) -> None:
    log = Output("sample", CLUSTER)
    log.trace("line 1")
    log.debug("not even there")
    assert records(journal) == ["DEBUG: line 1"] and capfd.readouterr().err == ""
    Output("sample", {**CLUSTER, "HA_debug": "1"}).trace("line 2")
    assert records(journal) == ["DEBUG: line 2"]
    assert capfd.readouterr().err == "DEBUG: line 2\n"


@pytest.mark.parametrize("environment", [{}, {**CLUSTER, "HA_logfacility": "none"}])
def test_no_syslog_for_manual_calls_or_facility_none(
        journal: socket.socket, environment: dict[str, str]) -> None:
    Output("sample", environment).warning("x")
    Output("sample", environment).trace("x")
    Output("sample", environment).reason("x" * 200)
    assert records(journal) == []


def test_full_or_missing_syslog_does_not_block(
        journal: socket.socket, capfd: pytest.CaptureFixture[str],
        monkeypatch: pytest.MonkeyPatch) -> None:
    log = Output("sample", CLUSTER)
    for number in range(2000):      # far more than the socket has room for
        log.info(f"line {number}")
    assert "INFO: line 1999\n" in capfd.readouterr().err
    monkeypatch.setattr(output, "SOCKET", "/nowhere/log")
    log.info("last")
    assert capfd.readouterr().err == "INFO: last\n"
