# SPDX-License-Identifier: GPL-2.0-or-later
"""Parsing the output and the errors of systemctl. tests/lab tests against a real systemd."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any, List

import pytest

from mailha.node.commands import ChildFailed, ChildMissing, ChildResult
from mailha.node.systemd import (NoSuchUnit, Systemd, SystemdUnavailable, UnitError, UnitMasked,
                                 _is_loadable)

SHOW = b"""\
Id=mariadb.service
LoadState=loaded
ActiveState=active
SubState=running
Job=7
ControlGroup=/system.slice/mariadb.service
ExecStartPre={ path=install ; argv[]=install -d /run/x ; ignore_errors=no ; pid=0 ; status=0/0 }
ExecStart={ path=/bin/sh ; argv[]=/bin/sh -c a=b ; ignore_errors=no ; pid=0 ; status=0/0 }
ExecStart={ path=/usr/sbin/mariadbd ; argv[]=@mysqld -u x ; ignore_errors=no ; pid=4 ; status=0/0 }
FragmentPath=/lib/systemd/system/mariadb.service
DropInPaths=/etc/a.conf /etc/b.conf
NeedDaemonReload=yes
UnitFileState=enabled
TimeoutStopUSec=15min
ConditionResult=yes
AssertResult=no
Result=exit-code

