# SPDX-License-Identifier: GPL-2.0-or-later
"""mailha's client of systemd against real systemd, on a node of the lab.

Each test sends a few lines of Python to the node. They run with the installed library, and print
the result as JSON.
"""

from __future__ import annotations

import json
import textwrap
from typing import Any, Callable

import pytest
from twonode.lab import Lab

pytestmark = pytest.mark.weekly

UNITS = {
    "steady": "[Service]\nExecStart=/bin/sleep infinity\n[Install]\nAlias=other-name.service\n",
    "template@": "[Service]\nExecStart=/bin/sleep infinity\n",
    "notifying": "[Service]\nType=notify\nExecStart=/bin/sleep infinity\n"
                 "TimeoutStartSec=infinity\n",
    "sliced": "[Service]\nSlice=mail-box.slice\nExecStart=/bin/sleep infinity\n",
    "waiting": "[Unit]\nAfter=notifying.service\n[Service]\nExecStart=/bin/sleep infinity\n",
}

PRELUDE = """
import json, sys, time
sys.path.insert(0, "/usr/lib/ocf/lib")
from mailha.node import cgroups, systemd
from mailha.node.machine import Machine
machine = Machine()
manager = systemd.Systemd(timeout=60.0)
def see(name):
    unit = manager.units([name])[name]
    return [unit.name, unit.load, unit.active, unit.sub, unit.job]
def until(condition):
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline, "it did not happen"
        time.sleep(0.05)
def wait_for_job(job):
    until(lambda: not manager.job_state(job))
def report(value):
    print(json.dumps(value))
"""


@pytest.fixture(scope="module")
def lab(make_lab: Callable[..., Lab]) -> Lab:
    """Return a lab whose alice has the units of these tests."""
    lab = make_lab(disks={})
    for name, text in UNITS.items():
        lab.copy_in("alice", f"/etc/systemd/system/{name}.service", text.encode())
    lab.execute("alice", ["sh", "-ec", "cd /etc/systemd/system; ln -s /dev/null hidden.service; "
                          "ln -s steady.service other-name.service; systemctl daemon-reload"],
                timeout=60)
    return lab


@pytest.fixture
def ask(lab: Lab) -> Callable[[str], Any]:
    """Return a function that runs code on alice and returns the value that it reports."""
    def run(code: str) -> Any:
        result = lab.execute("alice", ["python3", "-I", "-c", PRELUDE + textwrap.dedent(code)],
                             timeout=240)
        return json.loads(result.stdout)
    return run


def test_state_of_every_kind_of_unit(ask: Callable[[str], Any]) -> None:
    states = ask("""
        wait_for_job(manager.start("other-name.service"))
        report([see(name) for name in ["steady.service", "other-name.service", "hidden.service",
              "missing.service", "template@.service", "template@1.service", "no name.service",
              "basic.target"]])
    """)
    assert states == [
        ["steady.service", "loaded", "active", "running", ""],
        ["steady.service", "loaded", "active", "running", ""],
        ["hidden.service", "masked", "inactive", "dead", ""],
        ["missing.service", "not-found", "inactive", "dead", ""],
        ["template@.service", "not-found", "inactive", "dead", ""],
        ["template@1.service", "loaded", "inactive", "dead", ""],
        ["no name.service", "not-found", "inactive", "dead", ""],
        ["basic.target", "loaded", "active", "active", ""]]


def test_control_groups_and_commands(ask: Callable[[str], Any]) -> None:
    steady, sliced, members, guessed = ask("""
        for name in ("steady.service", "sliced.service"):
            wait_for_job(manager.start(name))
        steady, sliced = manager.units(["steady.service", "sliced.service"]).values()
        report([[steady.control_group, steady.commands, steady.files, steady.outdated,
               steady.enabled], sliced.control_group,
              machine.cgroups.processes(sliced.control_group),
              machine.cgroups.populated(cgroups.default_path("sliced.service"))])
    """)
    assert steady == ["/system.slice/steady.service", [["/bin/sleep", "infinity"]],
                      ["/etc/systemd/system/steady.service"], False, "enabled"]
    assert sliced == "/mail.slice/mail-box.slice/sliced.service"
    assert len(members) == 1 and guessed is False


def test_active_units_are_listed_by_real_name(ask: Callable[[str], Any]) -> None:
    assert ask("""
        wait_for_job(manager.start("steady.service"))
        wait_for_job(manager.start("template@a\\\\x2db.service"))
        wait_for_job(manager.stop("sliced.service"))
        report(sorted(unit[:4] for unit in manager.active([
            "other-name.service", "steady.service", "template@a\\\\x2db.service", "sliced.service",
            "hidden.service", "missing.service"]).values()))
    """) == [["steady.service", "loaded", "active", "running"],
             ["template@a\\x2db.service", "loaded", "active", "running"]]


def test_refusals_raise_specific_errors(ask: Callable[[str], Any]) -> None:
    assert ask("""
        def refusal(call):
            try:
                return call()
            except systemd.UnitError as error:
                return type(error).__name__
        manager.reset_failed("missing.service")
        report([refusal(lambda: manager.start("hidden.service")),
              refusal(lambda: manager.start("missing.service")),
              refusal(lambda: manager.kill("missing.service")),
              refusal(lambda: manager.kill("hidden.service"))])
    """) == ["UnitMasked", "NoSuchUnit", None, None]


def test_job_that_waits_for_another_can_be_cancelled(ask: Callable[[str], Any]) -> None:
    states = ask("""
        first = manager.start("notifying.service")
        until(lambda: manager.job_state(first) == "running")
        second = manager.start("waiting.service")
        seen = [see("notifying.service"), see("waiting.service"), manager.job_state(second)]
        for job in (second, first, second):
            manager.cancel(job)
        seen.append([manager.job_state(first), manager.job_state(second)])
        wait_for_job(manager.stop("notifying.service"))
        report(seen)
    """)
    assert states == [["notifying.service", "loaded", "activating", "start", "start"],
                      ["waiting.service", "loaded", "inactive", "dead", "start"], "waiting",
                      ["", ""]]


def test_guard_counts_deaths_but_not_restarts_by_hand(ask: Callable[[str], Any]) -> None:
    """The service runs with the guard of release 1.5, and gets the new one without a restart."""
    kept_pid, deaths = ask("""
        import subprocess
        from mailha.services import guards, records
        from mailha.services.service import Service
        def systemctl(*words):
            return subprocess.check_output(["systemctl", *words], text=True).strip()
        def pid():
            return systemctl("show", "-P", "MainPID", service.unit)
        def is_back(old):
            return see(service.unit)[2] == "active" and pid() not in ("0", old)
        service = Service("alone", "template@guarded.service", alone=True)
        old = guards.text("mail", service).replace(guards._LIMIT_OF_DEATHS, guards._LIMIT_OF_STARTS)
        guards.write(machine, service.unit, old)
        machine.files.make_directory(records.path_of("mail").rpartition("/")[0])
        machine.files.write_atomic(records.path_of("mail"), b"")
        manager.reload()
        systemctl("start", service.unit)
        first = pid()
        guards.renew(machine, [service], 60)
        kept_pid = pid() == first
        for _ in range(7):
            systemctl("restart", service.unit)
        deaths = 0
        while see(service.unit)[2] != "failed" and deaths < 9:
            victim, deaths = pid(), deaths + 1
            subprocess.check_call(["kill", "-KILL", victim])
            until(lambda: is_back(victim) or see(service.unit)[2] == "failed")
        report([kept_pid, deaths])
    """)
    assert kept_pid and deaths == 5
