# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent against Kopano's bad habits: upgrades, silence, deafness, deaths and lies."""

from __future__ import annotations

import socket

import pytest

from agent_node import KOPANO_IP, Node
from waiting import wait_for

pytestmark = pytest.mark.slow

MANAGERS = ["systemd", pytest.param("direct", marks=pytest.mark.matrix)]

# Takes a port of the floating address away from a service.
SQUATTER = """python3 -c "
import socket, sys, time
taken = socket.socket()
taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
taken.bind(('""" + KOPANO_IP + """', %d))
taken.listen()
open('/run/squatting', 'w').close()
time.sleep(60)
" """


# Holds up whoever wants to change the table, as a backup of the database does.
READER = """exec mariadb kopano -e "LOCK TABLES settings READ; SELECT SLEEP(600)" """


@pytest.mark.matrix
def test_a_start_behind_a_dead_directory_server_said_nothing(node: Node) -> None:
    plugin = "/usr/lib/kopano/libkcserver-ldap.so"
    node.write(plugin, "")
    node.configure("server", user_plugin="ldap")
    try:
        answer = node.start(timeout=40, services="server dagent")
    finally:
        node.sh(f"rm {plugin}")
    cause = "Failure connecting any of the LDAP servers"
    assert answer.code == 1 and cause in answer.reasons[-1], str(answer)
    assert any("waiting for server: " in line and cause in line
               for line in answer.stderr.splitlines()), str(answer)
    assert node.pids("dagent") == [], "it would return all mail"
    node.stopped(services="server dagent")


@pytest.mark.parametrize("manager", MANAGERS)
def test_start_waits_until_an_upgraded_server_truly_serves(node: Node, manager: str) -> None:
    node.vices("server: slow_upgrade=8")
    start = node.begin("start", manager=manager, services="server dagent")
    node.await_log("server", "Start: Database upgrade")
    # Open, and mute.
    connection = node.lab.connect(KOPANO_IP, 236, 30)
    assert node.pids("dagent") == []
    connection.settimeout(1)
    with pytest.raises(socket.timeout):
        connection.recv(1)
    connection.close()
    assert node.probe(manager=manager, services="server dagent").code == 1
    answer = start.answer()
    assert answer.code == 0 and answer.seconds > 3
    assert "Startup succeeded" in node.log("server")
    assert node.monitor(20, manager=manager, services="server dagent").code == 0
    node.stopped(manager=manager, services="server dagent")


@pytest.mark.parametrize("manager", MANAGERS)
def test_an_upgrade_is_told_once_to_end_and_never_cut(node: Node, manager: str) -> None:
    """The second SIGTERM would kill the server in its upgrade, and its log would end there."""
    node.database("8.4.9")
    reader = node.begin_sh(READER)
    wait_for("the lock", lambda: "SLEEP" in node.sh("mariadb -e 'SHOW PROCESSLIST'"))
    start = node.begin("start", manager=manager, services="server")
    # It waits for the lock of the reader, in the middle of an ALTER TABLE.
    wait_for("the wait", lambda: "ALTER" in node.sh("mariadb -e 'SHOW PROCESSLIST'"))
    assert start.kill().killed
    for _ in range(3):
        stop = node.stop(manager=manager, services="server", killed_after=1)
        assert stop.killed and node.pids("server"), str(stop)
        monitor = node.monitor(manager=manager, services="server")
        assert monitor.code != 7, str(monitor)
    last = node.begin("stop", manager=manager, services="server")
    node.sh("pkill -f '[L]OCK TABLES'")
    reader.answer()
    answer = last.answer()
    assert answer.code == 0 and "SIGKILL" not in answer.stderr, str(answer)
    node.stopped(manager=manager, services="server")
    log = node.log("server")
    assert "Done: Database upgrade" in log and "Server shutdown complete" in log
    assert node.sh("ls /tmp/kopano-upgrade-lock 2>&1 || :").endswith("No such file or directory\n")


def test_an_upgrade_that_systemctl_was_told_to_stop_is_not_told_again(node: Node) -> None:
    node.vices("server: slow_upgrade=4")
    start = node.begin("start", services="server", timeout=60)
    node.await_log("server", "Start: Database upgrade")
    node.sh("systemctl stop --no-block kopano-server")
    answer = start.answer()
    assert answer.code == 1 and "server" in answer.reason
    node.stopped(services="server")
    assert "Server shutdown complete" in node.log("server")


@pytest.mark.parametrize("manager", MANAGERS)
def test_what_needs_its_time_to_end_is_not_killed(node: Node, manager: str) -> None:
    node.vices("server: slow_stop=1.5", "spooler: send_for=5")
    services = "server spooler"
    node.started(manager=manager, services=services)
    wait_for("the sending child", lambda: len(node.pids("spooler")) == 3)
    answer = node.stopped(manager=manager, services=services)
    assert "SIGKILL" not in answer.stderr and answer.seconds > 1.5
    assert "Server shutdown complete" in node.log("server")


@pytest.mark.parametrize("manager", MANAGERS)
def test_what_does_not_end_is_killed_inside_the_budget(node: Node, manager: str) -> None:
    node.vices("*: ignore_term", "gateway: ignore_term_child", "server: ignore_term_child")
    services = "server dagent gateway"
    node.started(manager=manager, services=services)
    answer = node.stopped(manager=manager, services=services, timeout=6)
    assert answer.seconds < 6
    for service in services.split():
        assert f"{service} did not stop in time; sending SIGKILL" in answer.stderr
    assert node.monitor(manager=manager, services=services).code == 7


