# SPDX-License-Identifier: GPL-2.0-or-later
"""A stop ends within its timeout, however short that is, and leaves no start behind."""

import pytest
from kopano_machine import NAMES, group, unit

from mailha.common import errors
from mailha.services import health


@pytest.mark.parametrize("timeout", [20, 30, 60, 600])
@pytest.mark.parametrize("systemd_hangs", [False, True])
def test_services_that_ignore_sigterm_do_not_get_the_node_fenced(node, timeout, systemd_hangs):
    node.started().machine.systemd.unavailable = systemd_hangs
    for name in NAMES:
        node.main(name).program.ignores_term = True
    assert node.stop(timeout=timeout).code == 0 and node.alive() == []


@pytest.mark.parametrize("timeout", [20, 60])
def test_systemd_that_hangs_late_in_the_stop_does_not_get_the_node_fenced(make_node, timeout):
    for seconds_left in range(1, 10):
        node = make_node().started()
        node.main("server").program.ignores_term = True
        machine = node.machine
        machine.clock.after(
            timeout - seconds_left, lambda: setattr(machine.systemd, "unavailable", True)
        )
        assert node.stop(timeout=timeout).code == 0 and node.alive() == [], seconds_left


@pytest.mark.parametrize("job", ["start", "restart"])
@pytest.mark.parametrize("state", ["inactive", "failed"])
def test_queued_start_does_not_outlive_the_stop(node, job, state):
    node.started().stops()
    server = unit(node.machine, "server")
    server.active, server.job = state, job
    node.stops()
    assert server.job == ""


@pytest.mark.parametrize("state", ["inactive", "failed"])
def test_unit_that_is_just_being_started_is_not_taken_for_a_broken_one(node, state):
    """systemd answers before the start, and the cgroup is read after it."""
    server = unit(node.started().machine, "server")
    server.active, server.job = state, "start"
    [found] = health.read_states(node.machine, group(["server"]), timeout=5, sockets=False)
    assert found.phase == health.STARTING


@pytest.mark.parametrize("manager", ["systemd", "direct"])
def test_zombie_does_not_get_the_node_fenced(node, manager):
    """A process can exit after its cgroup was read."""
    node.parameters["manager"] = manager
    processes, cgroups = node.started().machine.processes, node.machine.cgroups
    server = processes.table[processes.find("/usr/sbin/kopano-server")[0].pid]
    listed = cgroups.processes
    cgroups.processes = lambda path: [server.pid] if path == server.cgroup else listed(path)
    server.state = "Z"
    node.stops()


@pytest.mark.parametrize("part, method", [("processes", "signal"), ("systemd", "kill")])
def test_refused_signal_does_not_get_the_node_fenced_if_another_way_works(node, part, method):
    def refuse(*arguments, **options):
        raise errors.Failed("Operation not permitted")

    node.started().main("server").program.ignores_term = True
    setattr(getattr(node.machine, part), method, refuse)
    node.stops()
