# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:mariadb, called as by Pacemaker, on a node with a MariaDB unit."""

from __future__ import annotations

import errno
import os

import pytest
from fake_agent_machine import run_agents_on
from fake_machine import FakeMachine, FakeUnit, Program, Script
from hangs import set_cluster_status
from kopano_node import mysql_banner, mysql_refusal
from mariadb_programs import set_default_directory

from mailha.agent import run
from mailha.products.mariadb import agent as mariadb
from mailha.services import data, release, updating

SOCKET = "/run/mysqld/mysqld.sock"
NO_DISKS = b'<configuration><nodes><node id="1" uname="alice"/></nodes></configuration>'
TIMEOUTS = {"start": 900, "stop": 300, "monitor": 100}


def error(number, text):
    """Return the error packet that MariaDB sends instead of its banner."""
    content = b"\xff" + number.to_bytes(2, "little") + text
    return len(content).to_bytes(3, "little") + b"\0" + content


class Node:
    """A node. server: its MariaDB program."""

    def __init__(self, capfd):
        self._capfd = capfd
        self.machine = FakeMachine()
        self.script = Script(banner=mysql_banner(), answers={b"root\0": mysql_refusal()})
        self.server = Program("/usr/sbin/mariadbd", listens={SOCKET: self.script})
        self.unit = self.machine.systemd.add("mariadb.service", FakeUnit(program=self.server))
        self.parameters = {}
        self.machine.children.answer(["my_print_defaults"])
        self.machine.children.answer(["mariadbd"], code=127)
        set_default_directory(self.machine)
        set_cluster_status(self.machine)
        self.machine.children.answer(["/usr/sbin/cibadmin"], stdout=NO_DISKS)

    def call(self, action, interval=0):
        """Return exit code and reason."""
        environment = {
            "OCF_RESOURCE_INSTANCE": "mysqld", "HA_logfacility": "none",
            "OCF_RESKEY_CRM_meta_on_node": "alice",
            "OCF_RESKEY_CRM_meta_interval": str(interval * 1000),
            "OCF_RESKEY_CRM_meta_timeout": str(TIMEOUTS[action] * 1000),
            **{f"OCF_RESKEY_{name}": value for name, value in self.parameters.items()}}
        begin = self.machine.clock.monotonic()
        self._capfd.readouterr()
        code = run.perform(mariadb.AGENT, ["mariadb", action], environment)
        log = self._capfd.readouterr().err
        assert "internal error in" not in log, log
        assert self.machine.clock.monotonic() - begin < TIMEOUTS[action], "Pacemaker killed it"
        return code, log.partition("ocf-exit-reason:")[2].strip()

    def monitor(self):
        return self.call("monitor", interval=20)

    def watch(self, seconds):
        """Call the recurring monitor for this long; return the distinct exit codes in order."""
        codes = []
        end = self.machine.clock.monotonic() + seconds
        while self.machine.clock.monotonic() < end:
            codes.append(self.monitor()[0])
            self.machine.clock.sleep(20)
        return list(dict.fromkeys(codes))

    def alive(self):
        return [process.pid
                for process in self.machine.processes.table.values() if process.state != "Z"]


@pytest.fixture
def node(capfd, monkeypatch):
    node = Node(capfd)
    run_agents_on(monkeypatch, node.machine)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    return node


@pytest.fixture
def started(node):
    assert node.call("start") == (0, "")
    return node


def test_start_monitor_and_stop(node):
    node.unit.notify_after = 40.0
    assert node.call("monitor")[0] == 7
    assert node.call("start") == (0, "")
    assert node.unit.active == "active"
    assert node.call("monitor") == node.monitor() == (0, "")
    assert node.call("start") == (0, "")
    assert node.call("stop") == (0, "") and node.alive() == []
    assert node.call("stop") == (0, "")
    assert node.call("monitor")[0] == 7


