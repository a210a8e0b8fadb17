# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:mariadb, called as Pacemaker calls it, on a node with a unit of MariaDB."""

from __future__ import annotations

import errno
import os
from types import SimpleNamespace

import pytest
from fake_machine import FakeMachine, FakeUnit, Program, Script
from kopano_node import mysql_greeting, mysql_refusal

from mailha.agent import run
from mailha.products.mariadb import agent as mariadb
from mailha.services import data, updating

SOCKET = "/run/mysqld/mysqld.sock"
TIMEOUTS = {"start": 900, "stop": 300, "monitor": 100}


def error(number, text):
    """Return the packet with which MariaDB refuses a connection in place of its greeting."""
    content = b"\xff" + number.to_bytes(2, "little") + text
    return len(content).to_bytes(3, "little") + b"\0" + content


class Node:
    """A node; server: the program of its MariaDB."""

    def __init__(self, capfd):
        self._capfd = capfd
        self.machine = FakeMachine()
        self.script = Script(greeting=mysql_greeting(), answers={b"root\0": mysql_refusal()})
        self.server = Program("/usr/sbin/mariadbd", listens={SOCKET: self.script})
        self.unit = self.machine.systemd.add("mariadb.service", FakeUnit(program=self.server))
        self.parameters = {}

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
        said = self._capfd.readouterr().err
        assert "internal error in" not in said, said
        assert self.machine.clock.monotonic() - begin < TIMEOUTS[action], "Pacemaker killed it"
        return code, said.partition("ocf-exit-reason:")[2].strip()

    def monitor(self):
        return self.call("monitor", interval=20)

    def watch(self, seconds):
        """Call the recurring monitor for so long; return its exit codes, each once, in order."""
        codes = []
        end = self.machine.clock.monotonic() + seconds
        while self.machine.clock.monotonic() < end:
            codes.append(self.monitor()[0])
            self.machine.clock.sleep(20)
        return list(dict.fromkeys(codes))

    def alive(self):
        return [each.pid for each in self.machine.processes.table.values() if each.state != "Z"]


@pytest.fixture
def node(capfd, monkeypatch):
    made = Node(capfd)
    monkeypatch.setattr(run, "Machine", lambda: made.machine)
    monkeypatch.setattr(run, "time", SimpleNamespace(monotonic=made.machine.clock.monotonic))
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    return made


@pytest.fixture
def started(node):
    assert node.call("start") == (0, "")
    return node


def test_it_starts_serves_and_stops(node):
    node.unit.notify_after = 40.0
    assert node.call("monitor")[0] == 7
    assert node.call("start") == (0, "")
    assert node.unit.active == "active"
    assert node.call("monitor") == node.monitor() == (0, "")
    assert node.call("start") == (0, "")
    assert node.call("stop") == (0, "") and node.alive() == []
    assert node.call("stop") == (0, "")
    assert node.call("monitor")[0] == 7


def test_a_recovery_of_innodb_that_outlasts_the_start_is_not_cut_short(node):
    node.unit.notify_after = 3000.0
    assert node.call("start")[0] == 0
    [recovering] = node.alive()
    code, reason = node.monitor()
    assert code == 190 and "mariadb.service is activating" in reason
    assert node.watch(3000) == [190, 0]
    assert node.alive() == [recovering]


def test_a_server_that_cannot_start_on_a_full_disk_starts_when_there_is_room(node, monkeypatch):
    """Both nodes gave up, and mail stayed away for ten minutes after somebody had made room."""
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


@pytest.mark.parametrize("habits", [{"ignores_term": False}, {"ignores_term": True}])
def test_a_server_that_hangs_is_degraded_for_five_minutes_and_then_restarted(started, habits):
    [pid] = started.alive()
    started.server.ignores_term = habits["ignores_term"]
    started.machine.processes.table[pid].state = "T"
    code, reason = started.monitor()
    assert code == 190 and f"has sent no banner at {SOCKET}" in reason[:128]
    assert started.watch(240) == [190]
    assert started.call("monitor")[0] == 0, "a probe of a server that lives"
    assert started.watch(90) == [190, 1]
    assert "it hangs and is restarted" in started.monitor()[1]
    assert started.call("stop") == (0, "") and started.alive() == []
    assert started.call("start") == started.monitor() == (0, "")
    started.script.mood = "mute"
    assert started.monitor()[0] == 190, "the five minutes begin anew"


def test_a_disk_that_hangs_below_a_server_that_greets_is_not_green(started):
    started.server.directory = "/var/lib/mysql"
    assert started.monitor() == (0, "")
    started.machine.children.hanging.add("check_all")
    assert "a disk has not responded" in started.monitor()[1]
    assert started.watch(200) == [190, 1]


def test_a_silence_that_ends_is_forgotten(started):
    for _ in range(5):
        started.script.mood = "mute"
        assert started.watch(200) == [190]
        started.script.mood = "answers"
        assert started.monitor() == (0, "")


@pytest.mark.parametrize("answer", [
    error(1040, b"#08004Too many connections"), error(1129, b"Host 'localhost' is blocked")])
def test_any_answer_means_that_it_lives(started, answer):
    started.script.greeting = answer
    assert started.watch(900) == [0]