@pytest.mark.parametrize("manager, service", [
    ("systemd", "spooler"), pytest.param("direct", "server", marks=pytest.mark.matrix),
    pytest.param("systemd", "gateway", marks=pytest.mark.matrix),
    pytest.param("direct", "spooler", marks=pytest.mark.matrix)])
def test_a_child_that_outlives_its_parent_is_no_clean_stop(
        node: Node, manager: str, service: str) -> None:
    node.vices(f"{service}: ignore_term_child")
    services = "server" if service == "server" else f"server {service}"
    node.started(manager=manager, services=services)
    wait_for("the child", lambda: len(node.pids(service)) == (3 if service == "spooler" else 2))
    parent = node.parent(service)
    stop = node.begin("stop", manager=manager, services=services, timeout=15)
    wait_for("the end of the parent", lambda: parent not in node.pids(service))
    # Without unit, record and port, a process that runs the program is all that can be seen.
    assert node.probe(manager=manager, services=services).code in (0, 1)
    unclear = (0, 1) if (manager, service) == ("direct", "spooler") else (1,)
    code = node.monitor(manager=manager, services=services).code
    assert code in unclear or code == 7 and node.living() == {}, "it waits for what is stopping"
    answer = stop.answer()
    assert answer.code == 0 and answer.seconds < 15 and "SIGKILL" in answer.stderr
    node.stopped(manager=manager, services=services)


@pytest.mark.parametrize("manager", MANAGERS)
def test_exit_code_0_proves_nothing(node: Node, manager: str) -> None:
    for service in ("server", "dagent"):
        node.vices(f"{service}: dead_but_exit_0")
        services = "server" if service == "server" else f"server {service}"
        answer = node.start(manager=manager, services=services)
        assert answer.code == 1 and answer.seconds < 20
        assert f"{service} exited right after its start" in answer.reason
    node.stopped(manager=manager)


@pytest.mark.parametrize("manager, service, port", [
    ("systemd", "dagent", 2003), *(pytest.param(*each, marks=pytest.mark.matrix) for each in [
        ("direct", "server", 236), ("systemd", "server", 236), ("direct", "dagent", 2003)])])
def test_a_port_that_is_taken_ends_with_the_reason_and_not_the_agent(
        node: Node, manager: str, service: str, port: int) -> None:
    """kopano-server up to 8.7 kills its whole process group then, and kopano-dagent says 0."""
    services = "server" if service == "server" else f"server {service}"
    squatter = node.begin_sh("rm -f /run/squatting; exec " + SQUATTER % port)
    wait_for("the squatter", lambda: node.sh("ls /run/squatting 2>&1 || :") == "/run/squatting\n")
    answer = node.start(manager=manager, services=services)
    node.sh("pkill -f '[t]aken.listen' || :")
    squatter.answer()
    assert answer.code == 1 and answer.seconds < 20
    # Whichever is seen first: who has the port, or that the service is dead.
    assert f"{service} is broken: another process listens on {KOPANO_IP}:{port}" in answer.reason \
        or f"Unable to bind to {KOPANO_IP}:{port}: Address already in use" in answer.reason
    node.started(manager=manager, services=services)
    node.stopped(manager=manager, services=services)


@pytest.mark.parametrize("manager", MANAGERS)
def test_a_server_that_hangs_is_waited_for_to_the_end_and_found_by_stop(
        node: Node, manager: str) -> None:
    """It has no pid file and no handler of SIGTERM, as one that waits for MySQL."""
    node.vices("server: hang_on_start")
    answer = node.start(manager=manager, services="server", timeout=15)
    assert answer.code == 1 and 3 < answer.seconds < 15
    assert "server" in answer.reason and "sends no banner" in answer.reason
    assert node.sh("ls /run/kopano/server.pid 2>&1 || :").endswith("No such file or directory\n")
    assert len(node.pids("server")) == 1
    node.stopped(manager=manager, services="server")


@pytest.mark.parametrize("manager", MANAGERS)
def test_a_stopped_process_is_no_service_and_can_be_stopped_for_good(
        node: Node, manager: str) -> None:
    """SIGTERM waits for SIGCONT (state T), so a server held by SIGSTOP would never end."""
    node.started(manager=manager, services="server dagent")
    node.kill(*node.pids("server"), signal="STOP")
    answer = node.monitor(manager=manager, services="server dagent")
    assert answer.code == 1 and "state T" in answer.reason
    assert node.probe(manager=manager, services="server dagent").code == 1
    start = node.start(manager=manager, services="server dagent", timeout=6)
    assert start.code == 1 and "state T" in start.reason
    answer = node.stopped(manager=manager, services="server dagent")
    assert answer.seconds < 20
    assert "Server shutdown complete" in node.log("server"), "it was not let end by itself"


@pytest.mark.parametrize("manager", MANAGERS)
def test_a_server_that_is_asked_for_its_version_is_no_server(node: Node, manager: str) -> None:
    """Every start asks, and so does crm or pcs through validate-all, beside whatever runs."""
    # Its answer finds no room in the pipe, so it stays.
    asked = node.begin_sh("rm -f /run/full; mkfifo /run/full; exec 3<>/run/full;"
                          " head -c 65536 /dev/zero >&3; exec kopano-server -V >&3")
    asking = "pgrep -fx '.*kopano-server -V' || :"      # not the shell that becomes it
    before = wait_for("the question", lambda: node.sh(asking))
    assert node.probe(manager=manager, services="server").code == 7
    node.started(manager=manager, services="server")
    assert node.probe(manager=manager, services="server").code == 0
    node.stopped(manager=manager, services="server")
    assert before.strip() in node.sh(asking).split(), "it was taken for the service"
    assert node.monitor(manager=manager, services="server").code == 7
    node.kill(int(before))
    assert asked.answer().code == -9
