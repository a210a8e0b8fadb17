# SPDX-License-Identifier: GPL-2.0-or-later
"""Faults that used to keep Kopano down for minutes longer than necessary."""

from __future__ import annotations

import itertools
from typing import Collection

import pytest
from hangs import monitor_until_hung
from kopano_node import DATABASE, LMTP, NO_SESSION, SOCKET, Node, soap

PORT = f"{LMTP[1]:04X}"
HEAD = "  sl  local_address rem_address st tx_queue tr tm->when retrnsmt uid timeout inode\n"


def open_sessions(node: Node, inodes: range, waiting: int = 0) -> None:
    """Simulate open LMTP sessions, and connections that wait in the dagent's accept queue."""
    lines = [f"   0: 0A0200C0:{PORT} 0A0200C0:C000 01 0:0 0:0 0 0 0 {inode} 1\n"
             for inode in [*inodes, *[0] * waiting]]
    node.machine.files.put("/proc/net/tcp", (HEAD + "".join(lines)).encode())
    node.machine.sockets.waiting[LMTP] = waiting


@pytest.fixture
def full(node: Node) -> Node:
    """A Kopano that is busy with Postfix's queue: the next session gets no banner."""
    node.started()
    node.script("dagent", LMTP).mode = "unresponsive"
    open_sessions(node, range(100, 120), waiting=5)
    return node


def test_flushed_postfix_queue_does_not_restart_kopano(full: Node) -> None:
    for first in (100, 110, 140):
        open_sessions(full, range(first, first + 20))
        answer = full.monitor(10)
        assert answer.code == 190 and "dagent is busy: 20 LMTP sessions" in answer.reason
        full.machine.clock.sleep(590.0)
    full.script("dagent", LMTP).mode = "closes"
    assert full.monitor(10).code == 0


def test_dagent_with_free_threads_is_not_busy(full: Node) -> None:
    full.write("dagent", f"lmtp_listen = {LMTP[0]}:2003\nlmtp_max_threads = 21\n")
    assert "is hung; killing it" in monitor_until_hung(full).log


def test_dagent_hangs_if_no_session_ends_for_ten_minutes(full: Node) -> None:
    before = full.main("server").pid
    assert full.monitor(10).code == 190
    full.machine.clock.sleep(620.0)
    answer = monitor_until_hung(full)
    assert "dagent is hung; killing it" in answer.log and full.main("server").pid == before


@pytest.mark.parametrize("setting, sessions", [
    ("", 20), ("lmtp_max_threads = 0", 20), ("process_model = single", 1)])
def test_depth_0_leaves_a_busy_dagent_alone(full: Node, setting: str, sessions: int) -> None:
    full.write("dagent", f"lmtp_listen = {LMTP[0]}:2003\n{setting}\n")
    open_sessions(full, range(100, 100 + sessions), waiting=5)
    full.machine.sockets.connected.clear()
    assert full.monitor().code == 0 and full.machine.sockets.connected == []
    assert "dagent is busy" in full.monitor(10).reason


@pytest.mark.parametrize("level, code", [(0, 0), (10, 190)])
def test_busy_dagent_between_two_sessions_is_not_killed(full: Node, level: int, code: int) -> None:
    before = full.main("dagent").pid
    open_sessions(full, range(101, 120), waiting=5)
    full.machine.clock.after(15.0, lambda: open_sessions(full, range(101, 121), waiting=4))
    assert full.monitor(level).code == code and full.main("dagent").pid == before


# The dagent loses a thread with each 421

@pytest.fixture
def leaked(node: Node) -> Node:
    """A dagent that has no session and accepts none, until it is killed."""
    node.started()
    lmtp, kill = node.script("dagent", LMTP), node.machine.systemd.kill
    lmtp.mode = "unresponsive"
    open_sessions(node, range(0), waiting=3)

    def kill_and_recover(unit: str, **options: float) -> None:
        kill(unit, **options)
        lmtp.mode = "closes"
        open_sessions(node, range(0))

    node.machine.systemd.kill = kill_and_recover  # type: ignore[method-assign,assignment]
    return node


def test_dagent_without_threads_is_killed_at_depth_0(leaked: Node) -> None:
    server, dagent = leaked.main("server").pid, leaked.main("dagent").pid
    answer = leaked.monitor()
    assert answer.code == 0 and "dagent is hung; killing it" in answer.log
    assert leaked.main("server").pid == server and leaked.main("dagent").pid != dagent


def test_newly_connected_client_is_not_a_fault(leaked: Node) -> None:
    leaked.script("dagent", LMTP).mode = "closes"
    answer = leaked.monitor()
    assert (answer.code, answer.log) == (0, "") and answer.seconds < 1.0


def test_depth_0_tolerates_a_dagent_that_waits_for_its_server(leaked: Node) -> None:
    leaked.machine.clock.after(1.0, lambda: open_sessions(leaked, range(100, 104)))
    answer = leaked.monitor()
    assert (answer.code, answer.log) == (0, "")


def test_dagent_is_not_restarted_before_the_database_is_back(leaked: Node) -> None:
    """The new one would lose its threads, too."""
    before = leaked.main("dagent").pid
    leaked.lose_database()
    answer = leaked.monitor()
    assert answer.code == 190 and "cannot be reached" in answer.reason
    assert leaked.main("dagent").pid == before
    leaked.regain_database()
    assert leaked.monitor().code == 0 and leaked.main("dagent").pid != before