def test_innodb_recovery_may_outlast_the_start_timeout(node):
    node.unit.notify_after = 3000.0
    assert node.call("start")[0] == 0
    [recovering] = node.alive()
    code, reason = node.monitor()
    assert code == 190 and "mariadb.service is activating" in reason
    assert node.watch(3000) == [190, 0]
    assert node.alive() == [recovering]


def test_server_on_a_full_disk_starts_when_space_is_free(node, monkeypatch):
    """Both nodes used to give up, and mail stayed down for ten minutes after space was freed."""
    full = {"/srv/mysql": "0 MiB left"}
    monkeypatch.setattr(data, "_why_full", lambda directory: full.get(directory, ""))
    node.machine.children.answer(["my_print_defaults"], stdout=b"--datadir=/srv/mysql\n")
    node.unit.notify_after, node.server.exit_after = 5.0, 0.3

    def make_room():
        full.clear()
        node.server.exit_after = None

    node.machine.clock.after(200.0, make_room)
    begin = node.machine.clock.monotonic()
    assert node.call("start") == node.monitor() == (0, "")
    assert 200 <= node.machine.clock.monotonic() - begin < 220


@pytest.mark.parametrize("behaviour", [{"ignores_term": False}, {"ignores_term": True}])
def test_hanging_server_is_restarted_after_five_minutes(started, behaviour):
    [pid] = started.alive()
    started.server.ignores_term = behaviour["ignores_term"]
    started.machine.processes.table[pid].state = "T"
    code, reason = started.monitor()
    assert code == 190 and f"has sent no banner at {SOCKET}" in reason[:128]
    assert started.watch(180) == [190]
    assert started.call("monitor")[0] == 0, "a probe of a running server"
    assert started.watch(150) == [190, 1]
    assert "it is hung and will be restarted" in started.monitor()[1]
    assert started.call("stop") == (0, "") and started.alive() == []
    assert started.call("start") == started.monitor() == (0, "")
    started.script.mode = "unresponsive"
    assert started.monitor()[0] == 190, "the five minutes begin again"


def test_hanging_disk_under_a_responsive_server_fails(started):
    started.server.directory = "/var/lib/mysql"
    assert started.monitor() == (0, "")
    started.machine.children.hanging.add("check_all")
    assert "a disk has not responded" in started.monitor()[1]
    assert started.watch(200) == [190, 1]


def test_reply_resets_the_hang_timer(started):
    for _ in range(5):
        started.script.mode = "unresponsive"
        assert started.watch(200) == [190]
        started.script.mode = "answers"
        assert started.monitor() == (0, "")


@pytest.mark.parametrize("answer", [
    error(1040, b"#08004Too many connections"), error(1129, b"Host 'localhost' is blocked")])
def test_refusal_is_named_and_restarts_nothing(started, answer):
    started.script.banner = answer
    assert started.watch(900) == [190]
    assert "MariaDB refuses new clients" in started.monitor()[1]


def test_slow_server_is_not_restarted(started):
    started.script.delay = 12.0
    assert started.watch(900) == [190]


@pytest.mark.parametrize("mode", ["refuses", "closes", "resets"])
def test_connection_errors_never_cause_a_restart(started, mode):
    started.script.banner, started.script.mode = b"", mode
    assert started.watch(900) == [190]


def test_server_on_another_socket_degrades_until_it_is_configured(node):
    node.server.listens = {"/srv/db.sock": node.script}
    assert node.call("start") == (0, "")
    assert node.watch(900) == [190]
    assert "set the 'socket' parameter" in node.monitor()[1]
    node.parameters["socket"] = "/srv/db.sock"
    assert node.monitor() == (0, "")


def test_dead_server_is_not_running(started):
    [pid] = started.alive()
    started.machine.processes.table[pid].die()
    code, reason = started.monitor()
    assert code == 7 and "mariadb.service is failed" in reason
    assert started.call("start") == started.monitor() == (0, "")


