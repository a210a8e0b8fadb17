# SPDX-License-Identifier: GPL-2.0-or-later
"""Each fault of the Kopano stand-in, enabled through a file, behaves as its name promises."""

from __future__ import annotations

import socket
import time
from pathlib import Path
from typing import Iterator

import pytest

from kopano_faults import COUNT_DEAD_THREADS, refuse
from standin_machine import Machine
from waiting import wait_for

pytestmark = pytest.mark.tools


@pytest.fixture(scope="module")
def node(image: Path) -> Iterator[Machine]:
    with Machine(image) as machine:
        yield machine


@pytest.fixture(autouse=True)
def fresh(node: Machine) -> None:
    node.reset()


def test_dead_but_exit_0_exits_at_once_without_output(node: Machine) -> None:
    node.vices("ical: dead_but_exit_0")
    process = node.daemon("ical")
    assert process.code() == 0
    assert process.output == "" and node.log("ical") == ""


def test_unresponsive_suppresses_banner_until_disabled(node: Machine) -> None:
    node.serve("server", "dagent")
    node.vices("dagent: unresponsive")
    with node.connect(2003, timeout=1) as connection:
        with pytest.raises(socket.timeout):
            connection.recv(1)
    node.vices()
    with node.connect(2003) as connection:
        assert connection.recv(100).startswith(b"220 ")


def test_ignore_term_leaves_only_sigkill(node: Machine) -> None:
    node.vices("monitor: ignore_term")
    process = node.serve("monitor")["monitor"]
    ignored = node.run(f"awk '/^SigIgn/ {{print $2}}' /proc/{process.pid}/status")
    assert int(ignored, 16) & 1 << 14
    process.kill("TERM")
    assert not process.ended()
    process.kill("KILL")
    assert process.code() == -9


@pytest.mark.parametrize("service", ["gateway", "spooler"])
def test_ignore_term_child_leaves_a_process_of_the_same_executable(
        node: Machine, service: str) -> None:
    node.vices(f"{service}: ignore_term_child")
    process = node.serve(service)[service]
    wait_for("the child", lambda: len(node.pids(service)) == (3 if service == "spooler" else 2))
    process.kill("TERM")
    assert process.code() == 0
    left = node.pids(service)
    assert left and process.pid not in left
    node.run(f"kill -TERM {' '.join(map(str, left))}")
    assert node.pids(service) == left


def test_slow_stop_delays_exit_after_sigterm(node: Machine) -> None:
    node.vices("ical: slow_stop=2")
    process = node.serve("ical")["ical"]
    before = time.monotonic()
    process.kill("TERM")
    assert process.code() == 0
    assert time.monotonic() - before >= 2


@pytest.mark.parametrize("service, port", [("server", 236), ("dagent", 2003)])
def test_hang_on_start_opens_the_port_and_writes_no_pid_file(
        node: Machine, service: str, port: int) -> None:
    node.vices(f"{service}: hang_on_start")
    process = node.daemon(service)
    wait_for("the hang", lambda: "hanging on start" in node.log(service))
    node.connect(port).close()
    assert not node.path(f"/run/kopano/{service}.pid").exists()
    process.kill("TERM")
    assert process.code() == -15


def test_crash_after_dies_of_a_segmentation_fault(node: Machine) -> None:
    node.vices("gateway: crash_after=0.5")
    assert node.daemon("gateway").code() == -11


def test_send_for_leaves_child_after_parent_is_killed(node: Machine) -> None:
    node.vices("spooler: send_for=600")
    process = node.serve("spooler")["spooler"]
    wait_for("three processes", lambda: len(node.pids("spooler")) == 3)
    process.kill("KILL")
    process.code()
    left = node.pids("spooler")
    node.run(f"kill -TERM {' '.join(map(str, left))}")
    assert node.pids("spooler") == left


