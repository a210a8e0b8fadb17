# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:kopano on all kinds of installations: more services, other addresses, links."""

from __future__ import annotations

import copy
from typing import Any, Callable, Dict, List

import pytest
from fake_machine import FakeUnit, Program, Script
from kopano_machine import ADDRESS, NAMES, unit
from kopano_node import LMTP, NO_SESSION, Node

from mailha.node import paths
from mailha.node.commands import ChildResult
from mailha.products.kopano.profile import SERVICES
from mailha.services import records

IPV6 = "2001:db8::64"
MORE: Dict[str, Program] = {
    # A script: the kernel shows its interpreter.
    "search": Program("/usr/bin/python3.9", ["/usr/bin/python3", "/usr/sbin/kopano-search", "-F"],
                      listens={"/var/run/kopano/search.sock": Script()},
                      pid_file="/var/run/kopano/search.pid"),
    "presence": Program("/usr/bin/python3.9",
                        ["/usr/bin/python3", "/usr/sbin/kopano-presence", "-F"],
                        listens={("127.0.0.1", 1234): Script(
                            answers={b"HEAD": b"HTTP/1.0 501 Unsupported method\r\n"})}),
    "spamd": Program("/usr/bin/python3.9", ["/usr/bin/python3", "/usr/sbin/kopano-spamd", "-F"]),
    "statsd": Program("/usr/libexec/kopano/kopano-statsd"),
    "grapi": Program("/usr/bin/python3.9", ["/usr/bin/python3", "/usr/sbin/kopano-grapi", "serve"]),
    "kapid": Program("/usr/libexec/kopano/kopano-kapid"),
    "konnect": Program("/usr/libexec/kopano/kopano-konnectd"),
}


@pytest.fixture
def full(make_node: Callable[..., Node]) -> Node:
    """Return a node on which every supported service is installed."""
    node = make_node()
    for name, program in copy.deepcopy(MORE).items():
        script = program.arguments[1] if program.arguments else program.executable
        node.machine.files.put(script, b"#!")
        node.machine.systemd.add(SERVICES[name].unit, FakeUnit(
            program=program, properties={"commands": [[script, "-F"]]}))
    node.write("search", f"index_path = {node.data}/search\n")
    node.parameters["services"] = " ".join(SERVICES)
    return node


def running_units(node: Node) -> List[str]:
    """Return the units that have a running process."""
    return sorted({running.cgroup.rpartition("/")[2]
                   for running in node.machine.processes.table.values()
                   if running is not node.database})


# All services

def test_every_service_is_started_monitored_and_stopped(full: Node) -> None:
    full.started()
    assert running_units(full) == sorted(profile.unit for profile in SERVICES.values())
    assert full.monitor().code == 0 and full.monitor(10).code == 0 and full.probe().code == 0
    assert full.stop().code == 0 and running_units(full) == []
    assert full.monitor().code == 7


def test_death_of_each_extra_service_is_noticed(full: Node) -> None:
    full.started()
    for name in MORE:
        full.machine.systemd.lose(SERVICES[name].unit)
        answer = full.monitor()
        assert answer.code == 1 and answer.reason.startswith(f"{name}: ")
        full.started()
        assert full.monitor().code == 0


@pytest.mark.parametrize("name", ["statsd", "grapi"])
def test_service_without_listener_must_survive_its_start(full: Node, name: str) -> None:
    program = full.machine.systemd._units[SERVICES[name].unit].program
    assert program is not None
    program.exit_after = 0.5
    answer = full.start()
    assert answer.code == 1 and f"{name} exited right after its start" in answer.reason


def test_python_service_outside_its_unit_is_found(full: Node) -> None:
    outside = full.machine.processes.run(MORE["search"])
    answer = full.probe()
    assert answer.code == 1 and "search" in answer.reason
    assert full.stop().code == 0 and not outside.here


