# SPDX-License-Identifier: GPL-2.0-or-later
"""Services that run, but could not start again. The error texts are those of Debian 12."""

from __future__ import annotations

import json

import pytest
from cli_machine import configuration
from fake_machine import FakeMachine, FakeUnit, Program
from fake_pair import serving_pair

from mailha.agent import loading
from mailha.check import next_start
from mailha.check.next_start import StartProblem
from mailha.cluster import cib
from mailha.common import errors
from mailha.products.config_tests import TESTS
from mailha.services import records

ERRORS = {
    "opendkim": (
        "opendkim: /etc/opendkim.conf: configuration error at line 52: unrecognized parameter",
        "/etc/opendkim.conf, line 52",
    ),
    "dovecot": (
        "doveconf: Fatal: Error in configuration file /etc/dovecot/dovecot.conf line 103: "
        "ssl_cert: Can't open file /etc/gone: No such file or directory",
        "/etc/dovecot/dovecot.conf, line 103, /etc/gone",
    ),
    "postfix": (
        "postconf: fatal: /etc/postfix/main.cf, line 25: missing '=' after attribute name: "
        '"password se/cr/et"',
        "/etc/postfix/main.cf, line 25",
    ),
    "exim4": (
        "2026-12-31 20:51:51 Exim configuration error in line 2 of /etc/exim4/exim4.conf:\n",
        "line 2, /etc/exim4/exim4.conf",
    ),
    "mariadb": (
        "error: Wrong group definition in config file: /etc/mysql/my.cnf at line 30",
        "/etc/mysql/my.cnf, line 30",
    ),
    "nginx": (
        '2026/12/31 20:51:51 [emerg] 1213#1213: unknown directive "x" in /etc/nginx/nginx.conf:84',
        "/etc/nginx/nginx.conf:84",
    ),
    "amavis": (
        'String found where operator expected at /etc/amavis/a line 1, near ""a" "secret""\n'
        'Error in config file "/etc/amavis/a": syntax error at /etc/amavis/a line 1, near "secret"',
        "/etc/amavis/a, line 1",
    ),
    "rspamd": (
        "cannot read servers definition\n"
        "failed to load config: ucl parser error: /etc/rspamd/rspamd.conf:68 object closed",
        "/etc/rspamd/rspamd.conf:68",
    ),
}
BROKEN = {"next_start": [StartProblem("OpenDKIM", "/etc/opendkim.conf is wrong", "fix it", True)]}


def machine_with_broken(name="opendkim", unit="", **properties):
    machine, program = FakeMachine(), {"mariadb": "mariadbd", "amavis": "amavisd"}.get(name, name)
    properties.setdefault("commands", [[program]])
    machine.systemd.add(f"{unit or name}.service", FakeUnit(active="active", properties=properties))
    [test] = [test for test in TESTS if test.program == program]
    machine.children.answer(test.command.split(), code=1, stderr=ERRORS[name][0].encode())
    return machine


def collect(machine, name="opendkim"):
    resource = f'<primitive id="one" class="systemd" type="{name}"/>'
    return next_start.collect(machine, cib.parse(configuration(resource)), [])


@pytest.mark.parametrize("name", ERRORS)
def test_error_is_reported_with_its_place_and_without_its_text(name):
    [problem] = collect(machine_with_broken(name), name)
    assert problem.is_certain
    assert problem.reason == f"its configuration has an error ({ERRORS[name][1]})"


@pytest.mark.parametrize(
    "name, start, daemon",
    [
        ("nginx", ["nginx", "-g", "daemon on;"], ""),
        ("nginx", ["/opt/start-web"], "/usr/sbin/nginx"),
        ("exim4", ["/etc/init.d/exim4", "start"], ""),
        ("postfix", ["/usr/sbin/postmulti", "-i", "-", "-p", "start"], ""),
        ("postfix", ["/opt/start-mta"], "/usr/lib/postfix/sbin/master"),
        ("mariadb", ["/bin/sh", "-c", "set", "-f;", "exec", "/usr/sbin/mariadbd", "$OPTS"], ""),
    ],
)
def test_program_chooses_the_test_whatever_the_unit_is_called(name, start, daemon):
    machine = machine_with_broken(name, "bm-other", commands=[start], control_group="/other")
    if daemon:
        machine.processes.run(Program(daemon), cgroup="/other")
    [problem] = collect(machine, "bm-other")
    assert problem.is_certain and ERRORS[name][1] in problem.reason


