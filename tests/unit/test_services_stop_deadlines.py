# SPDX-License-Identifier: GPL-2.0-or-later
"""A stop ends within its timeout, however short that is, and leaves no start behind."""

import pytest
from kopano_machine import NAMES, group, unit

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
