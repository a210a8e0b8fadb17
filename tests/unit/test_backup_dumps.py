# SPDX-License-Identifier: GPL-2.0-or-later
"""Which failures of a dump end a spare's copy. The programs are real, and systemd is a stand-in."""

from __future__ import annotations

import contextlib
import os
import signal
from types import SimpleNamespace

import pytest
from fake_machine import FakeMachine
from test_check import status

from mailha.common import activity, errors
from mailha.node import space
from mailha.node.commands import ChildResult
from mailha.node.machine import Machine
from mailha.services.contents import MAILSERVER, MTA, Contents, SiteUnit
from mailha.site.backup import layout
from mailha.steps import progress
from mailha.tasks import description, needed_databases, saving
from mailha.tasks.description import Description

ALL = ["mariadb", "postgresql@15-main", "slapd", "redis-server"]
MARIADB, POSTGRESQL, SLAPD, REDIS = ALL
POSTFIX = SiteUnit("postfix@-.service", "")
COMMANDS = ("postconf", "doveconf", "exim", "cat")
SQL_LOGINS = "passdb {\n  args = /etc/dovecot/sql.ext\n  driver = sql\n}"


def needs(server="dovecot", units=(POSTFIX,), files=(), **outputs):
    machine = FakeMachine()
    for program in COMMANDS:
        text = outputs.get(program, "")
        machine.children.answer([program], stdout=(text or "").encode(), code=int(text is None))
    for path, text in dict(files).items():
        machine.files.put(path, text.encode())
    site = Contents("mail", server, units=units)
    return [name for name in ALL if needed_databases.is_needed(machine, site, name)]


@pytest.mark.parametrize(
    "site, expected",
    [
        ({}, []),
        ({"server": "kopano"}, [MARIADB]),
        ({"server": "kopano", "cat": "user_plugin = ldap"}, [MARIADB, SLAPD]),
        ({"server": "cyrus", "cat": "# sasl_sql_engine: pgsql"}, []),
        ({"server": "cyrus", "cat": "sasl_auxprop_plugin: sql"}, [MARIADB]),
        ({"server": "cyrus", "files": {"/etc/default/saslauthd": 'MECHANISMS="ldap"'}}, [SLAPD]),
        ({"postconf": "virtual_alias_maps = proxy:pgsql:/etc/postfix/a.cf"}, [POSTGRESQL]),
        ({"postconf": "sender_canonical_maps = tcp:localhost:10001"}, []),
        ({"doveconf": "plugin {\n  quota = dict:User::redis:host=::1\n}"}, [REDIS]),
        ({"doveconf": SQL_LOGINS, "files": {"/etc/dovecot/sql.ext": "driver = mysql"}}, [MARIADB]),
        ({"doveconf": "sql_driver = pgsql\npassdb sql {\n}"}, [POSTGRESQL]),
        ({"files": {"/etc/pam.d/imap": "auth required pam_mysql.so"}}, [MARIADB]),
        ({"files": {"/etc/nsswitch.conf": "passwd: files sss"}}, [SLAPD]),
        ({"units": [SiteUnit("exim4.service", MTA)], "exim": "hide mysql_servers"}, [MARIADB]),
    ],
)
def test_database_is_needed_if_the_mail_or_its_logins_use_it(site, expected):
    assert needs(**site) == expected


@pytest.mark.parametrize(
    "site",
    [
        {"server": "bluemind"},
        {"server": "", "units": []},
        {"server": "", "units": [POSTFIX, SiteUnit("courier-imap.service", MAILSERVER)]},
        {"units": [SiteUnit("opensmtpd.service", MTA)]},
        {"doveconf": None},
        {"doveconf": SQL_LOGINS},
        {"doveconf": "passdb {\n  driver = lua\n}"},
        {"postconf": "virtual_mailbox_maps = socketmap:unix:/run/users:users"},
        {"postconf": "multi_instance_directories = /etc/postfix-in"},
        {"server": "cyrus", "cat": "@include: /etc/more.conf"},
    ],
)
def test_in_doubt_each_database_is_needed(site):
    assert needs(**site) == ALL


class Copy(saving.Backup):
    """Dumps Redis with a script, and then Kopano's MariaDB."""

    def __init__(self, top, redis, mariadb='echo dump >"$file"'):
        self.machine = Machine(str(top))
        self.machine.children = FakeMachine().children
        for program in ("systemd-run", "systemctl", *COMMANDS):
            self.machine.children.answer([program])
        self.machine.children.answer(
            ["systemctl", "is-active"], function=lambda _: ChildResult(int((top / "end").exists()))
        )
        self.machine.children.answer(["systemctl", "stop"], function=self._stop_scope)
        databases = [
            layout.DatabaseDump(name, f"/{name}", ["sh", "-c", f"cd {top}; {script}"])
            for name, script in ((REDIS, redis), (MARIADB, mariadb))
        ]
        self.described, self.hung = Description("bob", 0, [], {}), top / "hung"
        site = Contents("mail", "kopano")
        plan = saving.BackupPlan(self.described, databases, [], ["lib"], site=site)
        super().__init__(self.machine, plan, lambda line: None)

    def _scope_command(self, scope):
        return ["env"]

    def _stop_scope(self, ran):
        self._children[-1].terminate()
        return ChildResult(0)

    def _observer(self, command):
        def observe(pid):
            if self.hung.exists():
                self.hung.unlink()
                raise errors.Failed("it has done no work")

        return observe

    def dump(self):
        with self._deferring_signals():
            self.dump_databases(only_needed_must_succeed=True)


