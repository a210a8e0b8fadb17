# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent and Kopano's faults: upgrades, hangs, ignored signals, crashes, wrong exit codes."""

from __future__ import annotations

import socket

import pytest

from agent_node import KOPANO_IP, Node
from waiting import wait_for

pytestmark = pytest.mark.weekly

MANAGERS = ["systemd", "direct"]

# Occupies a service's port on the floating address.
SQUATTER = """python3 -c "
import socket, sys, time
taken = socket.socket()
taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
taken.bind(('""" + KOPANO_IP + """', %d))
taken.listen()
open('/run/squatting', 'w').close()
time.sleep(60)
" """


# Blocks changes to the table, as a database backup does.
READER = """exec mariadb kopano -e "LOCK TABLES settings READ; SELECT SLEEP(600)" """


def test_start_reports_dead_ldap_server(node: Node) -> None:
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
    assert node.pids("dagent") == [], "the dagent would bounce all mail"
    node.stopped(services="server dagent")


@pytest.mark.parametrize("manager", MANAGERS)
def test_start_waits_for_database_upgrade(node: Node, manager: str) -> None:
    node.vices("server: slow_upgrade=8")
    start = node.begin("start", manager=manager, services="server dagent")
    node.await_log("server", "Start: Database upgrade")
    # The port is open, but the server does not respond.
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
def test_upgrade_gets_one_sigterm_and_is_never_killed(node: Node, manager: str) -> None:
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


def test_no_second_sigterm_after_systemctl_stop_in_upgrade(node: Node) -> None:
    node.vices("server: slow_upgrade=4")
    start = node.begin("start", services="server", timeout=60)
    node.await_log("server", "Start: Database upgrade")
    node.sh("systemctl stop --no-block kopano-server")
    answer = start.answer()
    assert answer.code == 1 and "server" in answer.reason
    node.stopped(services="server")
    assert "Server shutdown complete" in node.log("server")


@pytest.mark.parametrize("manager", MANAGERS)
def test_slow_stop_is_not_killed(node: Node, manager: str) -> None:
    node.vices("server: slow_stop=1.5", "spooler: send_for=5")
    services = "server spooler"
    node.started(manager=manager, services=services)
    wait_for("the sending child", lambda: len(node.pids("spooler")) == 3)
    answer = node.stopped(manager=manager, services=services)
    assert "SIGKILL" not in answer.stderr and answer.seconds > 1.5
    assert "Server shutdown complete" in node.log("server")


@pytest.mark.parametrize("manager", MANAGERS)
def test_service_that_ignores_sigterm_is_killed_in_time(node: Node, manager: str) -> None:
    node.vices("*: ignore_term", "gateway: ignore_term_child", "server: ignore_term_child")
    services = "server dagent gateway"
    node.started(manager=manager, services=services)
    answer = node.stopped(manager=manager, services=services, timeout=6)
    assert answer.seconds < 6
    for service in services.split():
        assert f"{service} did not stop in time; sending SIGKILL" in answer.stderr
    assert node.monitor(manager=manager, services=services).code == 7


@pytest.mark.parametrize("manager, service", [
    ("systemd", "spooler"), ("direct", "server"), ("direct", "spooler")])
def test_stop_kills_child_that_outlives_its_parent(node: Node, manager: str, service: str) -> None:
    node.vices(f"{service}: ignore_term_child")
    services = "server" if service == "server" else f"server {service}"
    node.started(manager=manager, services=services)
    wait_for("the child", lambda: len(node.pids(service)) == (3 if service == "spooler" else 2))
    parent = node.parent(service)
    stop = node.begin("stop", manager=manager, services=services, timeout=15)
    wait_for("the end of the parent", lambda: parent not in node.pids(service))
    # Without a unit, a record or a port, the agent sees only a process that runs the program.
    assert node.probe(manager=manager, services=services).code in (0, 1)
    unclear = (0, 1) if (manager, service) == ("direct", "spooler") else (1,)
    code = node.monitor(manager=manager, services=services).code
    assert code in unclear or code == 7 and node.living() == {}, "it waits for what is stopping"
    answer = stop.answer()
    assert answer.code == 0 and answer.seconds < 15 and "SIGKILL" in answer.stderr
    node.stopped(manager=manager, services=services)