def test_server_stopped_by_mailha_update_has_a_grace_period(started):
    machine = started.machine
    machine.files.put(updating.ANNOUNCEMENT, b"")
    machine.files.times[updating.ANNOUNCEMENT] += 100
    machine.systemd.stop("mariadb.service")
    assert started.call("monitor")[0] == 7, "a probe reports the real state"
    assert started.watch(200) == [0, 7]


def test_unresponsive_systemd_does_not_fail_mariadb(started):
    started.machine.systemd.unavailable = True
    assert started.monitor() == (0, "")
    assert started.call("stop") == (0, "") and started.alive() == []
    assert started.call("monitor")[0] == 7


def test_hanging_server_is_killed_within_70_s(started):
    started.script.mode = "unresponsive"
    started.server.ignores_term = True
    assert started.watch(400) == [190, 1]
    begin = started.machine.clock.monotonic()
    assert started.call("stop") == (0, "")
    assert started.machine.clock.monotonic() - begin < 70.0


def test_manual_restart_is_not_disturbed(started):
    started.server.term_takes = 400.0
    started.machine.systemd.stop("mariadb.service")
    assert started.watch(390) == [190]


def test_node_without_mariadb_is_stopped_and_refuses_the_start(node):
    for load in ("not-found", "masked"):
        node.unit.load = load
        assert node.call("monitor")[0] == 7
        code, reason = node.call("start")
        assert code == 5 and f"mariadb.service is {load}" in reason
        assert node.call("stop") == (0, "")


def test_failed_start_quotes_mariadbs_error(node):
    node.server.exit_after, node.server.exit_code = 1.0, 1
    node.machine.children.answer(["journalctl"], stdout=(
        b"[ERROR] Aborting\n[ERROR] Can't start server: Bind on TCP/IP port\n[Note] Starting\n"))
    node.unit.notify_after = 5.0
    code, reason = node.call("start")
    assert code == 1 and "Bind on TCP/IP port" in reason
    node.unit.properties["assertion"] = False
    code, reason = node.call("start")
    assert code == 1 and "an assertion of mariadb.service failed" in reason


def test_unit_may_be_named_by_an_alias(node):
    node.machine.systemd.add("mariadb.service", FakeUnit(program=node.server,
                                                         aliases=["mysql.service"]))
    node.parameters["unit"] = "mysql"
    assert node.call("start") == node.monitor() == (0, "")
    assert "/etc/systemd/system/mariadb.service.d/zz-mailha.conf" in node.machine.files.content
    assert node.call("stop") == (0, "") and node.alive() == []


def test_read_only_run_causes_no_restart(started):
    started.script.mode = "unresponsive"
    started.machine.files.failing["/run"] = errno.EROFS
    assert started.watch(600) == [190]
    started.script.mode = "answers"
    assert started.monitor() == (0, "")


def answer_settings(node, **settings):
    """Make the server report these settings."""
    settings.setdefault("datadir", "/var/lib/mysql/")
    text = "".join(f"{name}\t{value}\n" for name, value in settings.items())
    node.machine.children.answer(["mysql"], stdout=text.encode())


def test_settings_that_lose_mail_are_reported_but_not_changed(started):
    path = "/etc/mysql/my.cnf"
    started.machine.files.put(path, b"[mysqld]\ninnodb_flush_log_at_trx_commit = 2\n")
    answer_settings(started, innodb_flush_log_at_trx_commit=2, log_bin="OFF", log_bin_basename="")
    started.machine.clock.sleep(mariadb.SETTINGS_INTERVAL)
    code, reason = started.monitor()
    assert code == 190
    assert f"innodb_flush_log_at_trx_commit = 2 ({path}:2): a power cut loses" in reason[:128]
    answer_settings(started, innodb_flush_log_at_trx_commit=1, log_bin="OFF", log_bin_basename="")
    assert started.watch(mariadb.SETTINGS_INTERVAL + 60) == [190, 0]
    queries = [ran for ran in started.machine.children.ran if ran.argv[0] == "mysql"]
    assert len(queries) == 2, "not every monitor queries the settings"
    assert started.call("stop") == started.call("start") == started.monitor() == (0, "")


