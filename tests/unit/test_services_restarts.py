# SPDX-License-Identifier: GPL-2.0-or-later
"""systemd restarts a single dead service, and Pacemaker restarts nothing."""

from __future__ import annotations

from typing import Callable, Dict

import pytest
from bluemind_node import Node as BlueMind
from hangs import monitor_until_hung
from kopano_machine import ADDRESS, NAMES
from kopano_node import LMTP, Node

from mailha.products.bluemind.profile import SERVICES
from mailha.services import guards

FRONTENDS = [name for name in NAMES if name != "server"]
IMAP = (ADDRESS, 143)
Make = Callable[..., BlueMind]


def pids(node: Node) -> Dict[str, int]:
    """Return the main process of each service."""
    return {name: node.main(name).pid for name in NAMES}


@pytest.mark.parametrize("name", FRONTENDS)
def test_dead_kopano_service_is_restarted_alone(node: Node, name: str) -> None:
    before = pids(node.started())
    node.main(name).die()
    answer = node.monitor(optional_services="ical")
    assert answer.code == 0 and answer.seconds < 2.0
    assert {service for service, pid in pids(node).items() if pid != before[service]} == {name}


def test_dead_server_fails_the_monitor_at_once(node: Node) -> None:
    node.started()
    for name in NAMES:
        node.main(name).die()
    answer = node.monitor()
    assert answer.code == 1 and answer.seconds == 0.0


def test_service_that_comes_back_slowly_is_degraded(node: Node) -> None:
    node.started()
    node.machine.systemd._units["kopano-ical.service"].notify_after = 60.0
    node.main("ical").die()
    assert node.monitor().code == 190 and node.probe().code == 0
    node.machine.clock.sleep(60.0)
    assert node.monitor().code == 0


def test_pacemaker_takes_over_when_systemd_has_given_up(node: Node) -> None:
    node.started()
    for _ in range(4):
        node.main("ical").die()
        assert node.monitor().code == 0
    node.main("ical").die()
    answer = node.monitor()
    assert answer.code == 1 and "ical: kopano-ical.service is failed" in answer.reason
    node.stops()
    assert node.started().monitor().code == 0


def test_optional_service_past_its_start_limit_is_retried(node: Node) -> None:
    node.started(optional_services="ical")
    node.lose("ical")
    assert node.monitor(optional_services="ical").code == 190
    node.machine.systemd._units["kopano-ical.service"].limit_hit = False     # ten minutes later
    node.monitor(10, optional_services="ical")
    assert node.monitor(optional_services="ical").code == 0


@pytest.mark.parametrize("level", [0, 10])
def test_service_that_hangs_is_killed_alone_and_only_once(node: Node, level: int) -> None:
    before = pids(node.started())

    def hang() -> None:
        if level:
            node.main("gateway").born += 1e6      # it is not ready yet
        else:
            node.main("gateway").state = "T"

    monitor = (lambda: monitor_until_hung(node)) if level else node.monitor
    hang()
    answer = monitor()
    assert answer.code == 0 and "gateway is hung; killing it" in answer.log
    assert {service for service, pid in pids(node).items() if pid != before[service]} == {"gateway"}
    hang()
    assert monitor().code == 1
    node.machine.clock.sleep(600.0)
    assert node.monitor(level).code == 0


def test_no_service_is_killed_for_an_unresponsive_server(node: Node) -> None:
    before = pids(node.started())
    for name in ("server", "dagent"):
        node.main(name).born += 1e6
    assert monitor_until_hung(node).code == 1 and pids(node) == before


def test_wrong_banner_does_not_kill_a_single_service(node: Node) -> None:
    before = pids(node.started())
    node.script("dagent", LMTP).banner = b"500 what\r\n"
    assert monitor_until_hung(node).code == 190 and pids(node) == before


def test_bluemind_services_restart_alone_except_core_and_database(mailnode: BlueMind) -> None:
    mailnode.started()
    files = mailnode.machine.files
    alone = {name for name in mailnode.profile.services
             if b"Restart=always" in files.content.get(guards.path_of(SERVICES[name].unit), b"")}
    assert {"cyrus", "postfix", "nginx", "eas", "lmtpd", "ysnp", "elasticsearch"} <= alone
    assert alone.isdisjoint({"core", "postgresql"})
    core = mailnode.main("core")
    for name in ("postfix", "cyrus", "ysnp"):
        mailnode.main(name).die()
        assert mailnode.monitor().code == 0 and mailnode.main("core") is core


def test_systemd_restarts_nothing_on_an_unmounted_disk(mailnode: BlueMind) -> None:
    """The agent checks the disks before it starts a service, but systemd does not."""
    mailnode.started()
    guard = mailnode.machine.files.read(guards.path_of(mailnode.unit("cyrus").name)).decode()
    assert "\nConditionPathIsMountPoint=/var/spool/cyrus\n" in guard
    guard = mailnode.machine.files.read(guards.path_of(mailnode.unit("hps").name)).decode()
    assert "IsMountPoint" not in guard


def test_oneshot_unit_is_not_restarted(node: Node) -> None:
    """systemd refuses to load a unit with Type=oneshot and Restart=always."""
    unit = node.machine.systemd._units["kopano-ical.service"]
    unit.properties["kind"] = "oneshot"
    node.started()
    assert b"Restart=no" in node.machine.files.read(guards.path_of(unit.name))