@pytest.mark.parametrize("manager", MANAGERS)
def test_start_fails_if_service_exits_with_0(node: Node, manager: str) -> None:
    for service in ("server", "dagent"):
        node.vices(f"{service}: dead_but_exit_0")
        services = "server" if service == "server" else f"server {service}"
        answer = node.start(manager=manager, services=services)
        assert answer.code == 1 and answer.seconds < 20
        assert f"{service} exited right after its start" in answer.reason
    node.stopped(manager=manager)


@pytest.mark.parametrize("manager, service, port", [
    ("systemd", "dagent", 2003), ("direct", "server", 236)])
def test_start_reports_port_in_use(node: Node, manager: str, service: str, port: int) -> None:
    """kopano-server up to 8.7 then kills its process group, and kopano-dagent exits with 0."""
    services = "server" if service == "server" else f"server {service}"
    squatter = node.begin_sh("rm -f /run/squatting; exec " + SQUATTER % port)
    wait_for("the squatter", lambda: node.sh("ls /run/squatting 2>&1 || :") == "/run/squatting\n")
    answer = node.start(manager=manager, services=services)
    node.sh("pkill -f '[t]aken.listen' || :")
    squatter.answer()
    assert answer.code == 1 and answer.seconds < 20
    # The agent reports what it sees first: the foreign listener, or the dead service.
    taken = f"{service} is broken: another process is listening on {KOPANO_IP}:{port}"
    assert taken in answer.reason \
        or f"Unable to bind to {KOPANO_IP}:{port}: Address already in use" in answer.reason
    node.started(manager=manager, services=services)
    node.stopped(manager=manager, services=services)


@pytest.mark.parametrize("manager", MANAGERS)
def test_hanging_server_fails_start_and_is_stopped(node: Node, manager: str) -> None:
    """The server has no pid file and no SIGTERM handler, as when it waits for MySQL."""
    node.vices("server: hang_on_start")
    answer = node.start(manager=manager, services="server", timeout=15)
    assert answer.code == 1 and 3 < answer.seconds < 15
    assert "server" in answer.reason and "sends no banner" in answer.reason
    assert node.sh("ls /run/kopano/server.pid 2>&1 || :").endswith("No such file or directory\n")
    assert len(node.pids("server")) == 1
    node.stopped(manager=manager, services="server")


@pytest.mark.parametrize("manager", MANAGERS)
def test_suspended_server_fails_monitor_and_stops_cleanly(node: Node, manager: str) -> None:
    """A process in state T handles SIGTERM only after SIGCONT."""
    node.started(manager=manager, services="server dagent")
    node.kill(*node.pids("server"), signal="STOP")
    answer = node.monitor(manager=manager, services="server dagent")
    assert answer.code == 1 and "state T" in answer.reason
    assert node.probe(manager=manager, services="server dagent").code == 1
    start = node.start(manager=manager, services="server dagent", timeout=6)
    assert start.code == 1 and "state T" in start.reason
    answer = node.stopped(manager=manager, services="server dagent")
    assert answer.seconds < 20
    assert "Server shutdown complete" in node.log("server"), "the shutdown was not clean"


@pytest.mark.parametrize("manager", MANAGERS)
def test_version_query_is_not_treated_as_server(node: Node, manager: str) -> None:
    """Every start runs `kopano-server -V`, and so does validate-all from crm or pcs."""
    # The pipe is full, so the process blocks on its output.
    query = node.begin_sh("rm -f /run/full; mkfifo /run/full; exec 3<>/run/full;"
                          " head -c 65536 /dev/zero >&3; exec kopano-server -V >&3")
    find_query = "pgrep -fx '.*kopano-server -V' || :"      # not the shell before its exec
    before = wait_for("the version query", lambda: node.sh(find_query))
    assert node.probe(manager=manager, services="server").code == 7
    node.started(manager=manager, services="server")
    assert node.probe(manager=manager, services="server").code == 0
    node.stopped(manager=manager, services="server")
    assert before.strip() in node.sh(find_query).split(), "it was treated as the service"
    assert node.monitor(manager=manager, services="server").code == 7
    node.kill(int(before))
    assert query.answer().code == -9