def test_no_banner_while_all_lmtp_threads_are_busy(node: Machine) -> None:
    with open(node.path("/etc/kopano/dagent.cfg"), "a", encoding="ascii") as file:
        file.write("lmtp_max_threads = 1\n")
    node.serve("server", "dagent")
    with node.connect(2003) as first, node.connect(2003, timeout=1) as second:
        assert first.recv(100).startswith(b"220 ")
        with pytest.raises(socket.timeout):
            second.recv(1)
        first.sendall(b"QUIT\r\n")
        second.settimeout(60)
        assert second.recv(100).startswith(b"220 ")


def dialogue(node: Machine, port: int, *lines: str) -> str:
    """Send all lines, the last of which ends the session, and return all answers."""
    with node.connect(port) as connection, connection.makefile() as answers:
        banner = answers.readline()
        if banner.startswith("421"):
            return banner
        connection.sendall("".join(f"{line}\r\n" for line in lines).encode())
        return banner + answers.read()


@pytest.mark.parametrize("dead", [1, 6])
def test_only_refused_threads_stay_without_the_database(node: Machine, dead: int) -> None:
    node.serve("server")
    node.run(refuse(dead))
    assert int(node.run(COUNT_DEAD_THREADS)) == dead


def test_dead_threads_allow_some_banners_but_no_delivery(node: Machine) -> None:
    node.serve("server", "dagent", "gateway")
    node.run(refuse(6))
    message = ("RCPT TO:<test1@example.com>", "DATA", "Subject: x", "", ".")
    replies = ""
    for _ in range(16):
        replies += dialogue(node, 2003, "LHLO test", *message * 3, "QUIT")
        replies += dialogue(node, 143, "a LOGIN test1 test1", "b LOGOUT")
    for answer in ("220 2.1.5", "421 internal error", "503 5.1.1 User does not exist",
                   "a NO LOGIN wrong username or password"):
        assert answer in replies
    assert node.sql("SELECT COUNT(*) FROM kopano.messages") == "0"


@pytest.mark.parametrize("version, settings, leaks", [
    ("8.7.25", "", False), ("8.7.25", "process_model = thread", False),
    ("8.7.25", "process_model = thread\nplugin_enabled = no", True),
    ("9.0.1", "", True), ("11.0.2", "process_model = fork", False)])
def test_each_421_costs_a_thread_but_no_process(node: Machine, version: str, settings: str,
                                                leaks: bool) -> None:
    with open(node.path("/etc/kopano/dagent.cfg"), "a", encoding="ascii") as file:
        file.write(f"lmtp_max_threads = 2\n{settings}\n")
    release = node.path("/usr/lib/kopano-standin/version")
    before = release.read_text()
    release.write_text(version)
    try:
        dagent = node.daemon("dagent")
        wait_for("the port", lambda: ":2003 " in node.run("ss -ltn"))
    finally:
        release.write_text(before)
    for _ in range(2):
        assert dialogue(node, 2003).startswith("421")
    if not leaks:
        assert dialogue(node, 2003).startswith("421")
        return
    with node.connect(2003, timeout=1) as connection, pytest.raises(socket.timeout):
        connection.recv(1)
    dagent.kill("TERM")
    wait_for("the wait for threads", lambda: "Waiting for 2 " in node.log("dagent"))
    assert not dagent.ended()


def test_server_does_not_exit_while_database_hangs(node: Machine) -> None:
    server = node.serve("server")["server"]
    node.run("pkill -STOP -x mariadbd")
    server.kill("TERM")
    with pytest.raises(socket.timeout):
        node.connect(236, timeout=1).recv(1)
    assert not server.ended()
    node.run("pkill -CONT -x mariadbd")
    assert server.code() == 0


def test_misspelt_fault_is_an_error(node: Machine) -> None:
    node.vices("ical: ignore_trem")
    process = node.daemon("ical")
    assert process.code() == 1
    assert "ignore_trem" in process.output and "Traceback" not in process.output