@pytest.mark.parametrize("directory, code", [("/var/log", 190), ("/srv/mail", 0)])
def test_binary_log_may_be_on_any_disk_of_the_cluster(node, directory, code):
    answer_settings(node, datadir="/var/lib/mysql/", log_bin="ON", sync_binlog=1,
                    log_bin_basename=f"{directory}/mysql-bin")
    node.machine.children.answer(["/usr/sbin/cibadmin"], stdout=b"""<configuration>
<nodes><node id="1" uname="alice"/></nodes><resources>
<primitive id="disk" class="ocf" provider="heartbeat" type="Filesystem">
<instance_attributes id="a"><nvpair id="d" name="directory" value="/srv/mail"/>
</instance_attributes></primitive></resources></configuration>""")
    assert node.call("start") == (0, "")
    seen, reason = node.monitor()
    assert seen == code and ("the binary log does not move" in reason) == bool(code)


def test_refused_login_does_not_hide_the_settings(node):
    children = node.machine.children
    children.answer(["mysql"], code=1, stderr=b"ERROR 1045 (28000): Access denied")
    children.answer(["my_print_defaults"], code=2)
    assert node.call("start") == (0, "")
    code, reason = node.monitor()
    assert code == 190 and "cannot read the database's settings" in reason
    children.answer(["my_print_defaults"], stdout=b"--innodb_flush_log_at_trx_commit=2\n")
    code, reason = node.monitor()
    assert code == 190 and "a power cut loses" in reason


@pytest.fixture
def start_as(node, tmp_path):
    """Return a function that starts a version of MariaDB on the same data."""
    node.machine.children.answer(["my_print_defaults"], stdout=f"--datadir={tmp_path}\n".encode())
    node.machine.files.put(f"{tmp_path}/mysql", b"")

    def start(version):
        assert node.call("stop")[0] == 0
        node.machine.children.answer(["mariadbd"], stdout=f"x  Ver {version}-MariaDB".encode())
        return node.call("start")

    return start


def test_old_release_does_not_open_converted_data(node, start_as, tmp_path):
    for version in ("10.11.14", "10.11.6", "11.8.3"):
        assert start_as(version) == (0, "")
    code, reason = start_as("10.11.14")
    assert code == 5 and "older than 11.8.3" in reason and not node.alive()
    (tmp_path / release.RECORD_FILE_NAME).unlink()
    assert start_as("10.11.14") == (0, "")


def test_each_start_writes_the_record_and_a_full_disk_does_not_stop_it(
        start_as, tmp_path, monkeypatch):
    def fail(*arguments):
        raise release.DiskFull("no space")

    assert start_as("10.11.6") == start_as("10.11.14") == (0, "")
    assert "version 10.11.14" in (tmp_path / release.RECORD_FILE_NAME).read_text()
    monkeypatch.setattr(release, "write", fail)
    assert start_as("10.11.14") == (0, "")


def test_damaged_record_does_not_stop_the_mail(start_as, tmp_path):
    (tmp_path / release.RECORD_FILE_NAME).write_text("?")
    assert start_as("10.11.14") == (0, "")


def test_old_release_may_recover_a_crash_that_the_new_one_has_refused(start_as, monkeypatch):
    def refuse(launcher):
        raise mariadb.errors.Failed("InnoDB: Upgrade after a crash is not supported.")

    assert start_as("10.11.14") == (0, "")
    with monkeypatch.context() as patch:
        patch.setattr(mariadb.Launcher, "run", refuse)
        assert start_as("11.8.3")[0] == 1
    assert start_as("10.11.14") == (0, "")
