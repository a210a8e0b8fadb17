# SPDX-License-Identifier: GPL-2.0-or-later
"""How the agent of Kopano asks a real MariaDB whether it answers.

Each test sends a few lines of Python to the machine, which run there with mailha's library and
print what they found as JSON.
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

def tell(found):
    print(json.dumps(found))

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
            package.lay(image, (), Path(directory) / "suite")
            shutil.copytree(Path(directory) / "suite" / package.LIBRARY,
                            machine.path(package.LIBRARY))
            agents = Path(AGENT).parent
            shutil.copytree(f"{directory}/suite{agents}", machine.path(str(agents)))
        yield machine


@pytest.fixture(autouse=True)
def fresh(node: Machine) -> None:
    node.reset()


def ask(node: Machine, code: str) -> Any:
    """Run code on the machine and return what it told."""
    returned, text = node.answer("python3", "-I", "-c", PRELUDE + textwrap.dedent(code),
                                 timeout=90)
    assert returned == 0, text
    return json.loads(text)


def test_the_database_answers_or_says_why_not(node: Machine) -> None:
    assert ask(node, "tell(outcome(reach))")[:2] == ["", "None"]
    node.run("pkill -STOP -x mariadbd")
    kind, text, seconds = ask(node, "tell(outcome(reach, 1.0))")
    assert kind == "DatabaseUnreachable" and "timed out (" in text and seconds < 30
    node.run("pkill -CONT -x mariadbd")
    node.kill_database()
    kind, text, _ = ask(node, "tell(outcome(reach))")
    assert kind == "DatabaseUnreachable"
    assert text.startswith(f"database 'kopano' at {MYSQL_IP}:3306 cannot be reached: ")
    assert "Connection refused" in text


def test_too_many_connections_are_the_databases_own_words(node: Machine) -> None:
    before = node.sql("SELECT @@max_connections")
    node.sql("SET GLOBAL max_connections = 10")
    try:
        kind, text, _ = ask(node, f"""
            held = [socket.create_connection(("{MYSQL_IP}", 3306)) for _ in range(20)]
            for each in held[:11]:
                each.recv(1)
            tell(outcome(reach))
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


@pytest.mark.parametrize("dead", [1, pytest.param(6, marks=pytest.mark.matrix)])
def test_all_was_green_after_the_database_had_refused_some_threads(node: Machine, dead: int
                                                                   ) -> None:
    node.serve("server")
    assert monitor(node, 10)[0] == 0
    node.run(refuse(dead))
    for level in (10, 0, 0):
        code, text = monitor(node, level)
        assert code == 190 and "cannot use database 'kopano'" in text, text


def test_the_database_says_which_of_its_settings_lose_mail(node: Machine) -> None:
    settings = """
        settings = durability.running(machine, "/run/mysqld/mysqld.sock", 30.0)
        tell([danger.setting for danger in durability.find_dangers(machine, settings, [])])
        """
    assert ask(node, settings) == []
    node.sql("SET GLOBAL innodb_flush_log_at_trx_commit = 2")
    assert ask(node, settings) == ["innodb_flush_log_at_trx_commit = 2"]
    node.sql("SET GLOBAL innodb_flush_log_at_trx_commit = 1")


@pytest.fixture
def strict(node: Machine) -> Iterator[None]:
    """A MariaDB that bans at the third error, as it does by default at the hundredth."""
    hosts = node.path("/etc/hosts")
    text = hosts.read_text()
    # It counts only for clients whose address has a name.
    hosts.write_text(f"{text}{MYSQL_IP} node\n")
    node.kill_database()
    node.run("setsid mariadbd --user=mysql --skip-name-resolve=0 --performance-schema=ON"
             " --max-connect-errors=3 </dev/null >/var/log/mariadbd.log 2>&1 &")
    wait_for("MariaDB", lambda: node.answer("mariadb-admin", "ping")[0] == 0)
    yield
    hosts.write_text(text)
    node.kill_database()


def test_the_probe_never_gets_the_node_banned_from_its_database(node: Machine, strict: None
                                                                ) -> None:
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
    found = ask(node, kopano + """
        before = kopano_can_log_in()
        for _ in range(20):
            reach()
        tell([before, kopano_can_log_in()])
        """)
    assert found == [True, True]
    assert node.sql("SELECT SUM_CONNECT_ERRORS, COUNT_HOST_BLOCKED_ERRORS FROM"
                    " performance_schema.host_cache").split() == ["0", "0"]
    # The same without taking leave: this is what a port check does.
    found = ask(node, kopano + f"""
        for _ in range(20):
            with socket.create_connection(("{MYSQL_IP}", 3306)) as connection:
                connection.recv(1000)
        deadline = time.monotonic() + 60
        while kopano_can_log_in() and time.monotonic() < deadline:
            time.sleep(0.1)
        tell([kopano_can_log_in(), *outcome(reach)])
        """)
    assert found[:2] == [False, "DatabaseUnreachable"]
    assert "is blocked because of many connection errors" in found[2]
    assert "unblock this node with 'mariadb-admin flush-hosts'" in found[2]
    node.run("mariadb-admin flush-hosts")
    assert ask(node, "tell(outcome(reach))")[:2] == ["", "None"]
