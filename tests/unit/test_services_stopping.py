# SPDX-License-Identifier: GPL-2.0-or-later
"""A group stops in order, patiently, and says so only when nothing of it lives."""

from __future__ import annotations

from typing import Any, Dict, List, Optional

from fake_machine import FakeMachine, Program
from kopano_machine import NAMES, Log, group, machine, unit

from mailha.services.launch import Launcher
from mailha.services.managers import manager_of
from mailha.services.service import DIRECT, Group
from mailha.services.stop import Stop

TERM, KILL = 15, 9


def running(manager: str = "systemd", **habits: Dict[str, Any]) -> FakeMachine:
    """Return a machine on which the whole group serves."""
    where = machine(**habits)
    what = group(manager=manager)
    its: Any = where.call(manager_of, what, dict)
    its.prepare(10.0)
    Launcher(where, what, its, deadline=where.clock.monotonic() + 540.0,  # type: ignore[arg-type]
             log=Log(), explain=lambda service: "").run()
    where.known = its.processes()  # type: ignore[attr-defined]
    return where


def stop(where: FakeMachine, what: Optional[Group] = None, *, budget: float = 540.0) -> Log:
    """Stop the group; returns the log."""
    log = Log()
    what = (what or group())._replace(processes=getattr(where, "known", {}))
    its: Any = where.call(manager_of, what, dict)
    Stop(where, what, its, deadline=where.clock.monotonic() + budget,  # type: ignore[arg-type]
         log=log).run()
    return log


def alive(where: FakeMachine) -> List[str]:
    """Return the programs that live."""
    return sorted(each.program.executable for each in where.processes.table.values())


def test_the_leaves_end_before_the_server() -> None:
    where = running(server={"term_takes": 5.0}, gateway={"term_takes": 10.04})
    ended: Dict[str, float] = {}
    for name in NAMES:
        main: Any = unit(where, name).main
        main.owner = lambda who, code, name=name, first=main.owner: (
            ended.update({name: where.clock.monotonic()}), first(who, code))
    stop(where)
    assert alive(where) == []
    assert ended["server"] == max(ended.values())
    assert ended["server"] >= ended["gateway"] + 5.0


def test_a_stopped_process_without_systemd_is_woken_and_need_not_be_killed() -> None:
    where = running(DIRECT)
    where.processes.table[where.processes.find("/usr/sbin/kopano-gateway")[0].pid].state = "T"
    log = stop(where, group(manager=DIRECT))
    assert alive(where) == []
    assert "SIGKILL" not in log.warnings()


def test_the_database_is_never_touched() -> None:
    where = running()
    where.processes.run(Program("/usr/sbin/mariadbd"), cgroup="/system.slice/mariadb.service")
    stop(where)
    assert alive(where) == ["/usr/sbin/mariadbd"]


def test_children_of_a_spooler_that_go_on_sending_are_waited_for() -> None:
    child = Program("/usr/sbin/kopano-spooler", exit_after=30.0, ignores_term=True)
    where = running(spooler={"children": [child]})
    begin = where.clock.monotonic()
    log = stop(where)
    assert alive(where) == []
    assert where.clock.monotonic() - begin < 60.0
    assert "SIGKILL" not in log.warnings()


def test_processes_that_a_unit_leaves_behind_are_ended_too() -> None:
    child = Program("/usr/libexec/kopano-helper")
    where = running(spooler={"children": [child]})
    unit(where, "spooler").kill_mode = "process"
    stop(where)
    assert alive(where) == []


def test_a_crash_loop_between_two_tries_is_ended() -> None:
    where = running()
    unit(where, "ical").crash_loop = True
    unit(where, "ical").main.die(-11)  # type: ignore[union-attr]
    assert unit(where, "ical").sub == "auto-restart"
    stop(where)
    assert unit(where, "ical").active in ("inactive", "failed")


def test_a_stop_that_waits_in_systemds_queue_does_not_wait_for_ever() -> None:
    """At the shutdown of the node the queue waits for Pacemaker, and Pacemaker for us."""
    where = running()
    for name in NAMES:
        unit(where, name).queued = True
    begin = where.clock.monotonic()
    stop(where)
    assert alive(where) == []
    assert where.clock.monotonic() - begin < 20.0
    told = [pid for pid, number in where.processes.signals if number == TERM]
    assert len(told) == len(set(told)) == len(NAMES)