Id=m.service
LoadState=masked
ActiveState=inactive
SubState=dead
"""


@pytest.fixture
def systemd(tmp_path: Path) -> Systemd:
    (tmp_path / "run/systemd/system").mkdir(parents=True)
    return Systemd(str(tmp_path), timeout=60)


def command(monkeypatch: pytest.MonkeyPatch, *results: Any) -> List[List[str]]:
    """Make systemctl return these results. Return the list that records its calls."""
    ran: List[List[str]] = []
    remaining = list(results)

    def run(_: Any, argv: List[str], **__: Any) -> ChildResult:
        ran.append(argv[3:])
        result = remaining.pop(0) if len(remaining) > 1 else remaining[0]
        if isinstance(result, Exception):
            raise result
        return ChildResult(0, result)

    monkeypatch.setattr("mailha.node.commands.Children.run", run)
    return ran


def failure(message: str) -> ChildFailed:
    return ChildFailed("x", command=["systemctl"], exit_code=1, stderr=message.encode())


def test_units_are_returned_under_the_requested_names(
        systemd: Systemd, monkeypatch: pytest.MonkeyPatch) -> None:
    command(monkeypatch, SHOW, b"7 mariadb.service stop running\n")
    units = systemd.units(["mysql.service", "m.service", "x@.service"])
    mariadb = units["mysql.service"]
    assert (mariadb.name, mariadb.active, mariadb.job) == ("mariadb.service", "active", "stop")
    assert mariadb.commands == [["/bin/sh", "-c", "a=b"], ["/usr/sbin/mariadbd", "-u", "x"]]
    assert mariadb.commands_before == [["install", "-d", "/run/x"]]
    assert mariadb.files == ["/lib/systemd/system/mariadb.service", "/etc/a.conf", "/etc/b.conf"]
    assert (mariadb.outdated, mariadb.enabled, mariadb.restart, mariadb.stop_timeout) == (
        True, "enabled", "no", "15min")
    assert (mariadb.condition, mariadb.assertion, mariadb.result) == (True, False, "exit-code")
    assert (units["m.service"].load, units["m.service"].files) == ("masked", [])
    assert (units["x@.service"].load, units["x@.service"].result) == ("not-found", "success")


def test_active_lists_only_loaded_and_active_units(
        systemd: Systemd, monkeypatch: pytest.MonkeyPatch) -> None:
    ran = command(monkeypatch, b"a.service loaded active running An active unit\n"
                  b"b.service loaded activating auto-restart start Crashes\n"
                  b"c.service masked active running c.service\nd.service loaded failed failed D\n")
    units = systemd.active(["a.service", "b.service", "x@.service"])
    assert {name: unit[:4] for name, unit in units.items()} == {
        "a.service": ("a.service", "loaded", "active", "running")}
    assert ran[0][-3:] == ["--", "a.service", "b.service"]


def test_unit_is_read_again_if_its_job_ended_meanwhile(
        systemd: Systemd, monkeypatch: pytest.MonkeyPatch) -> None:
    before = b"Id=a.service\nActiveState=inactive\nJob=7\n"
    command(monkeypatch, before, b"", b"Id=a.service\nActiveState=active\nJob=\n")
    unit = systemd.units(["a.service"])["a.service"]
    assert (unit.active, unit.job) == ("active", "")


def test_wrong_number_of_units_is_an_error(
        systemd: Systemd, monkeypatch: pytest.MonkeyPatch) -> None:
    command(monkeypatch, SHOW)
    with pytest.raises(SystemdUnavailable, match="2 units instead of 1"):
        systemd.units(["a.service"])


@pytest.mark.parametrize("name", [
    "", ".", ".service", "x", "x@.service", "@.service", "a b.service", "a/b.service",
    "x" * 300 + ".service", "-x\n.service", "é.service", "*.service"])
def test_invalid_unit_name_is_not_loadable(name: str) -> None:
    assert not _is_loadable(name)


@pytest.mark.parametrize("name", ["kopano-server.service", "x@a\\x2db.service", "-.mount",
                                  "postgresql@15-main.service", "postfix@-.service"])
def test_valid_unit_name_is_loadable(name: str) -> None:
    assert _is_loadable(name)


@pytest.mark.parametrize("message", [
    "Failed to connect to bus: No such file or directory", "",
    "Failed to get properties: Connection reset by peer",
    "Failed to start x.service: Connection timed out",
    "Failed to list jobs: Transport endpoint is not connected"])
def test_unreachable_systemd_is_queried_again(
        systemd: Systemd, monkeypatch: pytest.MonkeyPatch, message: str) -> None:
    monkeypatch.setattr("mailha.node.systemd._RETRY_PAUSE", 0.001)
    ran = command(monkeypatch, failure(message), failure(message), b"SystemState=degraded\n")
    assert systemd.state() == "degraded" and len(ran) == 3
    command(monkeypatch, failure(message))
    with pytest.raises(SystemdUnavailable):
        systemd.state(timeout=0.02)


def test_without_systemctl_nothing_is_tried_again(
        systemd: Systemd, monkeypatch: pytest.MonkeyPatch) -> None:
    ran = command(monkeypatch, ChildMissing("cannot execute 'systemctl'", command=["systemctl"]))
    with pytest.raises(SystemdUnavailable):
        systemd.reload()
    assert len(ran) == 1


def test_no_systemd_at_all_is_reported_at_once(tmp_path: Path) -> None:
    systemd = Systemd(str(tmp_path), timeout=600)
    before = time.monotonic()
    with pytest.raises(SystemdUnavailable, match="not running on this node"):
        systemd.units(["a.service"])
    assert not systemd.running() and time.monotonic() - before < 300


@pytest.mark.parametrize("message, kind", [
    ("Failed to start connect.service: Unit connect.service is masked.", UnitMasked),
    ("Failed to start m.service: Unit m.service not found.", NoSuchUnit),
    ("Failed to start m.service: Transaction for m.service/start is destructive", UnitError)])
def test_a_refusal_is_final(systemd: Systemd, monkeypatch: pytest.MonkeyPatch, message: str,
                            kind: Any) -> None:
    ran = command(monkeypatch, failure(message))
    with pytest.raises(kind, match=message):
        systemd.start("m.service")
    assert len(ran) == 1


def test_unit_that_ended_meanwhile_is_not_an_error(
        systemd: Systemd, monkeypatch: pytest.MonkeyPatch) -> None:
    command(monkeypatch, failure("Failed to kill unit a.service: Unit a.service not loaded."))
    systemd.kill("a.service")
    systemd.reset_failed("a.service")


def test_jobs(systemd: Systemd, monkeypatch: pytest.MonkeyPatch) -> None:
    ran = command(monkeypatch, b"", b"Job=12\nId=a.service\n", b"12 a.service start waiting\n",
                  b"12 a.service start waiting\n", b"")
    job = systemd.start("a.service")
    assert systemd.job_state(job) == "waiting"
    systemd.cancel(job)
    assert ran[0] == ["start", "--no-block", "--", "a.service"]
    assert ran[-1] == ["cancel", job]
    assert systemd.job_state(job) == ""
    systemd.cancel(job)
    assert ran.count(["cancel", job]) == 1