@pytest.mark.parametrize("mood", ["refuses", "closes", "resets"])
def test_what_is_not_silence_is_never_a_reason_to_restart(started, mood):
    started.script.greeting, started.script.mood = b"", mood
    assert started.watch(900) == [190]


def test_a_server_with_another_socket_is_left_alone_until_the_parameter_names_it(node):
    node.server.listens = {"/srv/db.sock": node.script}
    assert node.call("start") == (0, "")
    assert node.watch(900) == [190]
    assert "set the parameter socket" in node.monitor()[1]
    node.parameters["socket"] = "/srv/db.sock"
    assert node.monitor() == (0, "")


def test_a_dead_server_is_not_running(started):
    [pid] = started.alive()
    started.machine.processes.table[pid].die()
    code, reason = started.monitor()
    assert code == 7 and "mariadb.service is failed" in reason
    assert started.call("start") == started.monitor() == (0, "")


def test_a_server_that_mailha_update_has_stopped_is_left_alone_for_a_while(started):
    machine = started.machine
    machine.files.put(updating.ANNOUNCEMENT, b"")
    machine.files.times[updating.ANNOUNCEMENT] += 100
    machine.systemd.stop("mariadb.service")
    assert started.call("monitor")[0] == 7, "a probe tells the truth"
    assert started.watch(200) == [0, 7]


def test_a_systemd_that_does_not_answer_says_nothing_about_mariadb(started):
    started.machine.systemd.unavailable = True
    assert started.monitor() == (0, "")
    assert started.call("stop") == (0, "") and started.alive() == []
    assert started.call("monitor")[0] == 7


def test_a_server_that_hangs_does_not_delay_its_own_restart_by_five_minutes(started):
    started.script.mood = "mute"
    started.server.ignores_term = True
    assert started.watch(400) == [190, 1]
    begin = started.machine.clock.monotonic()
    assert started.call("stop") == (0, "")
    assert started.machine.clock.monotonic() - begin < 70.0


def test_a_hand_that_stops_and_starts_it_is_not_disturbed(started):
    started.server.term_takes = 400.0
    started.machine.systemd.stop("mariadb.service")
    assert started.watch(390) == [190]


def test_a_node_without_mariadb_is_passive_and_refuses_the_start(node):
    for load in ("not-found", "masked"):
        node.unit.load = load
        assert node.call("monitor")[0] == 7
        code, reason = node.call("start")
        assert code == 5 and f"mariadb.service is {load}" in reason
        assert node.call("stop") == (0, "")


def test_the_reason_of_a_start_that_fails_is_that_of_mariadb(node):
    node.server.exit_after, node.server.exit_code = 1.0, 1
    node.machine.children.answer(["journalctl"], stdout=(
        b"[ERROR] Aborting\n[ERROR] Can't start server: Bind on TCP/IP port\n[Note] Starting\n"))
    node.unit.notify_after = 5.0
    code, reason = node.call("start")
    assert code == 1 and "Bind on TCP/IP port" in reason
    node.unit.properties["assertion"] = False
    code, reason = node.call("start")
    assert code == 1 and "an assertion of mariadb.service failed" in reason


def test_another_name_of_the_unit_will_do(node):
    node.machine.systemd.add("mariadb.service", FakeUnit(program=node.server,
                                                         aliases=["mysql.service"]))
    node.parameters["unit"] = "mysql"
    assert node.call("start") == node.monitor() == (0, "")
    assert "/etc/systemd/system/mariadb.service.d/zz-mailha.conf" in node.machine.files.content
    assert node.call("stop") == (0, "") and node.alive() == []


def test_a_read_only_run_is_no_reason_to_restart(started):
    started.script.mood = "mute"
    started.machine.files.failing["/run"] = errno.EROFS
    assert started.watch(600) == [190]
    started.script.mood = "answers"
    assert started.monitor() == (0, "")


def answer_settings(node, **settings):
    """Let the server say that it has these settings."""
    text = "".join(f"{name}\t{value}\n" for name, value in settings.items())
    node.machine.children.answer(["mysql"], stdout=text.encode())


def test_settings_that_lose_mail_are_reported_and_left_as_they_are(started):
    path = "/etc/mysql/my.cnf"
    started.machine.files.put(path, b"[mysqld]\ninnodb_flush_log_at_trx_commit = 2\n")
    answer_settings(started, innodb_flush_log_at_trx_commit=2, log_bin="OFF", log_bin_basename="")
    started.machine.clock.sleep(mariadb.SETTINGS_INTERVAL)
    code, reason = started.monitor()
    assert code == 190
    assert f"innodb_flush_log_at_trx_commit = 2 ({path}:2): a power cut loses" in reason[:128]
    answer_settings(started, innodb_flush_log_at_trx_commit=1, log_bin="OFF", log_bin_basename="")
    assert started.watch(mariadb.SETTINGS_INTERVAL + 60) == [190, 0]
    asked = [each for each in started.machine.children.ran if each.argv[0] == "mysql"]
    assert len(asked) == 2, "it does not ask at each monitor"
    assert started.call("stop") == started.call("start") == started.monitor() == (0, "")


@pytest.mark.parametrize("directory, code", [("/var/log", 190), ("/srv/mail", 0)])
def test_a_binary_log_may_be_on_any_disk_of_the_cluster(node, directory, code):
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
