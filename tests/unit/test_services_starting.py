# SPDX-License-Identifier: GPL-2.0-or-later
"""A group starts in order, in truth, and ends with a reason when it does not."""

from __future__ import annotations

from typing import Any, Dict, List, Optional

import pytest
from fake_machine import FakeMachine
from kopano_machine import NAMES, Log, group, machine, program, unit

from mailha.common import errors
from mailha.services import health
from mailha.services.launch import Launcher
from mailha.services.managers import manager_of
from mailha.services.service import Group


def start(where: FakeMachine, what: Group, *, budget: float = 540.0, last_words: str = "",
          log: Optional[Log] = None) -> Log:
    """Start the group; returns the log."""
    log = log or Log()
    manager: Any = where.call(manager_of, what, dict)
    manager.prepare(10.0)
    Launcher(where, what, manager, deadline=where.clock.monotonic()
             + budget,  # type: ignore[arg-type]
             log=log, explain=lambda service: last_words).run()
    return log


def started(where: FakeMachine) -> List[str]:
    """Return the services that systemd was told to start, in order."""
    return [call[1][len("kopano-"):-len(".service")] for call in where.systemd.calls
            if call[0] == "start"]


def serves(where: FakeMachine, what: Group) -> bool:
    return health.all_ready(where.call(health.read_states, what, timeout=5.0))


def test_the_server_comes_first_and_the_others_together() -> None:
    where = machine(server={"listen_after": 3.0})
    start(where, group())
    assert started(where) == list(NAMES)
    assert serves(where, group())
    born = {name: unit(where, name).main.born for name in NAMES}  # type: ignore[union-attr]
    assert all(born[name] >= born["server"] + 3.0 for name in NAMES[1:])
    assert len({born[name] for name in NAMES[1:]}) == 1


@pytest.mark.parametrize("habits", [{}, {"term_takes": 5.0}, {"ignores_term": True}])
def test_a_process_outside_its_unit_that_cannot_touch_the_data_is_ended_first(
        habits: Dict[str, Any]) -> None:
    where = machine()
    outside = where.processes.run(program("spooler", **habits), cgroup="/user.slice")
    log = start(where, group())
    assert "spooler is already running outside the cluster" in log.warnings()
    assert outside.terms == 1 and not outside.here
    assert started(where)[-1] == "spooler" and sorted(started(where)) == sorted(NAMES)


def test_a_process_outside_its_unit_that_sigkill_does_not_end_is_named_at_the_deadline() -> None:
    where = machine()
    where.processes.run(program("spooler", unkillable=True), cgroup="/user.slice")
    with pytest.raises(errors.ActionTimedOut,
                       match="spooler is already running.* and does not exit"):
        start(where, group(), budget=60.0)
    assert "spooler" not in started(where)


def test_a_service_found_stopped_by_a_signal_is_broken_and_not_waited_for() -> None:
    where = machine()
    start(where, group())
    unit(where, "server").main.state = "T"  # type: ignore[union-attr]
    with pytest.raises(errors.Failed, match="state T"):
        start(where, group())


def test_a_pid_file_that_a_full_run_has_left_empty_is_not_waited_for_until_the_timeout() -> None:
    """systemd calls such a PostgreSQL "activating" for ever, and mail waited for 15 minutes."""
    where = machine()
    unit(where, "server").notify_after = 10000.0
    unit(where, "server").properties["pid_file"] = "/run/server.pid"
    where.files.put("/run/server.pid", b"")
    begin = where.clock.monotonic()
    with pytest.raises(errors.Failed, match="/run/server.pid is empty"):
        start(where, group(), budget=900.0)
    assert where.clock.monotonic() - begin < 40.0


@pytest.mark.parametrize("written_after", [10.0, None])
def test_a_server_that_starts_slowly_is_waited_for(written_after: Optional[float]) -> None:
    where = machine()
    unit(where, "server").notify_after = 300.0
    unit(where, "server").properties["pid_file"] = "/run/server.pid"
    if written_after:
        where.files.put("/run/server.pid", b"")
        where.clock.after(written_after, lambda: where.files.put("/run/server.pid", b"77\n"))
    start(where, group(), budget=900.0)
    assert serves(where, group())


def test_a_stop_that_is_not_done_is_waited_for_and_then_started_over() -> None:
    where = machine(server={"term_takes": 20.0})
    start(where, group())
    where.systemd.stop("kopano-server.service")
    start(where, group())
    assert serves(where, group())


def test_services_of_one_wave_are_found_by_their_needs_whatever_their_order() -> None:
    waves = group(("ical", "server", "dagent")).waves()
    assert [[each.name for each in wave] for wave in waves] == [["server"], ["ical", "dagent"]]
