# SPDX-License-Identifier: GPL-2.0-or-later
"""The exit code and the effects of ocf:mailha:kopano, for every finding and every action.

Each section covers one row of the project's table of exit codes. Pacemaker reacts drastically to a
probe that returns 0 or 1 on the standby, to a start that returns 5 or 6, and to a failed stop.
These tests define which findings may cause that.
"""

from __future__ import annotations

import errno
from typing import Callable, Dict, List

import pytest
from kopano_machine import ADDRESS, NAMES, program, unit
from kopano_node import LMTP, Node

Spoil = Callable[[Node], None]


# A parameter that is invalid on every node

INVALID = [
    ({"services": "server typo"}, ["services", "'typo'"]),
    ({"data_dir": "lib/kopano"}, ["data_dir", "'lib/kopano'"]),
    ({"manager": "upstart"}, ["manager", "'upstart'", "systemd"]),
    ({"optional_services": "search"}, ["optional_services", "search"]),
    ({"services": "server ical", "optional_services": "ical server"}, ["optional_services"]),
    ({"services": "server statsd", "manager": "direct"}, ["statsd", "systemd"]),
]


@pytest.mark.parametrize("parameters, words", INVALID)
def test_invalid_parameter_fails_only_the_start(
        node: Node, parameters: Dict[str, str], words: List[str]) -> None:
    assert node.probe(**parameters).code == 7
    node.refuses(6, *words, **parameters)
    node.started()
    assert node.probe(**parameters).code == 0
    assert node.monitor(**parameters).code in (0, 190)
    assert node.stop(**parameters).code == 0
    assert node.alive() == []


def test_invalid_parameter_degrades_the_monitor(node: Node) -> None:
    answer = node.started().monitor(services="server typo")
    assert answer.code == 190
    assert "WARNING: parameter services: " in answer.log and "'typo'" in answer.log


# Software or unit missing or masked here

def miss_unit(node: Node) -> None:
    unit(node.machine, "dagent").load = "not-found"


def mask_unit(node: Node) -> None:
    unit(node.machine, "dagent").load = "masked"


def break_unit(node: Node) -> None:
    unit(node.machine, "dagent").load = "error"


MISSING = [(miss_unit, ["kopano-dagent.service", "install kopano-dagent"]),
           (mask_unit, ["kopano-dagent.service", "masked", "systemctl unmask"]),
           (break_unit, ["kopano-dagent.service", "systemctl status"])]


@pytest.mark.parametrize("spoil, words", MISSING)
def test_missing_or_masked_unit_is_not_installed(
        node: Node, spoil: Spoil, words: List[str]) -> None:
    spoil(node)
    assert node.probe().code == 7, "as the last node, it could run the other services"
    node.refuses(5, *words)
    node.stops()


def test_probe_bans_a_node_without_the_server(node: Node) -> None:
    unit(node.machine, "server").load = "not-found"
    assert node.probe().code == 5


@pytest.mark.parametrize("spoil, words", MISSING)
def test_missing_unit_of_a_dead_service_fails(node: Node, spoil: Spoil, words: List[str]) -> None:
    node.started()
    spoil(node)
    node.lose("dagent")
    answer = node.monitor()
    assert answer.code == 1 and "dagent" in answer.reason
    node.stops()


def test_all_units_masked_and_dead_fails_with_the_remedy(node: Node) -> None:
    """The record shows that the group was started here, so this is not a clean stop."""
    node.started()
    for name in NAMES:
        unit(node.machine, name).load = "masked"
    node.lose(*NAMES)
    answer = node.monitor()
    assert answer.code == 1
    assert "masked" in answer.reason and "systemctl unmask kopano-server" in answer.reason


def test_masked_unit_of_a_running_service_only_degrades(node: Node) -> None:
    """A check must do no harm. The service keeps running, and only the next start is refused."""
    node.started()
    mask_unit(node)
    answer = node.monitor()
    assert answer.code == 190 and "systemctl unmask kopano-dagent.service" in answer.reason
    assert node.probe().code == 0


