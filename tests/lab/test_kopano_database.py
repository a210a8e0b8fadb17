# SPDX-License-Identifier: GPL-2.0-or-later
"""How the Kopano agent probes a real MariaDB.

Each test sends a few lines of Python to the machine. They run with mailha's library, and print the
result as JSON.
"""

from __future__ import annotations

import json
import shutil
import tempfile
import textwrap
from pathlib import Path
from typing import Any, Iterator

import calling
import pytest
from agent_node import AGENT
from kopano_faults import refuse
from standin_machine import MYSQL_IP, Machine
from twonode import package
from waiting import wait_for

PRELUDE = """
import json, os, socket, sys, time
sys.path.insert(0, "/usr/lib/ocf/lib")
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.kopano import configuration, installed
from mailha.products.mariadb import database, durability
machine = Machine()
version = installed.installed_version(machine, 10)

def reach(timeout=30.0):
    server = configuration.load(machine, "server", "/etc/kopano", version)
    database.probe(machine, server.database, timeout)

def report(value):
    print(json.dumps(value))

def outcome(function, *arguments):
    begin = time.monotonic()
    try:
        text = ["", str(function(*arguments))]
    except errors.MailhaError as error:
        text = [type(error).__name__, str(error)]
    return [*text, time.monotonic() - begin]
"""


@pytest.fixture(scope="module")
def node(image: Path) -> Iterator[Machine]:
    with Machine(image) as machine:
        with tempfile.TemporaryDirectory() as directory:
            package.install_as_layer(image, (), Path(directory) / "suite")
            shutil.copytree(Path(directory) / "suite" / package.LIBRARY,
                            machine.path(package.LIBRARY))
            agents = Path(AGENT).parent
            shutil.copytree(f"{directory}/suite{agents}", machine.path(str(agents)))
        yield machine


@pytest.fixture(autouse=True)
def fresh(node: Machine) -> None:
    node.reset()


def ask(node: Machine, code: str) -> Any:
    """Run code on the machine and return the value that it reports."""
    exit_code, text = node.answer("python3", "-I", "-c", PRELUDE + textwrap.dedent(code),
                                  timeout=90)
    assert exit_code == 0, text
    return json.loads(text)


def test_probe_reports_why_database_is_unreachable(node: Machine) -> None:
    assert ask(node, "report(outcome(reach))")[:2] == ["", "None"]
    node.run("pkill -STOP -x mariadbd")
    kind, text, seconds = ask(node, "report(outcome(reach, 1.0))")
    assert kind == "DatabaseUnreachable" and "timed out (" in text and seconds < 30
    node.run("pkill -CONT -x mariadbd")
    node.kill_database()
    kind, text, _ = ask(node, "report(outcome(reach))")
    assert kind == "DatabaseUnreachable"
    assert text.startswith(f"database 'kopano' at {MYSQL_IP}:3306 cannot be reached: ")
    assert "Connection refused" in text


def test_probe_quotes_too_many_connections(node: Machine) -> None:
    before = node.sql("SELECT @@max_connections")
    node.sql("SET GLOBAL max_connections = 10")
    try:
        kind, text, _ = ask(node, f"""
            held = [socket.create_connection(("{MYSQL_IP}", 3306)) for _ in range(20)]
            for connection in held[:11]:
                connection.recv(1)
            report(outcome(reach))
            """)
        assert kind == "DatabaseUnreachable"
        assert "it replies 'Too many connections'; raise max_connections" in text
    finally:
        wait_for("the connections' end",
                 lambda: node.answer("mariadb", "-e",
                                     f"SET GLOBAL max_connections = {before}")[0] == 0)


def monitor(node: Machine, level: int) -> tuple[int, str]:
    """Return exit code and output of a recurring monitor of the server."""
    variables = calling.environment("kopano", "monitor", timeout=60, interval=30, level=level,
                                    parameters={"services": "server", "manager": "direct"})
    return node.answer("env", *map("=".join, variables.items()), AGENT, "monitor")


def test_monitor_detects_threads_without_database(node: Machine) -> None:
    node.serve("server")
    assert monitor(node, 10)[0] == 0
    node.run(refuse(1))
    for level in (10, 0, 0):
        code, text = monitor(node, level)
        assert code == 190 and "cannot use database 'kopano'" in text, text


def test_settings_that_lose_mail_are_found(node: Machine) -> None:
    settings = """
        settings = durability.query_running_settings(machine, "/run/mysqld/mysqld.sock", 30.0)
        dangers = durability.find_dangers(machine, settings, [])
        report([danger.setting for danger in dangers])
        """
    assert ask(node, settings) == []
    node.sql("SET GLOBAL innodb_flush_log_at_trx_commit = 2")
    assert ask(node, settings) == ["innodb_flush_log_at_trx_commit = 2"]
    node.sql("SET GLOBAL innodb_flush_log_at_trx_commit = 1")


@pytest.fixture
def strict(node: Machine) -> Iterator[None]:
    """Start a MariaDB that blocks a host after 3 errors, in place of the default 100."""
    hosts = node.path("/etc/hosts")
    text = hosts.read_text()
    # MariaDB counts errors only for clients whose address resolves to a name.
    hosts.write_text(f"{text}{MYSQL_IP} node\n")
    node.kill_database()
    node.run("setsid mariadbd --user=mysql --skip-name-resolve=0 --performance-schema=ON"
             " --max-connect-errors=3 </dev/null >/var/log/mariadbd.log 2>&1 &")
    wait_for("MariaDB", lambda: node.answer("mariadb-admin", "ping")[0] == 0)
    yield
    hosts.write_text(text)
    node.kill_database()


def test_probe_never_gets_the_node_blocked(node: Machine, strict: None) -> None:
    kopano = """
        import pymysql
        with open("/etc/kopano/server.cfg") as file:
            values = dict(line.strip().split(" = ") for line in file if line.startswith("mysql_"))
        def kopano_can_log_in():
            try:
                pymysql.connect(host=values["mysql_host"], user=values["mysql_user"],
                                password=values["mysql_password"]).close()
                return True
            except pymysql.MySQLError:
                return False
        """
    result = ask(node, kopano + """
        before = kopano_can_log_in()
        for _ in range(20):
            reach()
        report([before, kopano_can_log_in()])
        """)
    assert result == [True, True]
    assert node.sql("SELECT SUM_CONNECT_ERRORS, COUNT_HOST_BLOCKED_ERRORS FROM"
                    " performance_schema.host_cache").split() == ["0", "0"]
    # A plain port check disconnects without a login, and gets the node blocked.
    result = ask(node, kopano + f"""
        for _ in range(20):
            with socket.create_connection(("{MYSQL_IP}", 3306)) as connection:
                connection.recv(1000)
        deadline = time.monotonic() + 60
        while kopano_can_log_in() and time.monotonic() < deadline:
            time.sleep(0.1)
        report([kopano_can_log_in(), *outcome(reach)])
        """)
    assert result[:2] == [False, "DatabaseUnreachable"]
    assert "is blocked because of many connection errors" in result[2]
    assert "unblock this node with 'mariadb-admin flush-hosts'" in result[2]
    node.run("mariadb-admin flush-hosts")
    assert ask(node, "report(outcome(reach))")[:2] == ["", "None"]
