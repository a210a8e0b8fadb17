# SPDX-License-Identifier: GPL-2.0-or-later
"""The states of a group's services, and how the monitor and the probe judge them."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, Optional
from unittest.mock import Mock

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
    """Return a machine on which the whole group is running."""
    node = machine()
    services = group(names, manager=manager)
    service_manager: Any = node.call(manager_of, services, dict)
    service_manager.prepare(10.0)
    Launcher(node, services, service_manager, deadline=node.clock.monotonic()
             + 540.0,  # type: ignore[arg-type]
             log=Log(), explain=lambda service: "").run()
    node.sockets.connected.clear()
    return node


def judge(node: FakeMachine, services: Optional[Group] = None) -> None:
    """Run the checks of a recurring monitor."""
    services = services or group()
    record = records.read(node, RESOURCE)  # type: ignore[arg-type]
    if record is not None:
        services = services._replace(processes=record.processes)
    states = node.call(health.read_states, services, timeout=5.0)
    node.call(monitor.check_services, services, states)


def main(node: FakeMachine, name: str) -> Any:
    return unit(node, name).main


def test_dead_required_service_fails_despite_a_dead_optional_one() -> None:
    node = running()
    main(node, "ical").die(-9)
    main(node, "dagent").die(-9)
    with pytest.raises(errors.Failed, match="dagent"):
        judge(node, group(optional=["ical"]))


def test_inactive_unit_with_a_process_fails() -> None:
    node = running()
    unit(node, "spooler").active = "inactive"
    with pytest.raises(errors.Failed, match="still has processes"):
        judge(node)


def test_stopping_unit_is_not_a_clean_stop() -> None:
    node = running()
    for name in NAMES:
        main(node, name).program.ignores_term = True
        node.systemd.stop(f"kopano-{name}.service")
    with pytest.raises(errors.Failed, match="being stopped"):
        judge(node)


def test_crash_loop_is_not_a_clean_stop() -> None:
    node = running(names=["ical"])
    unit(node, "ical").crash_loop = True
    main(node, "ical").die(-11)
    with pytest.raises(errors.Degraded, match="auto-restart"):
        judge(node, group(["ical"]))


def test_process_stopped_by_a_signal_has_failed() -> None:
    node = running()
    main(node, "server").state = "T"
    with pytest.raises(errors.Failed, match="server: process .*state T"):
        judge(node)


def test_process_that_a_debugger_holds_is_left_alone() -> None:
    node = running()
    main(node, "server").state = "t"
    judge(node)


def test_zombie_is_dead() -> None:
    node = running(DIRECT)
    for process in node.processes.find("/usr/sbin/kopano-server"):
        node.processes.table[process.pid].state = "Z"
        node.processes.table[process.pid].open = {}
    with pytest.raises(errors.Failed, match="server"):
        judge(node, group(manager=DIRECT))


def test_process_outside_its_unit_is_not_a_clean_stop() -> None:
    node = machine()
    outside = program("spooler")
    node.processes.run(outside)
    with pytest.raises(errors.Failed):
        judge(node)


def test_record_is_read_back() -> None:
    node = machine()
    server, *others = group().services
    first = group()._replace(processes={"server": (12, 3456)}, services=[server._replace(listens=[
        *server.listens, Listening("http", "::1", 236), Listening("http", "*", 237)]), *others])
    node.call(records.write, first)
    record = node.call(records.read, RESOURCE)
    assert record.manager == "systemd" and record.processes == {"server": (12, 3456)}
    for before, after in zip(first.services, record.services):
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
def test_damaged_record_is_rejected(damage: bytes) -> None:
    node = machine()
    node.files.put(f"/run/mailha/active/{RESOURCE}", damage)
    with pytest.raises(records.RecordUnreadable):
        node.call(records.read, RESOURCE)


def test_dependency_cycle_raises_an_error() -> None:
    first = Service("a", unit="a.service", needs=["b"])
    second = Service("b", unit="b.service", needs=["a"])
    with pytest.raises(ValueError):
        Group("x", "systemd", [first, second]).waves()


def test_pipes_under_var_run_are_found_under_run() -> None:
    node = running()
    server = main(node, "server")
    server.open["/run/kopano/server.sock"] = server.open.pop("/var/run/kopano/server.sock")
    judge(node)


def test_listener_is_attributed_by_its_cgroup(monkeypatch: pytest.MonkeyPatch) -> None:
    """This avoids a search of the open files of the unit's processes; Java has hundreds."""
    node = running()
    plain = node.sockets.listeners
    cgroup_ids = {listener.inode: number for number, name in enumerate(NAMES, 1)
                  for running in node.processes.table.values() if f"kopano-{name}" in running.cgroup
                  for listener in plain() if listener.inode in running.open.values()}

    def listeners() -> list[TcpListener]:
        return [listener._replace(group=cgroup_ids[listener.inode]) for listener in plain()]

    def cgroup_id(path: str) -> int:
        return next((index for index, name in enumerate(NAMES, 1)
                     if path.endswith(f"kopano-{name}.service")), 0)

    searched: list[int] = []
    monkeypatch.setattr(node.sockets, "listeners", listeners)
    monkeypatch.setattr(node.cgroups, "cgroup_id", cgroup_id)
    owned = node.sockets.owned_inodes
    monkeypatch.setattr(node.sockets, "owned_inodes", lambda pid, wanted: (
        searched.append(pid), owned(pid, wanted))[1])
    assert health.all_ready(node.call(health.read_states, group(), timeout=5.0))
    server = unit(node, "server").main
    assert server is not None and set(searched) <= {server.pid}, "only for its unix socket"
    cgroup_ids = {inode: 99 for inode in cgroup_ids}
    del searched[:]
    assert health.all_ready(node.call(health.read_states, group(), timeout=5.0))
    assert searched, "with socket activation the cgroup differs, so open files are searched"


def test_default_mail_server_checks_the_banners() -> None:
    node = running()
    call = SimpleNamespace(time_left=lambda: 60.0, resource=RESOURCE, in_cluster=False, log=Log())
    server = MailServer(call, node)  # type: ignore[arg-type]
    services = group(optional=["ical"])
    states = node.call(health.read_states, services, timeout=5.0)
    server.check_responses(services, states)
    main(node, "ical").state = "T"
    with pytest.raises(errors.Degraded, match="optional services do not respond: .*ical"):
        server.check_responses(services, states)
    main(node, "dagent").state = "T"
    with pytest.raises(errors.Failed, match="dagent"):
        server.check_responses(services, states)


def test_group_without_a_process_costs_one_query() -> None:
    node: Any = machine()
    node.systemd = Mock(wraps=node.systemd)
    states = health.read_states(node, group(), timeout=10)
    assert {state.phase for state in states} == {health.DOWN}
    assert [name for name, _, _ in node.systemd.method_calls] == ["units"]