def test_search_index_on_the_system_disk_is_refused(full: Node) -> None:
    full.machine.files.remove("/etc/kopano/search.cfg")
    answer = full.start()
    assert answer.code == 1
    assert "/var/lib/kopano/search" in answer.reason and "data_dir" in answer.reason


# Addresses

@pytest.mark.parametrize("written, bound, probed", [
    ("*:2003", ("*", 2003), ("127.0.0.1", 2003)),
    (f"[{IPV6}]:2003", (IPV6, 2003), (IPV6, 2003)),
    ("[::]:2003", ("::", 2003), ("::1", 2003)),
    ("127.0.0.1:2003 *:2003", ("*", 2003), ("127.0.0.1", 2003))])
def test_wildcards_and_ipv6(node: Node, written: str, bound: Any, probed: Any) -> None:
    node.machine.sockets.addresses.add(IPV6)
    node.write("dagent", f"lmtp_listen = {written}\n")
    program = unit(node.machine, "dagent").program
    assert program is not None
    program.listens = {bound: program.listens[LMTP]}
    connect, wanted = node.machine.sockets.connect, []

    def spy(endpoint: Any, timeout: float) -> Any:
        wanted.append(endpoint)
        return connect(endpoint, timeout)

    node.machine.sockets.connect = spy  # type: ignore[method-assign]
    node.started()
    assert probed in wanted
    assert node.monitor().code == 0 and node.monitor(10).code == 0


def test_missing_ipv6_address_is_refused(node: Node) -> None:
    node.write("ical", f"ical_listen = [{IPV6}]:8080\n")
    answer = node.start()
    assert answer.code == 1 and IPV6 in answer.reason


def test_briefly_missing_address_is_not_a_failure(node: Node) -> None:
    """After a link comes back, an IPv6 address is unusable during duplicate address detection."""
    node.started()
    node.machine.sockets.addresses.discard(ADDRESS)
    node.machine.clock.after(1.5, lambda: node.machine.sockets.addresses.add(ADDRESS))
    answer = node.monitor()
    assert answer.code == 0 and answer.seconds < 3


def test_listener_bound_to_an_interface_gets_no_banner_check(node: Node) -> None:
    """kopano-gateway.cfg(5) documents "*%eth0:143"."""
    node.write("dagent", "lmtp_listen = *%eth0:2003\n")
    program = unit(node.machine, "dagent").program
    assert program is not None
    program.listens = {("*", 2003): program.listens[LMTP]}
    node.started()
    assert node.monitor(10).code == 0
    assert 2003 not in [endpoint[1] for endpoint in node.machine.sockets.connected]


def test_node_with_only_frontends_needs_no_server_package(make_node: Callable[..., Node]) -> None:
    """The server and its package are on another node."""
    node = make_node(names=("gateway", "ical"))
    node.machine.children.answer(["dpkg-query"], function=lambda ran: ChildResult(
        0, b"installed 8.7.25-1\n" if "kopano-gateway" in ran.argv else b"not-installed \n"))
    assert node.started().monitor(10).code == 0