def test_missing_program_of_a_unit_is_refused(node: Node) -> None:
    node.machine.files.remove("/usr/sbin/kopano-gateway")
    assert node.probe().code in (5, 7)
    node.refuses(5, "/usr/sbin/kopano-gateway", "install kopano-gateway")
    node.stops()


def test_missing_program_with_direct_manager_is_refused(node: Node) -> None:
    node.machine.files.remove("/usr/sbin/kopano-gateway")
    node.parameters["manager"] = "direct"
    assert node.probe().code == 7 and node.probe(services="gateway").code == 5
    node.refuses(5, "/usr/sbin/kopano-gateway", "install kopano-gateway", "binary_dir")
    node.stops()


def test_start_without_systemd_is_refused(node: Node) -> None:
    node.machine.systemd.is_running = False
    assert node.probe().code in (5, 7)
    node.refuses(5, "systemd", "manager=direct")
    node.stops()


def test_standby_without_kopano_is_not_installed(node: Node) -> None:
    for name in NAMES:
        unit(node.machine, name).load = "not-found"
        node.machine.files.remove(f"/usr/sbin/kopano-{name}")
    node.machine.files.content = {path: content for path, content
                                  in node.machine.files.content.items()
                                  if not path.startswith("/etc/kopano")}
    node.machine.children.answer(["dpkg-query"], code=1)
    assert node.probe().code == 5
    node.stops()


# A configuration file that is unreadable, or has the wrong key

def hide_file(node: Node) -> None:
    node.machine.files.failing["/etc/kopano/gateway.cfg"] = errno.EACCES


def scramble_file(node: Node) -> None:
    node.machine.files.put("/etc/kopano/gateway.cfg", b"\x00\x01\xff" * 100)


def write_old_key(node: Node) -> None:
    node.write("gateway", f"server_bind = {ADDRESS}\n")


def remove_server_file(node: Node) -> None:
    node.machine.files.remove("/etc/kopano/server.cfg")


@pytest.mark.parametrize("spoil, words", [
    (hide_file, ["/etc/kopano/gateway.cfg", "Permission denied", "readable"]),
    (scramble_file, ["/etc/kopano/gateway.cfg", "line 1", "restore"]),
    (write_old_key, ["/etc/kopano/gateway.cfg line 1", "server_bind", "imap_listen"]),
    (remove_server_file, ["/etc/kopano/server.cfg", "copy it"])])
def test_bad_configuration_file_fails_only_the_start(
        node: Node, spoil: Spoil, words: List[str]) -> None:
    spoil(node)
    assert node.probe().code == 7
    node.refuses(5, *words)
    node.stops()


@pytest.mark.parametrize("spoil", [hide_file, scramble_file, write_old_key, remove_server_file])
def test_configuration_broken_after_start_changes_nothing(node: Node, spoil: Spoil) -> None:
    node.started()
    spoil(node)
    assert node.monitor().code == 0
    assert node.monitor(10).code == 0
    assert node.monitor(20).code == 0
    assert node.probe().code == 0
    node.stops()


# Data that is not mounted, an address that is not here

def unmount(node: Node) -> None:
    node.machine.unmount(str(node.data))


def mount_read_only(node: Node) -> None:
    node.machine.mount(str(node.data), "ext4", "/dev/drbd1", "ro")


def lose_address(node: Node) -> None:
    node.machine.sockets.addresses.discard(ADDRESS)


LOST_RESOURCES = [(unmount, ["not a mount point", "Filesystem"]),
                  (mount_read_only, ["read-only", "/dev/drbd1"]),
                  (lose_address, [ADDRESS, "not an address of this node", "IPaddr2"])]


@pytest.mark.parametrize("spoil, words", LOST_RESOURCES)
def test_start_needs_the_data_and_the_address(node: Node, spoil: Spoil, words: List[str]) -> None:
    spoil(node)
    assert node.probe().code == 7
    reason = node.refuses(1, *words)
    assert spoil is lose_address or str(node.data) in reason
    node.stops()


