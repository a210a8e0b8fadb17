# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent while systemd reloads, has a blocked job queue, or does not respond."""

from __future__ import annotations

import contextlib
from typing import Iterator

from agent_node import Node
from waiting import wait_for

FEW = "server dagent ical"

# A unit whose start or stop blocks while a file exists.
BLOCKER = """[Service]
Type=oneshot
RemainAfterExit=yes
TimeoutStartSec=infinity
TimeoutStopSec=infinity
ExecStart=/bin/sh -c 'while [ -e /run/block-start ]; do sleep 0.1; done'
ExecStop=/bin/sh -c 'while [ -e /run/block-stop ]; do sleep 0.1; done'
"""

# Replaces both sockets of systemd, accepts every connection, and never replies.
UNRESPONSIVE = """exec python3 -c "
import select, socket
taken = []
for path in ('/run/systemd/private', '/run/dbus/system_bus_socket'):
    taken.append(socket.socket(socket.AF_UNIX))
    taken[-1].bind(path)
    taken[-1].listen(100)
open('/run/unresponsive', 'w').close()
while True:
    for ready in select.select(taken[:2], [], [])[0]:
        taken.append(ready.accept()[0])
" """


@contextlib.contextmanager
def systemd_gone(node: Node, how: str) -> Iterator[None]:
    """Make systemd unreachable: move its sockets away, or replace them with unresponsive ones.

    SIGSTOP has no effect on PID 1.
    """
    sockets = ("/run/systemd/private", "/run/dbus/system_bus_socket")
    node.sh("".join(f"mv {path} {path}.away; " for path in sockets) + "rm -f /run/unresponsive")
    listener = node.begin_sh(UNRESPONSIVE, timeout=200) if how == "unresponsive" else None
    try:
        if listener:
            wait_for("the sockets",
                     lambda: node.sh("ls /run/unresponsive 2>&1 || :") == "/run/unresponsive\n")
        yield
    finally:
        if listener:
            node.sh("pkill -f 'taken[.]append'")
            listener.answer()
        node.sh("".join(f"mv {path}.away {path}; " for path in sockets))


def test_actions_survive_daemon_reexec(node: Node) -> None:
    node.started(services=FEW)
    storm = node.begin_sh("rm -f /run/calm; until [ -e /run/calm ]; do"
                          " systemctl daemon-reexec || :; sleep 0.5; done", timeout=120)
    try:
        for level in [0, 0, 10] * 2:
            answer = node.monitor(level, services=FEW)
            assert answer.code == 0, str(answer)
        node.stopped(services=FEW)
        node.started(services=FEW)
    finally:
        node.sh("touch /run/calm")
        storm.answer()
    node.stopped(services=FEW)


def test_start_cancels_job_that_stays_queued(node: Node) -> None:
    with node.unit("blocker", BLOCKER), node.drop_in("ical", "[Unit]\nAfter=blocker.service"):
        node.sh("touch /run/block-start; systemctl start --no-block blocker")
        answer = node.start(services="server ical", timeout=20)
        assert answer.code == 1 and 14 < answer.seconds < 20
        assert "ical: its start job is still queued in systemd" in answer.reason
        assert node.jobs() == "" and node.pids("ical") == []
        # The start waits less long for an optional service.
        answer = node.start(services="server ical", optional_services="ical", timeout=20)
        assert answer.code == 0 and "its start job is still queued" in answer.stderr
        node.stopped(services="server ical")
        node.sh("rm /run/block-start")
        wait_for("the blocker", lambda: node.sh("systemctl is-active blocker || :") == "active\n")
        assert node.living() == {}


def test_stop_cancels_job_of_killed_start(node: Node) -> None:
    with node.unit("blocker", BLOCKER), node.drop_in("ical", "[Unit]\nAfter=blocker.service"):
        node.sh("touch /run/block-start; systemctl start --no-block blocker")
        start = node.begin("start", services="server ical")
        wait_for("the queued job", lambda: "kopano-ical" in node.jobs())
        assert start.kill().killed and "kopano-ical" in node.jobs()
        node.stopped(services="server ical")
        node.sh("rm /run/block-start")
        wait_for("the blocker", lambda: node.sh("systemctl is-active blocker || :") == "active\n")
        assert node.living() == {}