def test_two_releases_are_installed_side_by_side(
        node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel reports the resolved path of a process, so the agent must resolve links too."""
    resolve, links = paths.resolve, {"/opt/kopano/sbin": "/opt/kopano-8.7.25/sbin"}
    monkeypatch.setattr(paths, "resolve", lambda machine, path, **more: links.get(path)
                        or resolve(machine, path, **more))
    for name in NAMES:
        program = node.machine.children.programs[f"/usr/sbin/kopano-{name}"]
        program.executable = f"/opt/kopano-8.7.25/sbin/kopano-{name}"
        node.machine.children.programs[program.executable] = program
        node.machine.files.put(program.executable, b"\x7fELF")
    # This release is not from a package, so the installed package must be ignored.
    node.install("8.4.0")
    node.machine.files.put("/opt/kopano/sbin/kopano-server", b"\x7fELF")
    node.machine.children.answer(["/opt/kopano/sbin/kopano-server", "-V"],
                                 stdout=b"kopano-server 8.7.25\n")
    node.parameters.update(manager="direct", binary_dir="/opt/kopano/sbin")
    node.started()
    node.machine.files.remove(records.path_of(node.resource))
    assert node.probe().code == 0
    assert node.stop().code == 0
    assert [process for process in node.machine.processes.table.values()
            if "kopano" in process.program.executable] == []


def test_port_held_by_another_daemon_fails_the_start(node: Node) -> None:
    dovecot = node.machine.processes.run(Program("/usr/sbin/dovecot", listens={
        (ADDRESS, 143): Script(banner=b"* OK Dovecot ready\r\n")}))
    program = unit(node.machine, "gateway").program
    assert program is not None
    del program.listens[(ADDRESS, 143)]
    answer = node.start(timeout=60)
    assert answer.code == 1 and "another process" in answer.reason
    assert node.stop().code == 0 and dovecot.here


# The data directory

@pytest.mark.parametrize("more", ["/", "//", "/."])
def test_data_directory_may_be_written_in_several_ways(node: Node, more: str) -> None:
    path = f"{node.data}{more}"
    node.started(data_dir=path)
    assert node.monitor(data_dir=path).code == 0
    node.machine.unmount(str(node.data))
    assert node.monitor(data_dir=path).code == 1


def test_data_directory_may_be_a_symlink(node: Node) -> None:
    link = node.data.parent / f"{node.data.name}-link"
    link.symlink_to(node.data)
    node.started(data_dir=str(link))
    assert node.monitor(data_dir=str(link)).code == 0
    node.machine.unmount(str(node.data))
    answer = node.monitor(data_dir=str(link))
    assert answer.code == 1 and str(node.data) in answer.reason


def test_monitor_and_stop_do_not_hang_with_the_data_disk(node: Node) -> None:
    node.started()
    node.machine.children.hanging.add("*")
    for answer in (node.monitor(), node.probe()):
        assert answer.code == 0 and answer.seconds == 0
    for answer in (node.monitor(10), node.monitor(20)):
        assert answer.code == 190 and answer.seconds < 30.0
    assert node.stop().code == 0 and node.alive() == []


# Time

@pytest.mark.parametrize("jump", [-1e9, 1e9])
def test_clock_jump_changes_nothing(node: Node, jump: float) -> None:
    def leap() -> None:
        node.machine.clock.wall_offset += jump

    node.machine.clock.after(0.5, leap)
    node.started()
    assert node.monitor(10).code == 0
    node.machine.clock.after(0.05, leap)
    assert node.stop().code == 0 and node.alive() == []


@pytest.mark.parametrize("timeout", [20, 60])
def test_short_timeouts_suffice_for_a_healthy_node(node: Node, timeout: int) -> None:
    node.started(timeout=timeout)
    assert node.monitor(10, timeout=timeout).code == 0
    assert node.stop(timeout=timeout).code == 0


@pytest.mark.parametrize("timeout", [20, 60])
def test_short_timeouts_are_met_on_a_faulty_node(node: Node, timeout: int) -> None:
    for name in NAMES:
        program = unit(node.machine, name).program
        assert program is not None
        program.ignores_term, program.unresponsive_for = True, 10_000.0
    answer = node.start(timeout=timeout)
    assert answer.code == 1 and "server" in answer.reason
    assert node.stop(timeout=timeout).code == 0 and node.alive() == []


def test_frontends_do_not_start_without_their_server(make_node: Callable[..., Node]) -> None:
    node = make_node(names=("dagent", "gateway"))
    node.script("dagent", LMTP).banner = NO_SESSION
    answer = node.start(timeout=60)
    assert answer.code == 1 and "421 internal error: GetSession failed" in answer.reason
    assert node.stop().code == 0 and node.alive() == []


def test_package_update_under_running_services_is_tolerated(node: Node) -> None:
    node.started()
    node.install("8.7.26.0-0+1.1")
    assert node.monitor().code == node.monitor(10).code == node.monitor(20).code == 0
    assert node.stop().code == 0
    node.started()