@pytest.fixture(autouse=True)
def node(tmp_path, monkeypatch):
    def read_status(machine, timeout):
        return status(active="alice" if (tmp_path / "moved").exists() else "bob")

    monkeypatch.setattr(saving.pacemaker, "status", read_status)
    monkeypatch.setattr(space, "measure", lambda *_: [SimpleNamespace(used=0, free=1 << 30)])


def test_failed_dump_of_a_cache_does_not_end_the_copy(tmp_path):
    copy = Copy(tmp_path, 'echo half >"$file"; echo NOAUTH; echo required; exit 1')
    copy.dump()
    assert copy.described.failed_dumps == {REDIS: "NOAUTH required"}
    assert os.listdir(tmp_path) == list(copy.described.dumps) == [MARIADB]


def test_hung_dump_of_a_cache_is_ended_and_the_copy_continues(tmp_path):
    copy = Copy(tmp_path, "touch hung; exec tail -f /dev/null")
    copy.dump()
    assert copy.described.failed_dumps == {REDIS: "it has done no work"}
    assert copy._children[0].wait(60) == -signal.SIGTERM and copy.described.dumps[MARIADB]


def test_long_dump_shows_how_much_is_done(tmp_path, monkeypatch):
    monkeypatch.setattr(description, "POLL_BYTES", 2 << 20)
    script = 'truncate -s 3M "$file"; timeout 60 sh -c "until [ -e seen ]; do sleep 0.01; done"'
    notes = []

    def listen(text):
        notes.append(text)
        if text == "dumping mariadb: 3 MiB written":
            (tmp_path / "seen").touch()

    with activity.passed_to(listen):
        Copy(tmp_path, 'touch "$file"', script).dump()
    assert "dumping mariadb: 3 MiB written" in notes
    assert notes[-2:] == ["computing the checksum of the dump of mariadb: 2 MiB of 3 MiB", ""]


def test_copy_fails_without_the_dump_of_the_mail(tmp_path):
    with pytest.raises(errors.Failed, match="the dump of mariadb failed"):
        Copy(tmp_path, 'touch "$file"', "exit 2").dump()


def test_backup_fails_without_any_dump(tmp_path):
    with pytest.raises(errors.Failed, match="--no-dump redis-server"):
        Copy(tmp_path, "exit 1").dump_databases()


@pytest.mark.parametrize(
    "script, error, words",
    [
        ("touch moved", errors.Failed, "Pacemaker is stopping"),
        ("touch end", errors.Failed, "service was stopped"),
        ("kill -TERM $PPID", KeyboardInterrupt, "incomplete"),
    ],
)
def test_abort_is_not_taken_for_a_failed_dump(tmp_path, script, error, words):
    copy = Copy(tmp_path, f"{script}; exit 1")
    with pytest.raises(error, match=words):
        copy.dump()
    assert not copy.described.failed_dumps


@pytest.mark.parametrize(
    "program, is_at_terminal, is_reported",
    [("tar", True, True), ("tar", False, False), ("restic", True, False)],
)
def test_tar_is_not_silent_at_a_terminal(
    tmp_path, monkeypatch, program, is_at_terminal, is_reported
):
    reports = []

    @contextlib.contextmanager
    def reported(report, describe):
        yield
        reports.append(describe())

    def run_in_scope(argv, observe, **options):
        (tmp_path / "proc/7").mkdir(parents=True)
        (tmp_path / "proc/7/io").write_text(f"rchar: {3 << 20}\nwchar: 1\n")
        backup._children.append(SimpleNamespace(pid=7))
        return 0

    plan = saving.BackupPlan(Description("bob", 0, [], {}), [], [], [], directory="/")
    backup = saving.Backup(Machine(str(tmp_path)), plan, lambda line: None)
    monkeypatch.setattr(backup, "running", contextlib.nullcontext)
    monkeypatch.setattr(backup, "_run_in_scope", run_in_scope)
    monkeypatch.setattr(progress, "reported", reported)
    monkeypatch.setattr(activity, "is_shown", lambda: is_at_terminal)
    assert backup.run([f"/usr/bin/{program}"]) == 0
    assert reports == (["tar has read 3 MiB"] if is_reported else [])