def test_start_continues_when_queue_is_unblocked(node: Node) -> None:
    with node.unit("blocker", BLOCKER), node.drop_in("ical", "[Unit]\nAfter=blocker.service"):
        node.sh("touch /run/block-start; systemctl start --no-block blocker")
        start = node.begin("start", services="server ical")
        wait_for("the queued job", lambda: "kopano-ical" in node.jobs())
        node.sh("rm /run/block-start")
        assert start.answer().code == 0
        assert node.monitor(10, services="server ical").code == 0
        node.stopped(services="server ical")


def test_stop_does_not_deadlock_with_job_queue(node: Node) -> None:
    """At a shutdown, the units' stop jobs wait for Pacemaker, which waits for the agent."""
    node.started(services=FEW)
    with node.unit("blocker", BLOCKER), node.drop_in("server", "[Unit]\nBefore=blocker.service"):
        node.sh("touch /run/block-stop; systemctl start blocker; systemctl stop --no-block blocker")
        answer = node.stop(services=FEW, timeout=30)
        assert answer.code == 0 and answer.seconds < 15, str(answer)
        assert node.living() == {} and "SIGKILL" not in answer.stderr
        assert "Server shutdown complete" in node.log("server")
        assert node.monitor(services=FEW).code in (1, 7)
        node.sh("rm /run/block-stop")
        wait_for("the end of the queue", lambda: node.jobs() == "")
    node.started(services=FEW)
    node.stopped(services=FEW)


def test_start_works_while_foreign_stop_job_is_queued(node: Node) -> None:
    with node.unit("blocker", BLOCKER):
        node.sh("touch /run/block-stop; systemctl start blocker")
        # This looks like a shutdown in systemd: its job is queued, and waits for the blocker.
        with node.unit("leaving", "[Unit]\nDefaultDependencies=no\nAfter=blocker.service\n"
                                  "Conflicts=blocker.service\n[Service]\nExecStart=/bin/true\n"):
            node.sh("systemctl start --no-block leaving")
            assert "stop" in node.sh("systemctl list-jobs --no-legend --plain")
            node.started(services="server")
            node.stopped(services="server")
            node.sh("rm /run/block-stop")


def test_monitor_and_stop_work_if_systemd_hangs(node: Node) -> None:
    services = "server ical"
    node.started(services=services)
    with systemd_gone(node, "unresponsive"):
        answer = node.monitor(10, services=services, timeout=5)
        assert answer.code == 0 and answer.seconds < 5, str(answer)
        node.kill(*node.pids("server"))
        wait_for("its exit", lambda: not node.pids("server"))
        answer = node.start(services=services, timeout=5)
        assert answer.code == 1 and answer.seconds < 5 and "systemd" in answer.reason
        answer = node.stop(services=services, timeout=12)
        assert answer.code == 0 and answer.seconds < 11 and "SIGKILL" not in answer.stderr
        assert node.living() == {}
    assert node.monitor(services=services).code == 7
    node.started(services=services)
    node.stopped(services=services)


def test_monitor_and_stop_work_if_systemd_is_unreachable(node: Node) -> None:
    services = "server ical"
    node.started(services=services)
    with systemd_gone(node, "away"):
        assert node.monitor(services=services, timeout=5).code == 0
        answer = node.stop(services=services, timeout=12)
        assert answer.code == 0 and answer.seconds < 11 and "SIGKILL" not in answer.stderr
        assert node.living() == {} and "Server shutdown complete" in node.log("server")
        assert node.monitor(services=services, timeout=5).code == 7
        answer = node.start(services=services, timeout=5)
        assert answer.code == 1 and answer.seconds < 5 and "systemd" in answer.reason
        assert node.living() == {} and node.marks() == ""


def test_monitor_detects_manual_stop_and_accepts_restart(node: Node) -> None:
    node.started(services=FEW)
    node.sh("systemctl restart kopano-server")
    wait_for("the server", lambda: node.monitor(10, services=FEW).code == 0)
    node.sh("systemctl stop kopano-ical")
    answer = node.monitor(services=FEW)
    assert answer.code == 1 and "kopano-ical.service is inactive" in answer.reason
    node.sh("systemctl stop kopano-server kopano-dagent")
    assert node.monitor(services=FEW).code == 7
    node.stopped(services=FEW)