@pytest.mark.parametrize("daemon", ["/usr/sbin/cron", "/usr/lib/cyrus/bin/master"])
def test_neither_the_name_of_a_unit_nor_a_later_process_chooses_a_test(daemon):
    machine = machine_with_broken("nginx", commands=[[daemon]], control_group="/other")
    for program in (daemon, "/usr/sbin/nginx"):
        machine.processes.run(Program(program), cgroup="/other")
    assert not collect(machine, "nginx") and not machine.children.ran


@pytest.mark.parametrize(
    "daemon, title",
    [("/opt/web/nginx", "nginx"), ("/usr/sbin/nginx", "nginx: master process nginx -c /opt/a")],
)
def test_error_of_another_nginx_is_not_certain(daemon, title):
    machine = machine_with_broken("nginx", commands=[["/opt/start-web"]], control_group="/web")
    machine.processes.run(Program(daemon, arguments=[title]), cgroup="/web")
    assert not collect(machine, "nginx")[0].is_certain


def machine_with_postgresql(uid):
    machine, server = FakeMachine(), "/usr/lib/postgresql/15/bin/postgres"
    properties = {"commands": [["/usr/bin/pg_ctlcluster", "15-main"]], "control_group": "/pg"}
    machine.systemd.add("postgresql@15.service", FakeUnit(active="active", properties=properties))
    arguments = [server, "-D", "/data", "-c", "config_file=/etc/pg/a.conf", "-c", "port=1"]
    pid = machine.processes.run(Program(server, arguments=arguments), cgroup="/pg").pid
    machine.files.put(f"/proc/{pid}/status", f"Uid:\t{uid}\t{uid}\nGid:\t7\t7\n".encode())
    error = (
        b'LOG:  syntax error in file "/etc/pg/a.conf" line 1, near token "secret"\n'
        b'FATAL:  configuration file "/etc/pg/a.conf" contains errors\n'
    )
    machine.children.answer(["setpriv"], code=1, stderr=error)
    return machine


def test_postgresql_is_tested_with_the_files_and_the_ids_of_its_process():
    machine = machine_with_postgresql(105)
    [problem] = collect(machine, "postgresql@15")
    assert problem.is_certain and problem.reason.endswith("(/etc/pg/a.conf, line 1)")
    assert " ".join(machine.children.ran[-1].argv) == (
        "setpriv --reuid=105 --regid=7 --init-groups /usr/lib/postgresql/15/bin/postgres -C port "
        "-D /data -c config_file=/etc/pg/a.conf"
    )


def test_program_of_a_process_is_never_run_as_root():
    machine = machine_with_postgresql(0)
    assert not collect(machine, "postgresql@15")[0].is_certain and not machine.children.ran


def test_each_agent_is_asked_on_the_node_of_its_mail_server(monkeypatch):
    def refuse(call, machine):
        yield errors.NotAllowedHere(f"{call.resource} refuses")

    declaration = loading.declaration
    monkeypatch.setattr(
        loading, "declaration", lambda name: declaration(name)._replace(findings=refuse)
    )
    groups = ""
    for group in ("here", "there"):
        groups += f'<group id="{group}">'
        for name in ("fencing-guard", "site-mounts", "cyrus-storage", "cyrus"):
            agent = f'class="ocf" provider="mailha" type="{name}"'
            groups += f'<primitive id="{group}-{name}" {agent}/>'
        groups += "</group>"
    machine = FakeMachine()
    machine.files.put(records.path_of("here-cyrus"), b"")
    problems = next_start.collect(machine, cib.parse(configuration(groups)), [])
    assert {problem.title: problem.reason for problem in problems} == {
        "'here-cyrus-storage'": "here-cyrus-storage refuses",
        "'here-site-mounts'": "here-site-mounts refuses",
        "Cyrus": "here-cyrus refuses",
    }
    assert all(problem.reason == f"{problem.resource} refuses" for problem in problems)


def test_stopped_service_and_service_outside_the_cluster_are_not_tested():
    assert not collect(machine_with_broken(active="inactive"))
    assert not collect(machine_with_broken(), "nginx")


