# SPDX-License-Identifier: GPL-2.0-or-later
"""A group stops in order, waits for its processes, and succeeds only when none is left."""

from __future__ import annotations

from typing import Any, Dict, List, Optional

import pytest
from fake_machine import FakeMachine, Program
from kopano_machine import NAMES, Log, group, machine, program, unit

from mailha.common import errors
from mailha.services.launch import Launcher
from mailha.services.managers import manager_of
from mailha.services.service import DIRECT, Group
from mailha.services.stop import Stop

TERM, KILL = 15, 9


def running(manager: str = "systemd", **behaviour: Dict[str, Any]) -> FakeMachine:
    """Return a machine on which the whole group is running."""
    node = machine(**behaviour)
    services = group(manager=manager)
    service_manager: Any = node.call(manager_of, services, dict)
    service_manager.prepare(10.0)
    Launcher(node, services, service_manager, deadline=node.clock.monotonic()
             + 540.0,  # type: ignore[arg-type]
             log=Log(), explain=lambda service: "").run()
    node.known = service_manager.processes()  # type: ignore[attr-defined]
    return node


def stop(node: FakeMachine, services: Optional[Group] = None, *, budget: float = 540.0) -> Log:
    """Stop the group and return the log."""
    log = Log()
    services = (services or group())._replace(processes=getattr(node, "known", {}))
    service_manager: Any = node.call(manager_of, services, dict)
    Stop(node, services, service_manager, deadline=node.clock.monotonic()
         + budget,  # type: ignore[arg-type]
         log=log).run()
    return log


def alive(node: FakeMachine) -> List[str]:
    """Return the running programs."""
    return sorted(process.program.executable for process in node.processes.table.values())


def test_frontends_stop_before_the_server() -> None:
    node = running(server={"term_takes": 5.0}, gateway={"term_takes": 10.04})
    ended: Dict[str, float] = {}
    for name in NAMES:
        main: Any = unit(node, name).main
        main.owner = lambda who, code, name=name, first=main.owner: (
            ended.update({name: node.clock.monotonic()}), first(who, code))
    stop(node)
    assert alive(node) == []
    assert ended["server"] == max(ended.values())
    assert ended["server"] >= ended["gateway"] + 5.0


def test_frozen_process_without_systemd_is_resumed_not_killed() -> None:
    node = running(DIRECT)
    node.processes.table[node.processes.find("/usr/sbin/kopano-gateway")[0].pid].state = "T"
    log = stop(node, group(manager=DIRECT))
    assert alive(node) == []
    assert "SIGKILL" not in log.warnings()


def test_database_is_never_touched() -> None:
    node = running()
    node.processes.run(Program("/usr/sbin/mariadbd"), cgroup="/system.slice/mariadb.service")
    stop(node)
    assert alive(node) == ["/usr/sbin/mariadbd"]


def test_sending_children_of_the_spooler_are_waited_for() -> None:
    child = Program("/usr/sbin/kopano-spooler", exit_after=30.0, ignores_term=True)
    node = running(spooler={"children": [child]})
    begin = node.clock.monotonic()
    log = stop(node)
    assert alive(node) == []
    assert node.clock.monotonic() - begin < 60.0
    assert "SIGKILL" not in log.warnings()


def test_processes_that_a_unit_leaves_behind_are_ended_too() -> None:
    child = Program("/usr/libexec/kopano-helper")
    node = running(spooler={"children": [child]})
    unit(node, "spooler").kill_mode = "process"
    stop(node)
    assert alive(node) == []


def test_crash_loop_between_two_tries_is_ended() -> None:
    node = running()
    unit(node, "ical").crash_loop = True
    unit(node, "ical").main.die(-11)  # type: ignore[union-attr]
    assert unit(node, "ical").sub == "auto-restart"
    stop(node)
    assert unit(node, "ical").active in ("inactive", "failed")


def test_queued_stop_job_is_not_waited_for() -> None:
    """At shutdown, systemd's queue waits for Pacemaker, and Pacemaker waits for the agent."""
    node = running()
    for name in NAMES:
        unit(node, name).queued = True
    begin = node.clock.monotonic()
    stop(node)
    assert alive(node) == []
    assert node.clock.monotonic() - begin < 20.0
    signalled = [pid for pid, number in node.processes.signals if number == TERM]
    assert len(signalled) == len(set(signalled)) == len(NAMES)


def test_stop_fails_in_time_if_a_process_survives_sigkill() -> None:
    node = running(gateway={"ignores_term": True}, server={"term_takes": 1.0})
    unit(node, "gateway").main.die = lambda *_: None
    begin = node.clock.monotonic()
    node.clock.after(41.0, lambda: pytest.fail("the stop has passed its deadline"))
    with pytest.raises(errors.Failed, match="still running: gateway"):
        stop(node, budget=40.0)
    assert alive(node) == ["/usr/sbin/kopano-gateway"] and node.clock.monotonic() > begin + 10.0


def test_short_timeout_leaves_time_for_sigkill() -> None:
    node = running(spooler={"ignores_term": True}, server={"ignores_term": True})
    stop(node, budget=30.0)
    assert alive(node) == []
    assert ("kill", "kopano-server.service") in [call[:2] for call in node.systemd.calls]


def test_stop_fails_while_systemd_is_still_starting_a_unit() -> None:
    """The unit has no process at this moment, but may get one at the next."""
    node = machine()
    server = unit(node, "server")
    server.active, server.sub, server.queued = "activating", "start-pre", True
    node.systemd.kill = lambda *_, **__: None
    with pytest.raises(errors.Failed, match="still running: server"):
        stop(node, budget=20.0)


def test_process_that_appears_after_the_last_wave_fails_the_stop(
        monkeypatch: pytest.MonkeyPatch) -> None:
    node, stop_wave = running(), Stop._stop_wave

    def stop_wave_and_start_gateway(self: Stop, *arguments: Any) -> None:
        stop_wave(self, *arguments)
        if not alive(node):
            node.processes.run(program("gateway"))

    monkeypatch.setattr(Stop, "_stop_wave", stop_wave_and_start_gateway)
    with pytest.raises(errors.Failed, match="still running: gateway"):
        stop(node)