@pytest.mark.parametrize("spoil, words", LOST_RESOURCES)
def test_lost_data_or_address_fails_the_monitor(node: Node, spoil: Spoil, words: List[str]) -> None:
    node.started()
    spoil(node)
    answer = node.monitor()
    assert answer.code == 1
    assert (str(node.data) if spoil is not lose_address else ADDRESS) in answer.reason
    node.stops()


# Some services up, some down

def test_probe_ignores_a_leftover_frontend_on_the_standby(node: Node) -> None:
    """Exit code 0 or 1 would stop the services on the active node."""
    node.machine.systemd.start("kopano-gateway.service")
    answer = node.probe()
    assert answer.code == 7
    assert "WARNING: gateway is running on this node" in answer.log


@pytest.mark.parametrize("name", ["server", "search"])
def test_probe_fails_if_a_standby_service_uses_the_data(
        make_node: Callable[..., Node], name: str) -> None:
    node = make_node(names=(*NAMES, "search"))
    node.machine.systemd.start(f"kopano-{name}.service")
    answer = node.probe()
    assert answer.code == 1 and "gateway" in answer.reason


def test_start_completes_a_partly_running_group(node: Node) -> None:
    node.started()
    untouched = {name: node.main(name).pid for name in NAMES if name not in ("gateway", "ical")}
    node.main("gateway").die()
    node.main("ical").die()
    node.machine.systemd.calls.clear()
    node.started()
    assert node.launched() == ["gateway", "ical"]
    assert {name: node.main(name).pid for name in untouched} == untouched
    assert node.monitor().code == 0


def test_monitor_names_the_dead_service(node: Node) -> None:
    for name in NAMES:
        node.started().lose(name)
        answer = node.monitor()
        assert answer.code == 1 and answer.reason.startswith(f"{name}: ")
        assert node.probe().code == 1
        degraded = node.monitor(optional_services=name)
        assert degraded.code == 190
        assert name in degraded.reason and f"journalctl -u kopano-{name}" in degraded.reason
        assert node.probe(optional_services=name).code == 0
    node.stops()


def test_all_down_is_not_running(node: Node) -> None:
    node.started()
    node.lose(*NAMES)
    answer = node.monitor()
    assert answer.code == 7 and "no service is running" in answer.reason


# The database cannot be reached

def test_start_waits_for_the_database_until_its_timeout(node: Node) -> None:
    node.database.die()
    answer = node.start(timeout=120)
    assert answer.code == 1
    assert "database 'kopano' at 192.0.2.101:3306" in answer.reason
    assert "waited" in answer.reason and answer.seconds > 90
    assert node.launched() == [] and not node.is_marked()
    node.stops()


def test_start_continues_when_the_database_comes_up(node: Node) -> None:
    node.database.die()
    node.machine.clock.after(70.0, node.regain_database)
    answer = node.start()
    assert answer.code == 0 and 70 <= answer.seconds < 80


def test_lost_database_degrades_until_it_returns(node: Node) -> None:
    node.started()
    node.lose_database()
    assert node.probe().code == 0
    assert node.monitor().code == 0
    answer = node.monitor(10)
    assert answer.code == 190
    assert "database 'kopano' at 192.0.2.101:3306" in answer.reason
    assert node.monitor(20).code == 190
    node.regain_database()
    assert node.monitor(10).code == node.monitor(20).code == 0
    node.lose_database()
    node.stops()


# Other faults

def test_stop_succeeds_with_unresponsive_services(node: Node) -> None:
    node.started()
    node.script("dagent", LMTP).mode = "unresponsive"
    node.main("server").state = "T"
    node.stops()


def test_probe_fails_for_a_server_outside_its_unit(node: Node) -> None:
    """This follows a lost /run or a start outside the cluster. A server must be reported."""
    outside = program("server")
    outside.listens = {}
    node.machine.processes.run(outside)
    answer = node.probe()
    assert answer.code == 1 and "server is running outside its unit" in answer.reason
    node.stops()
