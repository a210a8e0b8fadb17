# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha backup` on the fake pair. It has no steps, so each command is a place to interrupt it."""

from __future__ import annotations

import contextlib
import itertools
import shlex
from types import SimpleNamespace

import pytest
from fake_pair import isolation, serving_pair
from fake_pair.interruptions import abort, kill
from fake_pair.registry import Command

from mailha.check.next_start import StartProblem
from mailha.node import firewall
from mailha.node.commands import ChildResult
from mailha.site.backup.layout import DIRECTORY, UNIT
from mailha.site.records import history
from mailha.tasks import saving

BACKUP = "backup --stop --yes -- true"
SERVICE = f"{UNIT}.service"


@pytest.fixture(autouse=True)
def scopes(monkeypatch):
    """Run the command of each scope on the fake machine."""

    def run(argv, env=None, **options):
        machine = isolation.current_pair().processes[-1].machine
        result = machine.execute(*argv[argv.index("--") + 1 :], environment=env)
        return SimpleNamespace(returncode=result.code, kill=lambda: None)

    monkeypatch.setattr(saving.subprocess, "Popen", run)
    monkeypatch.setattr(saving.Backup, "_noting_reader", contextlib.nullcontext)
    monkeypatch.setattr(firewall, "read", lambda machine: [])


class Site:
    """A serving pair with the cleanup service, the dumps, and `true` as the backup program.

    saved: for each run of the program, the dumps, and whether the mail server was running.
    """

    def __init__(self):
        self.pair = serving_pair()
        self.alice, self.saved, self._cleanup = self.pair.alice, [], []
        children = self.alice.children
        children.answer(["systemd-run", "--help"])
        children.answer(["systemd-run", "--quiet"], function=self._start_service)
        children.answer(["systemctl", "stop", UNIT], function=self.stop_service)
        children.answer(["rm", "-rf", self.alice.root + DIRECTORY])
        children.answer(["prlimit"], function=self._dump)
        children.answer(["true"], function=self._save)

    @property
    def is_serving(self):
        return self.pair.cluster.places(self.pair.site.server[-1].name) == ["alice"]

    def stop_service(self, ran=None):
        while self._cleanup:
            self.alice.execute(*self._cleanup.pop(0))
        self.alice.add_unit(SERVICE)
        return ChildResult(0)

    def _start_service(self, ran):
        self.alice.add_unit(SERVICE, active=True)
        for setting in Command(ran.argv, "", {}).values("--property"):
            if setting.startswith("ExecStopPost=-"):
                self._cleanup.append(shlex.split(setting.removeprefix("ExecStopPost=-")))
        return ChildResult(0)

    def _dump(self, ran):
        self.alice.write(ran.environment["file"].removeprefix(self.alice.root), "dump")
        return ChildResult(0)

    def _save(self, ran):
        self.saved.append((self.alice.files.names(DIRECTORY), self.is_serving))
        return ChildResult(0)


def run_interrupted(site, position, interrupt):
    """Interrupt a backup at one command. Return False if it has ended before that one."""
    pair, count = site.pair, itertools.count()

    def before_command(argv):
        pair.require_alive()
        is_cleanup = argv[:2] == ["systemctl", "stop"]
        if is_cleanup or site.alice.is_active(SERVICE) and next(count) == position:
            del pair.before_command
            if not is_cleanup:
                interrupt(pair)

    pair.before_command = before_command
    pair.run(BACKUP)
    return next(count) > position


@pytest.mark.parametrize("interrupt", [abort, kill])
@pytest.mark.all
def test_services_return_and_the_next_backup_succeeds(interrupt):
    site = Site()
    for position in itertools.count():
        if not run_interrupted(site, position, interrupt):
            break
        if interrupt is kill:
            site.stop_service()  # it ends with the process that it watches
        assert site.is_serving and not site.alice.files.exists(DIRECTORY)
        assert bool(history.last_backup(site.alice).failure) == (site.pair.result.code != 0)
        site.saved.clear()
        assert site.pair.run(BACKUP).code == 0, site.pair.result
        assert site.saved == [(["cib.xml", "description.json", "mariadb.sql", "redis.rdb"], False)]
        assert site.is_serving and not history.last_backup(site.alice).failure
    assert position > 5, site.pair.result


def test_archive_is_not_readable_by_other_users(monkeypatch):
    site, run, masks = Site(), saving.subprocess.Popen, {}

    def record(argv, umask=None, **options):
        masks[argv[argv.index("--") + 1]] = umask
        return run(argv, **options)

    monkeypatch.setattr(saving.subprocess, "Popen", record)
    assert site.pair.run("backup -- true").code == 0 and masks["true"] == 0o077


@pytest.mark.parametrize(
    "options, has_copies",
    [("", True), ("--no-dump /srv/db", True), ("--no-dump sqlite", False), ("--stop --yes", False)],
)
def test_live_backup_has_copies_of_the_sqlite_databases(options, has_copies):
    site = Site()
    assert site.pair.run(f"backup {options} -- true").code == 0
    assert ("sqlite.tar" in site.saved[0][0]) == has_copies


def test_failed_dump_stops_no_service():
    site = Site()
    site.alice.children.answer(["prlimit", "--core=0"], code=2)
    code, _, err = site.pair.run(BACKUP)
    assert code == 125 and "the dump of mariadb failed, so no backup was made" in err
    assert site.is_serving and not site.saved


def test_backup_does_not_stop_services_that_could_not_start_again():
    site = Site()
    site.alice.facts = {"next_start": [StartProblem("Dovecot", "/etc/a.pem is gone", "", True)]}
    result = site.pair.run(BACKUP)
    assert result.code == 125 and "/etc/a.pem" in result.err and not site.saved
    assert site.pair.run("backup -- true").code == 0


def test_no_backup_is_made_of_a_service_that_has_not_stopped(monkeypatch):
    monkeypatch.setattr(saving, "SERVING_TIMEOUT", 3)
    site = Site()
    site.pair.cluster.place = lambda: None
    assert "did not stop within" in site.pair.run(BACKUP).err and not site.saved


def test_no_backup_is_made_of_an_empty_mount_point():
    site = Site()
    site.pair.alice.unmount(site.pair.site.volumes[0].place)
    assert "is not mounted" in site.pair.run(BACKUP).err and not site.saved