def test_stop_does_not_wait_30_s_for_lost_dagent_threads(node: Node) -> None:
    node.started()
    node.main("dagent").program.term_takes = 30.0
    answer = node.stop()
    assert answer.code == 0 and answer.seconds < 8.0


# The server loses each thread whose database connection was refused

def kill_threads(node: Node, dead: Collection[int]) -> None:
    """Simulate 8 threads that take the calls in turn. dead: the threads without a database."""
    answers, turns = node.script("server", SOCKET).answers, itertools.cycle(range(8))
    healthy = dict(answers)

    def answer(request: bytes) -> bytes:
        if next(turns) in dead and b"<ns:getStore>" in request:
            return soap("getStore", er=0x80000007)
        return next(reply for call, reply in healthy.items() if call in request)

    answers.update(dict.fromkeys(healthy, answer))


def fail_stores(node: Node, failing: Collection[int]) -> None:
    """Make the getStore calls with these numbers fail, counted from now."""
    numbers = itertools.count()
    node.script("server", SOCKET).answers[b"<ns:getStore>"] = lambda request: soap(
        "getStore", er=0x80000007 if next(numbers) in failing else 0)


@pytest.mark.parametrize("dead", [range(2, 8), *([number] for number in range(8))])
def test_server_with_some_dead_threads_is_restarted(node: Node, dead: Collection[int]) -> None:
    node.started()
    kill_threads(node, dead)
    codes = [node.monitor(10).code]
    for _ in range(2):
        node.machine.clock.sleep(30.0)
        codes.append(node.monitor().code)
    assert codes == [190, 190, 1]


@pytest.mark.parametrize("level", [0, 10, 20])
def test_one_clean_sample_does_not_clear_the_fault(node: Node, level: int) -> None:
    node.started()
    fail_stores(node, [0])
    assert node.monitor(10).code == 190
    node.machine.clock.sleep(60.0)
    fail_stores(node, [59])
    assert node.monitor(level).code == 1


def test_slow_server_is_not_restarted(node: Node) -> None:
    node.started()
    node.script("server", SOCKET).delay = 0.5
    for _ in range(3):
        assert node.monitor(10).code == 0 and node.monitor().code == 0
        node.machine.clock.sleep(120.0)


def test_timeout_neither_confirms_nor_clears_the_fault(node: Node) -> None:
    node.started()
    kill_threads(node, [3])
    assert node.monitor(10).code == 190
    node.machine.clock.sleep(60.0)
    node.script("server", SOCKET).mode = "unresponsive"
    assert node.monitor().code == 0
    node.script("server", SOCKET).mode = "answers"
    assert node.monitor().code == 1


def test_grace_period_restarts_if_depth_0_finds_the_database_down(node: Node) -> None:
    """A start without the database would fail, and ban the node."""
    node.started()
    kill_threads(node, [3])
    assert node.monitor(10).code == 190
    node.machine.clock.sleep(60.0)
    node.database.program.listens[DATABASE].mode = "refuses"
    assert node.monitor().code == 190
    node.database.program.listens[DATABASE].mode = "answers"
    assert node.monitor(10).code == 190


def test_restarted_server_gets_a_new_grace_period(node: Node) -> None:
    node.started()
    kill_threads(node, [3])
    assert node.monitor(10).code == 190
    node.machine.clock.sleep(60.0)
    node.stops()
    assert node.started().monitor(10).code == 190


def test_monitor_does_not_use_up_the_dagent_threads(node: Node) -> None:
    node.started()
    kill_threads(node, range(2, 8))
    node.script("dagent", LMTP).banner = NO_SESSION
    node.machine.sockets.connected.clear()
    assert node.monitor(10).code == 190
    assert node.machine.sockets.connected.count(LMTP) == 1


def test_brief_database_refusal_causes_a_restart_within_95_s(node: Node) -> None:
    """Kopano never reconnects after "Too many connections", so it must be restarted."""
    node.started()
    store = node.script("server", SOCKET).answers
    store[b"<ns:getStore>"] = soap("getStore", er=0x80000007)
    node.script("dagent", LMTP).banner = b"421 internal error: GetSession failed\r\n"
    assert node.monitor().code == 0
    assert node.monitor(10).code == 190
    begin = node.machine.clock.monotonic()
    while node.monitor().code == 190:
        node.machine.clock.sleep(30.0)
    assert node.monitor().code == 0, "the restart is requested only once"
    assert 60.0 <= node.machine.clock.monotonic() - begin <= 95.0


def test_depth_0_stops_probing_a_recovered_server(node: Node) -> None:
    node.started()
    store = node.script("server", SOCKET).answers
    healthy = store[b"<ns:getStore>"]
    store[b"<ns:getStore>"] = soap("getStore", er=0x80000007)
    assert node.monitor(20).code == 190 and node.monitor().code == 190
    store[b"<ns:getStore>"] = healthy
    assert node.monitor().code == 0
    node.machine.sockets.connected.clear()
    assert node.monitor().code == 0 and node.machine.sockets.connected == []


def test_spooler_and_server_wait_for_a_hung_database_in_parallel(node: Node) -> None:
    node.started()
    for name in ("spooler", "server"):
        node.main(name).program.ignores_term = True
    answer = node.stop()
    assert answer.code == 0 and 85.0 <= answer.seconds < 95.0


def test_server_whose_database_hangs_is_killed_after_a_minute(node: Node) -> None:
    node.started()
    node.main("server").program.ignores_term = True
    answer = node.stop()
    assert answer.code == 0 and 60.0 < answer.seconds < 75.0
    assert "server did not stop in time; sending SIGKILL" in answer.log
