# SPDX-License-Identifier: GPL-2.0-or-later
"""Faults after which Kopano was away for minutes longer than it had to be."""

from __future__ import annotations

import pytest
from kopano_node import LMTP, SOCKET, Node, soap

PORT = f"{LMTP[1]:04X}"
HEAD = "  sl  local_address rem_address st tx_queue tr tm->when retrnsmt uid timeout inode\n"


def open_sessions(node: Node, inodes: range, waiting: int = 0) -> None:
    """Let LMTP sessions be open, and so many others wait for the dagent in the kernel."""
    lines = [f"   0: 0A0200C0:{PORT} 0A0200C0:C000 01 0:0 0:0 0 0 0 {inode} 1\n"
             for inode in [*inodes, *[0] * waiting]]
    node.machine.files.put("/proc/net/tcp", (HEAD + "".join(lines)).encode())


@pytest.fixture
def full(node: Node) -> Node:
    """A Kopano into which a Postfix empties its queue: the next session gets no greeting."""
    node.started()
    node.script("dagent", LMTP).mood = "mute"
    open_sessions(node, range(100, 120), waiting=5)
    return node


def test_a_postfix_that_empties_its_queue_does_not_restart_kopano(full: Node) -> None:
    for first in (100, 110, 140):
        open_sessions(full, range(first, first + 20))
        answer = full.monitor(10)
        assert answer.code == 190 and "dagent is busy: 20 LMTP sessions" in answer.reason
        full.machine.clock.sleep(590.0)
    full.script("dagent", LMTP).mood = "closes"
    assert full.monitor(10).code == 0


def test_a_dagent_is_not_busy_with_fewer_sessions_than_it_has_threads(full: Node) -> None:
    full.write("dagent", f"lmtp_listen = {LMTP[0]}:2003\nlmtp_max_threads = 21\n")
    assert "hangs and is killed" in full.monitor(10).log


def test_a_dagent_none_of_whose_sessions_ends_for_ten_minutes_hangs(full: Node) -> None:
    before = full.main("server").pid
    assert full.monitor(10).code == 190
    full.machine.clock.sleep(620.0)
    answer = full.monitor(10)
    assert "dagent hangs and is killed" in answer.log and full.main("server").pid == before


def test_a_database_that_refused_for_five_seconds_costs_no_five_minutes(node: Node) -> None:
    """Kopano never asks again after "Too many connections", and has to be restarted."""
    node.started()
    store = node.script("server", SOCKET).answers
    store[b"<ns:getStore>"] = soap("getStore", er=0x80000007)
    node.script("dagent", LMTP).greeting = b"421 internal error: GetSession failed\r\n"
    assert node.monitor().code == 0
    assert node.monitor(10).code == 190
    begin = node.machine.clock.monotonic()
    while node.monitor().code == 190:
        node.machine.clock.sleep(30.0)
    assert node.monitor().code == 0, "the restart is due once"
    assert 60.0 <= node.machine.clock.monotonic() - begin <= 95.0


def test_a_server_that_found_its_database_again_is_not_asked_any_more(node: Node) -> None:
    node.started()
    store = node.script("server", SOCKET).answers
    healthy = store[b"<ns:getStore>"]
    store[b"<ns:getStore>"] = soap("getStore", er=0x80000007)
    assert node.monitor(20).code == 190 and node.monitor().code == 190
    store[b"<ns:getStore>"] = healthy
    assert node.monitor().code == 0
    node.machine.sockets.connected.clear()
    assert node.monitor().code == 0 and node.machine.sockets.connected == []


def test_spooler_and_server_do_not_wait_for_a_hung_database_one_after_the_other(node: Node) -> None:
    node.started()
    for name in ("spooler", "server"):
        node.main(name).program.ignores_term = True
    answer = node.stop()
    assert answer.code == 0 and 85.0 <= answer.seconds < 95.0


def test_a_server_whose_database_hangs_is_killed_after_a_minute(node: Node) -> None:
    node.started()
    node.main("server").program.ignores_term = True
    answer = node.stop()
    assert answer.code == 0 and 60.0 < answer.seconds < 75.0
    assert "server has not ended in time and is killed" in answer.log
