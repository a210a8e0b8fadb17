# SPDX-License-Identifier: GPL-2.0-or-later
"""A hanging service delays a stop by seconds, and a service that writes data gets its time.

Mail is down for as long as a stop lasts, because every switchover begins with a stop.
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


def killed(node: Node | bluemind_node.Node | cyrus_instance.Node) -> list[int | str]:
    """Return the pids and the units that were killed."""
    by_systemd = [call[1] for call in node.machine.systemd.calls if call[0] == "kill"]
    return [pid for pid, number in node.machine.processes.signals if number == KILL] + by_systemd


def test_frozen_server_is_resumed_before_its_clients_are_stopped(node: Node) -> None:
    """kopano-spooler and kopano-monitor do not exit while kopano-server hangs; this took 262 s."""
    node.started()
    node.main("server").state = "T"
    for name in ("spooler", "monitor"):
        node.main(name).program.waits_for = "/usr/sbin/kopano-server"
    answer = node.stop()
    assert answer.code == 0 and answer.seconds < 5.0
    assert killed(node) == []


@pytest.mark.parametrize("name, least, most", [
    ("gateway", 2.0, 5.0), ("dagent", 4.0, 8.0), ("spooler", 60.0, 80.0)])
def test_hanging_kopano_service_is_killed_after_its_timeout(
        node: Node, name: str, least: float, most: float) -> None:
    node.started()
    node.main(name).program.ignores_term = True
    node.main("server").program.term_takes = 5.0
    answer = node.stop()
    assert answer.code == 0 and least < answer.seconds - 5.0 < most
    assert f"{name} did not stop in time; sending SIGKILL" in answer.log


def test_upgrading_server_gets_the_whole_timeout(node: Node) -> None:
    node.started()
    node.main("gateway").program.ignores_term = True
    server = node.main("server")
    server.program.term_takes = 450.0
    node.machine.files.put(f"/proc/{server.pid}/root/tmp/kopano-upgrade-lock", b"")
    assert node.stop().code == 0
    assert "kopano-gateway.service" in killed(node)
    assert "kopano-server.service" not in killed(node)


def test_bluemind_core_and_database_get_the_whole_timeout(mailnode: bluemind_node.Node) -> None:
    mailnode.started()
    mailnode.main("eas").program.ignores_term = True
    for name in ("core", "postgresql"):
        mailnode.main(name).program.term_takes = 100.0
    answer = mailnode.stop()
    assert answer.code == 0 and 200.0 < answer.seconds < 240.0
    units = {target for target in killed(mailnode) if isinstance(target, str)}
    assert units == {"bm-eas.service"}


def worker(cyrus: cyrus_instance.Node, program: str = "imapd") -> Running:
    """Return a process of the first instance."""
    return next(process for process in cyrus.machine.processes.table.values()
                if process.cgroup == default_path(cyrus.one.unit)
                and process.program.executable.endswith("/" + program))


def test_cyrus_master_without_children_is_killed_quickly(cyrus: cyrus_instance.Node) -> None:
    """The master spins for ever (cyrusimap/cyrus-imapd issue 5309); this took 255 s."""
    worker(cyrus, "master").program.ignores_term = True
    begin = cyrus.machine.clock.monotonic()
    assert cyrus.stop().code == 0
    assert cyrus.machine.clock.monotonic() - begin < 8.0
    assert cyrus.alive(cyrus.one) == []


def test_frozen_cyrus_worker_is_resumed(cyrus: cyrus_instance.Node) -> None:
    worker(cyrus).state = "T"
    begin = cyrus.machine.clock.monotonic()
    assert cyrus.stop().code == 0
    assert cyrus.machine.clock.monotonic() - begin < 3.0
    assert killed(cyrus) == []


def test_writing_cyrus_worker_and_its_master_are_not_killed(cyrus: cyrus_instance.Node) -> None:
    worker(cyrus).program.term_takes = 60.0
    worker(cyrus, "master").program.term_takes = 60.5
    assert cyrus.stop().code == 0
    assert killed(cyrus) == []


def wait_for_disk(node: Node, name: str, turns: int = 7) -> None:
    """Put a thread of a service into state D. turns: its context switches so far."""
    process = node.main(name)
    process.state, process.program.unkillable, process.program.ignores_term = "D", True, True
    node.machine.files.put(
        f"/proc/{process.pid}/task/{process.pid + 1000}/status",
        b"Name:\tx\nState:\tD (disk sleep)\nvoluntary_ctxt_switches:\t%d\n" % turns)


@pytest.mark.parametrize("storage, least, most", [
    ({}, 120.0, 135.0),
    ({"/sys/class/iscsi_session/session1/recovery_tmo": b"15\n"}, 120.0, 135.0),
    ({"/sys/class/iscsi_session/session1/recovery_tmo": b"200\n"}, 200.0, 215.0),
    ({"/sys/block/dm-0/dm/uuid": b"mpath-3600a0b8\n"}, 500.0, 600.0)])
def test_hanging_disk_delays_fencing_only_by_the_storage_timeout(
        node: Node, storage: dict[str, bytes], least: float, most: float) -> None:
    node.started()
    for path, content in storage.items():
        node.machine.files.put(path, content)
    for name in ("spooler", "server"):
        wait_for_disk(node, name)
    answer = node.stop()
    assert answer.code == 1 and "the node must be fenced" in answer.reason
    assert least < answer.seconds < most


def test_stop_does_not_wait_again_for_a_failed_disk(node: Node) -> None:
    node.started()
    node.machine.children.hanging.add("check_all")
    while node.monitor(level=10).code == 190:
        pass
    wait_for_disk(node, "server")
    answer = node.stop()
    assert answer.code == 1 and "state D" in answer.reason and answer.seconds < 25.0


def test_client_of_a_server_on_a_dead_disk_is_killed_early(node: Node) -> None:
    """The spooler sleeps until its database replies; this delayed the failover by 75 s."""
    node.started()
    node.machine.children.hanging.add("check_all")
    while node.monitor(level=10).code == 190:
        pass
    node.main("spooler").program.ignores_term = True
    answer = node.stop()
    assert answer.code == 0 and answer.seconds < 15.0


def test_upgrade_on_a_slow_disk_is_not_treated_as_hanging(node: Node) -> None:
    node.started()
    server = node.main("server")
    node.machine.files.put(f"/proc/{server.pid}/root/tmp/kopano-upgrade-lock", b"")
    for minute in range(7):
        node.machine.clock.after(60.0 * minute + 1, partial(wait_for_disk, node, "server", minute))
    server.program.ignores_term = True
    node.machine.clock.after(450.0, partial(server.die, 0))
    answer = node.stop()
    assert answer.code == 0 and answer.seconds >= 450.0 and killed(node) == []


@pytest.mark.parametrize("spooler_hangs, needed", [(False, 50.0), (True, 8.0)])
def test_server_that_is_writing_is_not_killed_early(node: Node, spooler_hangs: bool,
                                                    needed: float) -> None:
    node.started()
    node.main("spooler").program.ignores_term = spooler_hangs
    node.main("server").program.term_takes = needed
    assert node.stop().code == 0 and "kopano-server.service" not in killed(node)


def test_cyrus_master_has_a_moment_after_its_last_child(cyrus: cyrus_instance.Node) -> None:
    worker(cyrus, "master").program.term_takes = 3.0
    assert cyrus.stop().code == 0 and killed(cyrus) == []


def test_service_on_a_hung_disk_is_killed_before_the_stop_fails(
        node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """SIGKILL ends some waits for a disk, and the node then need not be fenced."""
    node.started().main("server").program.ignores_term = True
    monkeypatch.setattr("mailha.services.disk_hang.DiskWatch.hung_services", lambda *_: {"server"})
    node.stops()
