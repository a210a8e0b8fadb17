# SPDX-License-Identifier: GPL-2.0-or-later
"""One service is restarted by a certificate hook, an administrator or a package.

A monitor that runs meanwhile must not cause a restart of all the others.
"""

from __future__ import annotations

import pytest
from bluemind_node import Node as BlueMind
from kopano_node import Node


def restart(node: Node | BlueMind, unit: str, seconds: float) -> None:
    """Restart a unit whose process takes this long to exit."""
    systemd, clock = node.machine.systemd, node.machine.clock
    fake_unit = systemd._units[unit]
    assert fake_unit.program is not None
    fake_unit.program.term_takes = seconds
    systemd.stop(unit)
    clock.after(seconds, lambda: systemd.start(unit))


@pytest.mark.parametrize("name, seconds", [("gateway", 10.0), ("server", 3.0), ("dagent", 0.5)])
def test_restart_of_one_kopano_service_is_waited_for(node: Node, name: str, seconds: float) -> None:
    node.started()
    restart(node, f"kopano-{name}.service", seconds)
    answer = node.monitor()
    assert answer.code == 0 and answer.seconds < seconds + 2.0


def test_slow_restart_of_bluemind_core_only_degrades(mailnode: BlueMind) -> None:
    mailnode.started()
    mailnode.unit("core").notify_after = 60.0
    restart(mailnode, "bm-core.service", 5.0)
    answer = mailnode.monitor()
    assert answer.code == 190 and "it is being restarted" in answer.reason
    mailnode.machine.clock.sleep(60.0)
    assert mailnode.monitor().code == 0


def test_service_that_does_not_exit_fails(node: Node) -> None:
    node.started()
    node.main("gateway").program.ignores_term = True
    node.machine.systemd.stop("kopano-gateway.service")
    answer = node.monitor()
    assert answer.code == 1 and answer.seconds < 20.0


def test_dead_optional_service_is_waited_for_only_once(node: Node) -> None:
    node.started()
    node.main("ical").program.listen_after = 1e6
    node.main("ical").open.clear()
    assert node.monitor(optional_services="ical").code == 190, "it has been killed once"
    answer = node.monitor(optional_services="ical")
    assert answer.code == 190 and answer.seconds == 0.0
