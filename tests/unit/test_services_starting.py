# SPDX-License-Identifier: GPL-2.0-or-later
"""A group starts in order and waits until it is ready, or fails with a reason."""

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


def start(node: FakeMachine, services: Group, *, budget: float = 540.0, last_message: str = "",
          log: Optional[Log] = None) -> Log:
    """Start the group and return the log."""
    log = log or Log()
    manager: Any = node.call(manager_of, services, dict)
    manager.prepare(10.0)
    Launcher(node, services, manager, deadline=node.clock.monotonic()
             + budget,  # type: ignore[arg-type]
             log=log, explain=lambda service: last_message).run()
    return log


def started(node: FakeMachine) -> List[str]:
    """Return the services that systemd was asked to start, in order."""
    return [call[1][len("kopano-"):-len(".service")] for call in node.systemd.calls
            if call[0] == "start"]


def serves(node: FakeMachine, services: Group) -> bool:
    return health.all_ready(node.call(health.read_states, services, timeout=5.0))


def test_server_starts_first_and_the_others_together() -> None:
    node = machine(server={"listen_after": 3.0})
    start(node, group())
    assert started(node) == list(NAMES)
    assert serves(node, group())
    born = {name: unit(node, name).main.born for name in NAMES}  # type: ignore[union-attr]
    assert all(born[name] >= born["server"] + 3.0 for name in NAMES[1:])
    assert len({born[name] for name in NAMES[1:]}) == 1


@pytest.mark.parametrize("behaviour", [{}, {"term_takes": 5.0}, {"ignores_term": True}])
def test_foreign_process_without_data_access_is_stopped_first(behaviour: Dict[str, Any]) -> None:
    node = machine()
    outside = node.processes.run(program("spooler", **behaviour), cgroup="/user.slice")
    log = start(node, group())
    assert "spooler is already running outside the cluster" in log.warnings()
    assert outside.terms == 1 and not outside.here
    assert started(node)[-1] == "spooler" and sorted(started(node)) == sorted(NAMES)


def test_unkillable_foreign_process_is_named_at_the_deadline() -> None:
    node = machine()
    node.processes.run(program("spooler", unkillable=True), cgroup="/user.slice")
    with pytest.raises(errors.ActionTimedOut,
                       match="spooler is already running.* and does not exit"):
        start(node, group(), budget=60.0)
    assert "spooler" not in started(node)


def test_timeout_reports_the_time_of_the_whole_start():
    node = machine(server={"listen_after": 58.0}, gateway={"listen_after": 30.0})
    with pytest.raises(errors.ActionTimedOut, match="start timed out after 60 s: gateway"):
        start(node, group(), budget=60.0)


def test_service_stopped_by_a_signal_fails_at_once() -> None:
    node = machine()
    start(node, group())
    unit(node, "server").main.state = "T"  # type: ignore[union-attr]
    with pytest.raises(errors.Failed, match="state T"):
        start(node, group())


def test_empty_pid_file_on_a_full_run_fails_early() -> None:
    """systemd reports such a PostgreSQL as "activating" for ever; mail once waited 15 minutes."""
    node = machine()
    unit(node, "server").notify_after = 10000.0
    unit(node, "server").properties["pid_file"] = "/run/server.pid"
    node.files.put("/run/server.pid", b"")
    begin = node.clock.monotonic()
    with pytest.raises(errors.Failed, match="/run/server.pid is empty"):
        start(node, group(), budget=900.0)
    assert node.clock.monotonic() - begin < 40.0


@pytest.mark.parametrize("written_after", [10.0, None])
def test_server_that_starts_slowly_is_waited_for(written_after: Optional[float]) -> None:
    node = machine()
    unit(node, "server").notify_after = 300.0
    unit(node, "server").properties["pid_file"] = "/run/server.pid"
    if written_after:
        node.files.put("/run/server.pid", b"")
        node.clock.after(written_after, lambda: node.files.put("/run/server.pid", b"77\n"))
    start(node, group(), budget=900.0)
    assert serves(node, group())


def test_start_waits_for_an_unfinished_stop() -> None:
    node = machine(server={"term_takes": 20.0})
    start(node, group())
    node.systemd.stop("kopano-server.service")
    start(node, group())
    assert serves(node, group())


def test_waves_follow_the_dependencies_in_any_order() -> None:
    waves = group(("ical", "server", "dagent")).waves()
    assert [[service.name for service in wave]
            for wave in waves] == [["server"], ["ical", "dagent"]]
