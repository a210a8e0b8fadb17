# SPDX-License-Identifier: GPL-2.0-or-later
"""Somebody restarts one service: a hook after a new certificate, an administrator, a package.

A monitor that comes in between must not have all the others restarted for it.
"""

from __future__ import annotations

import pytest
from bluemind_node import Node as BlueMind
from kopano_node import Node


def restart(node: Node | BlueMind, unit: str, seconds: float) -> None:
    """Let systemd restart a unit, whose process takes so long to end."""
    systemd, clock = node.machine.systemd, node.machine.clock
    found = systemd._units[unit]
    assert found.program is not None
    found.program.term_takes = seconds
    systemd.stop(unit)
    clock.after(seconds, lambda: systemd.start(unit))


@pytest.mark.parametrize("name, seconds", [("gateway", 10.0), ("server", 3.0), ("dagent", 0.5)])
def test_a_restart_of_one_service_of_kopano(node: Node, name: str, seconds: float) -> None:
    node.started()
    restart(node, f"kopano-{name}.service", seconds)
    answer = node.monitor()
    assert answer.code == 0 and answer.seconds < seconds + 2.0


def test_a_restart_of_the_core_of_bluemind_takes_a_minute(mailnode: BlueMind) -> None:
    mailnode.started()
    mailnode.unit("core").notify_after = 60.0
    restart(mailnode, "bm-core.service", 5.0)
    answer = mailnode.monitor()
    assert answer.code == 190 and "it is being restarted" in answer.reason
    mailnode.machine.clock.sleep(60.0)
    assert mailnode.monitor().code == 0


def test_a_service_that_does_not_end_is_recovered(node: Node) -> None:
    node.started()
    node.main("gateway").program.ignores_term = True
    node.machine.systemd.stop("kopano-gateway.service")
    answer = node.monitor()
    assert answer.code == 1 and answer.seconds < 20.0


def test_an_optional_service_that_never_comes_up_is_not_waited_for_each_time(node: Node) -> None:
    node.started()
    node.main("ical").program.listen_after = 1e6
    node.main("ical").open.clear()
    assert node.monitor(optional_services="ical").code == 190, "it has been killed once"
    answer = node.monitor(optional_services="ical")
    assert answer.code == 190 and answer.seconds == 0.0