def test_test_has_the_program_the_file_and_the_user_of_the_unit():
    machine = machine_with_broken(user="dkim", commands=[["/opt/opendkim", "-x", "/opt/a.conf"]])
    machine.children.answer(["setpriv"])
    assert not collect(machine)
    assert " ".join(machine.children.ran[-1].argv) == (
        "setpriv --reuid=dkim --regid=dkim --init-groups /opt/opendkim -n -x /opt/a.conf"
    )


def test_amavis_gets_its_verb_last_and_so_starts_no_daemon():
    start = ["/usr/sbin/amavisd-new", "-c", "/opt/a.conf"]
    machine = machine_with_broken("amavis", commands=[[*start, "foreground"]])
    machine.children.answer(start)
    assert not collect(machine, "amavis")
    assert machine.children.ran[-1].argv == [*start, "test-config"]


@pytest.mark.parametrize("path, is_certain", [("/etc/opendkim.conf", True), ("/opt/a", False)])
def test_error_counts_only_in_the_file_that_the_process_reads(path, is_certain):
    machine = machine_with_broken(control_group="/dkim", commands=[["opendkim", "$OPTIONS"]])
    program = Program("/usr/sbin/opendkim", arguments=["opendkim", "-x", path])
    machine.processes.run(program, cgroup="/dkim")
    assert collect(machine)[0].is_certain == is_certain
    assert machine.children.ran[-1].argv == ["opendkim", "-n"]


@pytest.mark.parametrize("answer", [{"takes": 60}, {"code": -9}, {"code": 1, "stderr": b"secret"}])
def test_timeout_and_unclear_failure_are_unknown(answer):
    machine = machine_with_broken()
    machine.children.answer(["opendkim", "-n"], **answer)
    [problem] = collect(machine)
    assert not problem.is_certain and "secret" not in problem.reason


def test_missing_program_is_reported_and_a_hung_disk_does_not_hold_the_check():
    machine = FakeMachine()
    properties = {"sub": "running", "commands": [["/srv/mail/bin/filter"]]}
    machine.systemd.add("filter.service", FakeUnit(active="active", properties=properties))
    [problem] = collect(machine, "filter")
    assert problem.is_certain and problem.reason == "/srv/mail/bin/filter does not exist"
    machine.children.hanging.add("*")
    [problem] = collect(machine, "filter")
    assert not problem.is_certain and "timed out" in problem.reason


@pytest.mark.parametrize("name, is_certain", [("own.conf", False), ("zz-mailha.conf", True)])
def test_failure_without_the_administrators_variables_is_unknown(name, is_certain):
    drop_in = f"/etc/systemd/system/opendkim.service.d/{name}"
    machine = machine_with_broken(files=[drop_in])
    machine.files.put(drop_in, b"[Service]\nEnvironment=KEYS=/srv\n")
    assert collect(machine)[0].is_certain == is_certain


def test_nothing_is_tested_while_packages_are_installed():
    machine = machine_with_broken()
    machine.files.is_locked = lambda path: True
    assert not collect(machine)[0].is_certain and not machine.children.ran


def test_tasks_do_not_stop_services_that_could_not_start_again():
    pair = serving_pair()
    pair.alice.facts = BROKEN
    takeover = json.loads(pair.run("status --probe --json").out)["takeover"]["text"]
    assert takeover.startswith("not possible: OpenDKIM could not start again: /etc/opendkim.conf")
    for node, task in (("bob", "switchover --yes"), ("alice", "maintenance on alice --yes")):
        result = pair.run(task, on=node)
        assert result.code == 1 and "/etc/opendkim.conf" in result.err and not pair.applied
    assert pair.run("maintenance on bob --dry-run").code == 0
    assert pair.run("switchover --yes --ignore cannot-start").code == 0


def test_unknown_result_stops_no_switchover():
    pair = serving_pair()
    pair.alice.facts = {"next_start": [StartProblem("OpenDKIM", "timed out")]}
    assert pair.run("status --probe").code == pair.run("switchover --yes").code == 0


def test_way_back_is_not_blocked():
    pair = serving_pair()

    def break_on_bob(kind, text):
        if pair.cluster.active == "bob":
            pair.bob.facts = BROKEN

    pair.at_moment, pair.bob.mail_fault = break_on_bob, "451 4.7.1"
    assert pair.run("switchover --yes").code == 1
    assert pair.bob.facts and pair.cluster.active == "alice"
