# SPDX-License-Identifier: GPL-2.0-or-later
"""What is seen of a group, and what a monitor and a probe make of it."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, Optional

import pytest
from fake_machine import FakeMachine
from kopano_machine import NAMES, RESOURCE, Log, group, machine, program, unit

from mailha.common import errors
from mailha.node.sockets import TcpListener
from mailha.services import health, monitor, records
from mailha.services.launch import Launcher
from mailha.services.mailserver import MailServer
from mailha.services.managers import manager_of
from mailha.services.service import DIRECT, Group, Listening, Service


def running(manager: str = "systemd", names: Any = NAMES) -> FakeMachine:
    """Return a machine on which the whole group serves."""
    where = machine()
    what = group(names, manager=manager)
    its: Any = where.call(manager_of, what, dict)
    its.prepare(10.0)
    Launcher(where, what, its, deadline=where.clock.monotonic() + 540.0,  # type: ignore[arg-type]
             log=Log(), explain=lambda service: "").run()
    where.sockets.connected.clear()
    return where


def judge(where: FakeMachine, what: Optional[Group] = None) -> None:
    """Be a recurring monitor."""
    what = what or group()
    record = records.read(where, RESOURCE)  # type: ignore[arg-type]
    if record is not None:
        what = what._replace(processes=record.processes)
    seen = where.call(health.read_states, what, timeout=5.0)
    where.call(monitor.check_services, what, seen)


def main(where: FakeMachine, name: str) -> Any:
    return unit(where, name).main


def test_a_dead_service_beside_a_dead_optional_one_is_still_a_failure() -> None:
    where = running()
    main(where, "ical").die(-9)
    main(where, "dagent").die(-9)
    with pytest.raises(errors.Failed, match="dagent"):
        judge(where, group(optional=["ical"]))


def test_systemd_says_inactive_and_a_process_lives_on() -> None:
    where = running()
    unit(where, "spooler").active = "inactive"
    with pytest.raises(errors.Failed, match="still has processes"):
        judge(where)


def test_a_unit_that_is_being_stopped_is_no_clean_stop() -> None:
    where = running()
    for name in NAMES:
        main(where, name).program.ignores_term = True
        where.systemd.stop(f"kopano-{name}.service")
    with pytest.raises(errors.Failed, match="being stopped"):
        judge(where)


def test_a_crash_loop_is_no_clean_stop() -> None:
    where = running(names=["ical"])
    unit(where, "ical").crash_loop = True
    main(where, "ical").die(-11)
    with pytest.raises(errors.Degraded, match="auto-restart"):
        judge(where, group(["ical"]))


def test_a_process_stopped_by_a_signal_has_failed() -> None:
    where = running()
    main(where, "server").state = "T"
    with pytest.raises(errors.Failed, match="server: process .*state T"):
        judge(where)


def test_a_process_that_a_debugger_holds_is_left_alone() -> None:
    where = running()
    main(where, "server").state = "t"
    judge(where)


def test_a_zombie_is_dead() -> None:
    where = running(DIRECT)
    for process in where.processes.find("/usr/sbin/kopano-server"):
        where.processes.table[process.pid].state = "Z"
        where.processes.table[process.pid].open = {}
    with pytest.raises(errors.Failed, match="server"):
        judge(where, group(manager=DIRECT))


def test_with_a_process_outside_its_unit_the_group_is_not_cleanly_stopped() -> None:
    where = machine()
    outside = program("spooler")
    where.processes.run(outside)
    with pytest.raises(errors.Failed):
        judge(where)


def test_a_record_says_again_what_was_written() -> None:
    where = machine()
    server, *others = group().services
    first = group()._replace(processes={"server": (12, 3456)}, services=[server._replace(listens=[
        *server.listens, Listening("http", "::1", 236), Listening("http", "*", 237)]), *others])
    where.call(records.write, first)
    found = where.call(records.read, RESOURCE)
    assert found.manager == "systemd" and found.processes == {"server": (12, 3456)}
    for before, after in zip(first.services, found.services):
        for name in ("name", "unit", "program", "configuration", "default_configuration",
                     "pid_file", "touches_data"):
            assert getattr(before, name) == getattr(after, name)
        for name in ("pipes", "needs", "listens"):
            assert list(getattr(before, name)) == list(getattr(after, name))


@pytest.mark.parametrize("damage", [
    b"", b"format 2\nend\n", b"format 1\nmanager systemd\nend\n", b"\xff\xfe",
    b"format 1\nmanager systemd\nservice x\nlisten lmtp 1.2.3.4 port\nend\n",
    b"format 1\nmanager systemd\nlisten lmtp 1.2.3.4 24\nend\n",
    b"format 1\nmanager systemd\nservice x\nunit x.service\n"])
def test_a_damaged_record_is_said_and_not_believed(damage: bytes) -> None:
    where = machine()
    where.files.put(f"/run/mailha/active/{RESOURCE}", damage)
    with pytest.raises(records.RecordUnreadable):
        where.call(records.read, RESOURCE)


def test_waves_of_services_that_need_each_other_are_a_defect() -> None:
    first = Service("a", unit="a.service", needs=["b"])
    second = Service("b", unit="b.service", needs=["a"])
    with pytest.raises(ValueError):
        Group("x", "systemd", [first, second]).waves()


def test_pipes_under_var_run_are_found_under_run() -> None:
    where = running()
    its = main(where, "server")
    its.open["/run/kopano/server.sock"] = its.open.pop("/var/run/kopano/server.sock")
    judge(where)


def test_a_listener_that_was_made_in_the_unit_s_control_group_is_the_unit_s(
        monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody has to look through the open files of its processes then: Java has hundreds."""
    where = running()
    plain = where.sockets.listeners
    of = {each.inode: number for number, name in enumerate(NAMES, 1)
          for running in where.processes.table.values() if f"kopano-{name}" in running.cgroup
          for each in plain() if each.inode in running.open.values()}

    def listeners() -> list[TcpListener]:
        return [each._replace(group=of[each.inode]) for each in plain()]

    def number(path: str) -> int:
        return next((index for index, name in enumerate(NAMES, 1)
                     if path.endswith(f"kopano-{name}.service")), 0)

    asked: list[int] = []
    monkeypatch.setattr(where.sockets, "listeners", listeners)
    monkeypatch.setattr(where.cgroups, "cgroup_id", number)
    owned = where.sockets.owned_inodes
    monkeypatch.setattr(where.sockets, "owned_inodes", lambda pid, wanted: (
        asked.append(pid), owned(pid, wanted))[1])
    assert health.all_ready(where.call(health.read_states, group(), timeout=5.0))
    server = unit(where, "server").main
    assert server is not None and set(asked) <= {server.pid}, "only for its unix socket"
    of = {inode: 99 for inode in of}
    del asked[:]
    assert health.all_ready(where.call(health.read_states, group(), timeout=5.0))
    assert asked, "made elsewhere, as by socket activation: then its processes are asked"


def test_a_product_without_words_of_its_own_has_its_greetings_read() -> None:
    where = running()
    call = SimpleNamespace(time_left=lambda: 60.0)
    server = MailServer(call, where)  # type: ignore[arg-type]
    what = group(optional=["ical"])
    seen = where.call(health.read_states, what, timeout=5.0)
    server.check_responses(what, seen)
    main(where, "ical").state = "T"
    with pytest.raises(errors.Degraded, match="optional services do not respond: ical"):
        server.check_responses(what, seen)
    main(where, "dagent").state = "T"
    with pytest.raises(errors.Failed, match="dagent"):
        server.check_responses(what, seen)
