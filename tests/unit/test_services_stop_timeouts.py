# SPDX-License-Identifier: GPL-2.0-or-later
"""A service that hangs costs a stop seconds, and what writes data has the time that it needs.

Mail is away for as long as a stop lasts: a changeover begins with one.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path

import bluemind_node
import cyrus_instance
import pytest
from fake_programs import KILL, Running
from kopano_node import Node

from mailha.node.cgroups import default_path


@pytest.fixture
def cyrus(tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
          ) -> cyrus_instance.Node:
    """A node with two instances, both of which run."""
    node = cyrus_instance.Node(tmp_path, capfd)
    cyrus_instance.prepare(monkeypatch, node)
    return node.started()


def killed(where: Node | bluemind_node.Node | cyrus_instance.Node) -> list[int | str]:
    """Return the numbers of the processes, and the units, that were killed."""
    by_systemd = [call[1] for call in where.machine.systemd.calls if call[0] == "kill"]
    return [pid for pid, number in where.machine.processes.signals if number == KILL] + by_systemd


def test_a_frozen_server_is_woken_before_those_that_wait_for_it_are_told(node: Node) -> None:
    """kopano-spooler and kopano-monitor do not end while kopano-server hangs: 262 s."""
    node.started()
    node.main("server").state = "T"
    for name in ("spooler", "monitor"):
        node.main(name).program.waits_for = "/usr/sbin/kopano-server"
    answer = node.stop()
    assert answer.code == 0 and answer.seconds < 5.0
    assert killed(node) == []


@pytest.mark.parametrize("name, least, most", [
    ("gateway", 2.0, 5.0), ("dagent", 4.0, 8.0), ("spooler", 60.0, 80.0)])
def test_a_service_of_kopano_that_hangs_is_killed_after_its_own_time(
        node: Node, name: str, least: float, most: float) -> None:
    node.started()
    node.main(name).program.ignores_term = True
    node.main("server").program.term_takes = 5.0
    answer = node.stop()
    assert answer.code == 0 and least < answer.seconds - 5.0 < most
    assert f"{name} did not stop in time; sending SIGKILL" in answer.log


def test_a_server_that_upgrades_its_database_has_all_the_time(node: Node) -> None:
    node.started()
    node.main("gateway").program.ignores_term = True
    server = node.main("server")
    server.program.term_takes = 450.0
    node.machine.files.put(f"/proc/{server.pid}/root/tmp/kopano-upgrade-lock", b"")
    assert node.stop().code == 0
    assert "kopano-gateway.service" in killed(node)
    assert "kopano-server.service" not in killed(node)


def test_what_upgrades_or_recovers_the_data_of_bluemind_has_all_the_time(
        mailnode: bluemind_node.Node) -> None:
    mailnode.started()
    mailnode.main("eas").program.ignores_term = True
    for name in ("core", "postgresql"):
        mailnode.main(name).program.term_takes = 100.0
    answer = mailnode.stop()
    assert answer.code == 0 and 200.0 < answer.seconds < 240.0
    units = {each for each in killed(mailnode) if isinstance(each, str)}
    assert units == {"bm-eas.service"}


def worker(cyrus: cyrus_instance.Node, program: str = "imapd") -> Running:
    """Return a process of the first instance."""
    return next(each for each in cyrus.machine.processes.table.values()
                if each.cgroup == default_path(cyrus.one.unit)
                and each.program.executable.endswith("/" + program))


def test_a_master_of_cyrus_that_stays_without_children(cyrus: cyrus_instance.Node) -> None:
    """It burns a core for ever, cyrusimap/cyrus-imapd issue 5309: 255 s."""
    worker(cyrus, "master").program.ignores_term = True
    begin = cyrus.machine.clock.monotonic()
    assert cyrus.stop().code == 0
    assert cyrus.machine.clock.monotonic() - begin < 8.0
    assert cyrus.alive(cyrus.one) == []


def test_a_frozen_worker_of_cyrus_is_woken(cyrus: cyrus_instance.Node) -> None:
    worker(cyrus).state = "T"
    begin = cyrus.machine.clock.monotonic()
    assert cyrus.stop().code == 0
    assert cyrus.machine.clock.monotonic() - begin < 3.0
    assert killed(cyrus) == []


def test_a_worker_of_cyrus_that_still_writes_is_not_killed_nor_is_its_master(
        cyrus: cyrus_instance.Node) -> None:
    worker(cyrus).program.term_takes = 60.0
    worker(cyrus, "master").program.term_takes = 60.5
    assert cyrus.stop().code == 0
    assert killed(cyrus) == []


def wait_for_disk(node: Node, name: str, turns: int = 7) -> None:
    """Let a thread of a service wait in the kernel, after it has run so many times."""
    its = node.main(name)
    its.state, its.program.unkillable, its.program.ignores_term = "D", True, True
    node.machine.files.put(
        f"/proc/{its.pid}/task/{its.pid + 1000}/status",
        b"Name:\tx\nState:\tD (disk sleep)\nvoluntary_ctxt_switches:\t%d\n" % turns)


@pytest.mark.parametrize("storage, least, most", [
    ({}, 120.0, 135.0),
    ({"/sys/class/iscsi_session/session1/recovery_tmo": b"15\n"}, 120.0, 135.0),
    ({"/sys/class/iscsi_session/session1/recovery_tmo": b"200\n"}, 200.0, 215.0),
    ({"/sys/block/dm-0/dm/uuid": b"mpath-3600a0b8\n"}, 500.0, 600.0)])
def test_a_hanging_disk_delays_the_fencing_no_longer_than_the_storage_may_take(
        node: Node, storage: dict[str, bytes], least: float, most: float) -> None:
    node.started()
    for path, content in storage.items():
        node.machine.files.put(path, content)
    for name in ("spooler", "server"):
        wait_for_disk(node, name)
    answer = node.stop()
    assert answer.code == 1 and "the node must be fenced" in answer.reason
    assert least < answer.seconds < most


def test_a_stop_does_not_wait_again_for_a_disk_that_the_monitor_has_given_up(node: Node) -> None:
    node.started()
    node.machine.children.hanging.add("check_all")
    while node.monitor(level=10).code == 190:
        pass
    wait_for_disk(node, "server")
    answer = node.stop()
    assert answer.code == 1 and "state D" in answer.reason and answer.seconds < 25.0


def test_what_waits_for_a_server_on_a_dead_disk_does_not_get_all_its_time(node: Node) -> None:
    """The spooler sleeps until its database answers, and held the failover up for 75 s."""
    node.started()
    node.machine.children.hanging.add("check_all")
    while node.monitor(level=10).code == 190:
        pass
    node.main("spooler").program.ignores_term = True
    answer = node.stop()
    assert answer.code == 0 and answer.seconds < 15.0


def test_an_upgrade_on_a_slow_disk_is_not_taken_for_one_that_hangs(node: Node) -> None:
    node.started()
    server = node.main("server")
    node.machine.files.put(f"/proc/{server.pid}/root/tmp/kopano-upgrade-lock", b"")
    for minute in range(7):
        node.machine.clock.after(60.0 * minute + 1, partial(wait_for_disk, node, "server", minute))
    server.program.ignores_term = True
    node.machine.clock.after(450.0, partial(server.die, 0))
    answer = node.stop()
    assert answer.code == 0 and answer.seconds >= 450.0 and killed(node) == []
