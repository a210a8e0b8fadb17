# SPDX-License-Identifier: GPL-2.0-or-later
"""Pacemaker kills the agent at any instant, or a client of systemd is killed.

At the timeout, the whole process group of an operation gets SIGKILL. The following stop must find
and end every process, and the next start must work.
"""

from __future__ import annotations

from typing import List

import pytest

from agent_node import Node
from calling import Answer
from waiting import wait_for

pytestmark = pytest.mark.weekly

MANAGERS = ["systemd", "direct"]
FEW = "server dagent ical"


def instants(answer: Answer, count: int, first: float = 0.0) -> List[float]:
    """Return instants, in seconds, spread over the duration of an action.

    They scale with the machine's load. first: the offset of the first instant, in steps.
    """
    return [answer.seconds * (number + first) / count for number in range(count + 1)]


@pytest.mark.parametrize("manager, first", [("systemd", 0.0), ("direct", 0.5)])
def test_stop_cleans_up_after_killed_start(node: Node, manager: str, first: float) -> None:
    whole = node.started(manager=manager)
    node.stopped(manager=manager)
    begun = 0
    # Every 200 ms on an idle machine. The instants of the two managers alternate.
    for number, instant in enumerate(instants(whole, 9, first)):
        killed = node.start(manager=manager, killed_after=instant)
        assert killed.killed or killed.code == 0, str(killed)
        begun += bool(node.living())
        node.stopped(manager=manager)
        assert node.probe(manager=manager).code == 7
        if number % 8 == 7:
            node.started(manager=manager)
            assert node.monitor(10, manager=manager).code == 0
            node.stopped(manager=manager)
    assert begun > 2, "nearly every start was killed before it began anything"


@pytest.mark.parametrize("manager", MANAGERS)
def test_stop_completes_killed_stop(node: Node, manager: str) -> None:
    left = 0
    node.started(manager=manager, services=FEW)
    whole = node.stopped(manager=manager, services=FEW)
    for number, instant in enumerate(instants(whole, 4)[1:]):
        node.started(manager=manager, services=FEW)
        killed = node.stop(manager=manager, services=FEW, killed_after=instant)
        assert killed.killed or killed.code == 0, str(killed)
        left += bool(node.living())
        if number % 2:
            # The monitor may report "not running" only if no process is left.
            answer = node.monitor(manager=manager, services=FEW)
            assert answer.code != 7 or not node.living(), str(answer)
        node.stopped(manager=manager, services=FEW)
        assert node.monitor(manager=manager, services=FEW).code == 7
    assert left, "nearly every stop was done before it was killed"


def test_start_after_killed_stop_restarts_services(node: Node) -> None:
    node.vices("server: slow_stop=0.5", "ical: slow_stop=0.5")
    for unit in ("kopano-ical", "kopano-server"):
        node.started(services=FEW)
        before = node.living()
        stop = node.begin("stop", services=FEW)
        wait_for(f"the end of {unit}", lambda: node.sh(
            f"systemctl show -P ActiveState {unit}") != "active\n")
        stop.kill()
        node.started(services=FEW)
        after = node.living()
        assert not set(after["ical"]) & set(before["ical"])
        assert node.monitor(10, services=FEW).code == 0
        node.stopped(services=FEW)


def test_unit_keeps_stopping_after_systemctl_is_killed(node: Node) -> None:
    node.vices("server: slow_stop=4")
    node.started(services="server")
    client = node.begin_sh("exec systemctl stop kopano-server")
    state = "systemctl show -P ActiveState kopano-server"
    wait_for("the stop", lambda: node.sh(state) == "deactivating\n")
    assert client.kill().killed
    answer = node.probe(services="server")
    assert answer.code == 1 and "deactivating (stop-sigterm)" in answer.reason
    # The stop may be part of a restart, so the monitor waits for its end.
    answer = node.monitor(services="server")
    assert answer.code == 7 and "kopano-server.service is inactive" in answer.reason
    answer = node.stopped(services="server")
    assert "SIGKILL" not in answer.stderr
    assert "Server shutdown complete" in node.log("server")


def test_killed_monitor_leaves_no_files(node: Node) -> None:
    node.started(services=FEW)
    node.vices("*: unresponsive")
    before = node.sh("ls -A /run/mailha/* | sort")
    for instant in (0.01, 0.03, 0.05, 0.1, 0.2, 0.4, 0.8):
        assert node.monitor(10, services=FEW, killed_after=instant).killed
    node.vices()
    assert node.sh("ls -A /run/mailha/* | sort") == before
    assert node.monitor(10, services=FEW).code == 0
    node.stopped(services=FEW)
