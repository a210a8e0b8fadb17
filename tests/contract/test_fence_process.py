# SPDX-License-Identifier: GPL-2.0-or-later
"""A fence agent as a process: it exits in time whatever hangs, and closes its session."""

from __future__ import annotations

import os
import pty
import signal
import subprocess
import time
from pathlib import Path

import pytest

CHECKOUT = Path(__file__).resolve().parents[2]

LIMIT = 60.0
"""Seconds after which a test fails. A passing test does not wait that long."""

OFF = "ip=192.0.2.7\naction=off\nnodename=bob\n"


def make(directory, body="pass", seconds=5.0, more=""):
    """Return an executable fence agent whose connect() runs the Python code in `body`."""
    lines = "".join(f"    {line}\n" for line in body.splitlines())
    path = directory / "fence_test"
    path.write_text(f"""#!/usr/bin/python3 -I
import os, sys, time
sys.path.insert(0, {str(CHECKOUT / "lib")!r})
from mailha.fencing import deadline, fence_ipmi, run, transition
from mailha.fencing.declaration import FenceAgent
from mailha.fencing.failures import PowerCommandRefused
deadline.ACTION_TIMEOUT = deadline.READ_TIMEOUT = {seconds}
deadline.RESERVED_TIME = 0.1
transition.OFF_READING_INTERVAL = 0.05
{more}
class Session:
    def is_on(self): return False
    def poll_power(self): return None
    def set_power(self, on): pass
    def close(self): open({str(directory / "closed")!r}, "w").close()
def connect(settings):
{lines}    return Session()
run.main(FenceAgent("fence_test", short="s", long="l", vendor_url="", connect=connect,
                    options=fence_ipmi.OPTIONS))
""")
    path.chmod(0o755)
    return path


def run(*command, given=OFF, **more):
    return subprocess.run(command, **{
        "input": given, "env": {}, "timeout": LIMIT, "text": True, "stdout": subprocess.PIPE,
        "stderr": subprocess.PIPE, **more})


def start(agent, given=OFF):
    """Start an agent, give it its definition, and return it."""
    child = subprocess.Popen([agent], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env={},
                             stderr=subprocess.PIPE, text=True)
    child.stdin.write(given)
    child.stdin.close()
    child.stdin = None
    return child


def wait_for(path):
    until = time.monotonic() + LIMIT
    while not path.exists():
        assert time.monotonic() < until, f"{path} did not appear"
        time.sleep(0.01)


@pytest.mark.parametrize("body", [
    "time.sleep(1000)", "import threading\nthreading.Event().wait()", "while True:\n    pass"],
    ids=["sleep", "event", "spins"])
def test_hung_agent_exits_at_its_deadline(tmp_path, body):
    # On a busy machine, the agent may need more than its time to reach the body. So the imports do
    # not count, and the ordinary deadline cannot expire before the alarm.
    only_alarm = f"run.loading.start_time = time.monotonic\ndeadline.RESERVED_TIME = -{LIMIT}"
    result = run(make(tmp_path, body, seconds=0.4, more=only_alarm))
    assert (result.returncode, result.stdout) == (1, "")
    assert result.stderr.startswith("off at 192.0.2.7 timed out after ")
    assert "the agent was blocked" in result.stderr


@pytest.mark.parametrize("set_power, code, reason", [
    ("pass", 0, ""), ("raise PowerCommandRefused('192.0.2.7 refuses')", 1, "192.0.2.7 refuses\n")])
def test_hanging_logout_does_not_change_the_result(tmp_path, set_power, code, reason):
    result = run(make(tmp_path, f"def refuse(self, on):\n    {set_power}\n"
                      "Session.set_power = refuse\n"
                      "Session.close = lambda self: time.sleep(1000)", seconds=3.0))
    assert (result.returncode, result.stderr) == (code, reason)


def test_reboot_succeeds_if_power_on_hangs(tmp_path):
    result = run(make(tmp_path, "Session.set_power = lambda self, on: on and time.sleep(1000)",
                      seconds=3.0, more="transition.POWER_ON_TIMEOUT = 1.0"),
                 given=OFF.replace("off", "reboot"))
    assert (result.returncode, result.stdout) == (0, "Success: Powered OFF\n")


def test_sigterm_closes_the_session(tmp_path):
    ready = tmp_path / "ready"
    child = start(make(tmp_path, f"""
def is_on(self):
    open({str(ready)!r}, "w").close()
    while True:     # a signal that arrives just before a sleep is handled only after it
        time.sleep(0.1)
Session.is_on = is_on""", seconds=LIMIT))
    wait_for(ready)
    child.send_signal(signal.SIGTERM)
    assert child.communicate(timeout=LIMIT) == (
        "", "off was interrupted by signal 15 before it finished\n")
    assert child.returncode == 1 and (tmp_path / "closed").exists()


def test_reading_stdin_times_out(tmp_path):
    reader, writer = os.pipe()
    try:
        result = run(make(tmp_path, more="run._STDIN_TIMEOUT = 0.3"), given=None, stdin=reader)
    finally:
        os.close(reader)
        os.close(writer)
    assert (result.returncode, result.stdout) == (1, "") and "stdin" in result.stderr


def test_reading_a_terminal_has_no_timeout(tmp_path):
    agent = make(tmp_path, seconds=3.0, more="run._STDIN_TIMEOUT = 0.3")
    ours, theirs = pty.openpty()
    child = subprocess.Popen([agent], stdin=theirs, stdout=subprocess.PIPE, env={}, text=True,
                             stderr=subprocess.PIPE)
    os.close(theirs)
    os.write(ours, b"ip=192.0.2.7\n")
    with pytest.raises(subprocess.TimeoutExpired):
        child.wait(0.6)
    os.write(ours, b"action=off\n\x04")
    stdout, stderr = child.communicate(timeout=LIMIT)
    os.close(ours)
    assert (child.returncode, stdout) == (0, "Success: Powered OFF\n")
    assert stderr.startswith("INFO: reading name=value lines from the terminal")
    assert stderr.count("\n") == 1


@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-", ">/dev/full"])
def test_a_closed_or_full_descriptor_changes_nothing(tmp_path, closed):
    result = run("/bin/sh", "-c", f"exec {make(tmp_path)} -a 192.0.2.7 -o off {closed}")
    assert (result.returncode, result.stderr) == (0, "")
    assert result.stdout == ("" if " >" in f" {closed}" else "Success: Powered OFF\n")


def test_no_secret_is_in_the_arguments_or_the_environment(tmp_path):
    ready, go_on = tmp_path / "ready", tmp_path / "go"
    child = start(make(tmp_path, f"""
settings.secret("password")
open({str(ready)!r}, "w").close()
while not os.path.exists({str(go_on)!r}):
    time.sleep(0.01)""", seconds=LIMIT), OFF + "password=sesame-hidden\n")
    wait_for(ready)
    seen = b"".join(Path(f"/proc/{child.pid}/{name}").read_bytes()
                    for name in ("cmdline", "environ"))
    go_on.touch()
    assert child.communicate(timeout=LIMIT) == ("Success: Powered OFF\n", "")
    assert b"fence_test" in seen and b"sesame-hidden" not in seen
