# SPDX-License-Identifier: GPL-2.0-or-later
"""The disks, services and refusals of `mailha backup` in each kind of cluster."""

from __future__ import annotations

import os
import time

import pytest
from cli_machine import call
from configurations import NODES, configuration
from fake_machine import FakeMachine
from lxml import etree
from test_check import (CYRUS, GUARD, IP, MAIL, disk, findings_of, group, primitive, situation,
                        status)

import sample_sites
from mailha.cluster import cib
from mailha.common import errors
from mailha.node.commands import ChildResult
from mailha.node.machine import Machine
from mailha.services.contents import Contents, SiteUnit
from mailha.site.backup import layout
from mailha.site.records import history
from mailha.site.render import render
from mailha.status.gather import View
from mailha.tasks import roles
from mailha.tasks import saving as operation
from mailha.tasks.description import Description

DATABASE = group(disk("db", "/var/lib/mysql", "/dev/db"), primitive("sql", "ocf:heartbeat:mysql"),
                 name="database")
ORDER = '<rsc_order id="o" first="database" then="imapd"/>'


def resources(members, constraints=""):
    return layout.resources(cib.parse(configuration(resources=members, constraints=constraints)),
                            "imapd")


def names(members):
    return [member.identifier for member in members]


def test_stop_leaves_disks_address_and_jobs_of_a_pair_running():
    root = render.new_pair(sample_sites.site("dovecot", "mail"), old=False).root
    root.append(etree.fromstring(f"<nodes>{NODES}</nodes>"))
    pair = layout.resources(cib.parse(etree.tostring(root)), "dovecot_imapd")
    assert set(pair.services) == {"dovecot_site_services", "dovecot_imapd", "mysqld", "postfix"}
    assert names(pair.disks) == ["dovecot0_disk", "dovecot1_disk", "dovecot_site_mounts"]
    assert pair.jobs == ["dovecot_site_jobs"]


def test_database_group_is_covered_while_on_the_same_node():
    both = resources(DATABASE + MAIL, ORDER)
    assert (names(both.disks), both.services) == (["db", "lib"], ["sql", "imapd"])
    together, apart = (status(others=f'<resource id="db"><node name="{node}"/></resource>')
                       for node in ("bob", "alice"))
    assert layout.node_with_disks(together, both.disks) == "bob"
    with pytest.raises(errors.Failed,
                       match="no node has all mail disks.*'db' on alice, 'lib' on bob"):
        layout.node_with_disks(apart, both.disks)


def test_dependency_of_a_disk_is_not_stopped():
    volumes = primitive("vg", "ocf:heartbeat:LVM-activate")
    assert resources(group(GUARD, volumes, disk("lib"), IP, CYRUS)).services == ["imapd"]


def test_cluster_without_a_disk_is_refused():
    with pytest.raises(errors.Failed, match="mounts no disk"):
        resources(group(IP, CYRUS))


def test_each_path_is_listed_once_at_its_usual_location(tmp_path):
    for path in ("disk/var/vmail", "disk/var/lib/retired", "disk/queue", "disk/lost+found", "whole",
                 "etc/postfix", "opt/filter", "var/vmail/plugin", "disk/.mailha-clients"):
        (tmp_path / path).mkdir(parents=True)
    site = Contents(files=["/etc/postfix/", "/opt/filter/", "/opt/gone", "/var/vmail/plugin"])
    points = {"/disk": "", "/whole": "", "/var/vmail": "/disk/var/vmail"}
    assert layout.paths(Machine(str(tmp_path)), [], site, points) == [
        "/disk/queue", "/disk/var/lib", "/var/vmail", "/whole", "/etc", "/opt/filter",
        layout.DIRECTORY]


@pytest.mark.parametrize("running, site, members, files", [
    # BlueMind's agent chooses the instance, so the site lists only the template.
    ("postgresql@15-main", Contents("bluemind", guarded={"postgresql@.service": "mail"}), MAIL,
     ["postgresql@15-main.sql"]),
    ("mariadb postgresql@15-main", Contents(), MAIL, ["mariadb.sql", "postgresql@15-main.sql"]),
    ("", Contents(), DATABASE + MAIL, ["mariadb.sql"]),
    # slapd is down, MariaDB belongs to the machine, and postgresql.service has no process.
    ("mariadb", Contents("mail", units=[SiteUnit("slapd.service", "services", True),
                                        SiteUnit("postgresql.service", "services")]), MAIL,
     ["slapd.ldif"])])
def test_the_databases_of_the_site_are_dumped(running, site, members, files):
    machine = FakeMachine()
    machine.children.answer(["systemctl", "list-units"], stdout="".join(
        f"{name}.service loaded active running\n" for name in running.split()).encode())
    databases = layout.databases(machine, resources(members, ORDER).members, site)
    assert [os.path.basename(database.file) for database in databases] == files


@pytest.mark.parametrize("seconds, check, words", [
    (60, "stopped", "is stopped for a backup"), (-60, "not-running", "is not running on any node")])
def test_check_reports_a_backup_as_the_cause_until_its_ban_ends(seconds, check, words):
    ban = layout.ban(["imapd"], time.time() + seconds)
    assert words in findings_of(situation(constraints=ban, seen=status(active="")))[check].found


@pytest.fixture
def on_bob(monkeypatch):
    def run(seen, *arguments, members=MAIL):
        state = situation(members, seen=seen)
        monkeypatch.setattr(os, "geteuid", lambda: 0)
        monkeypatch.setattr(roles, "read_view", lambda machine: View(state, state.service))
        machine = FakeMachine()
        result = call(machine, "backup", *arguments)
        # Only the record of the failure is shared with the other node.
        assert all(history.ATTRIBUTE in ran.argv for ran in machine.children.ran)
        return result

    return run


def test_standby_exits_with_0(on_bob):
    assert on_bob(status(active="alice"), "--stop", "--", "false") == (
        0, "The active node is alice, so bob makes no backup.\n", "")


@pytest.mark.parametrize("seen, arguments, code, words", [
    (status(active=""), ["--", "true"], 125, "'lib' is not mounted on any node"),
    (status(active="alice", online=["bob"]), ["--", "true"], 125, "not mounted on any node"),
    (status(), ["--", "no-such-program"], 125, "install it on both nodes"),
    (status(others='<resource id="imapd" managed="false"/>'), ["--stop", "--", "true"], 125,
     "'imapd' is unmanaged"),
    (status(), [], 2, "COMMAND' is missing"), (status(), ["--"], 2, "COMMAND' is missing"),
    (status(), ["--stop", "true", "--dry-run"], 2, "COMMAND' is missing")])
def test_impossible_backup_fails_before_any_change(on_bob, seen, arguments, code, words):
    result = on_bob(seen, *arguments)
    assert result.code == code and words in result.err


@pytest.mark.parametrize("name, is_refused", [("mariabd", True), ("postgresql@15-main", False)])
def test_misspelt_database_is_refused_but_a_removed_one_is_not(name, is_refused):
    machine, warnings = FakeMachine(), []
    machine.children.answer(["systemctl", "list-units"], stdout=b"mariadb.service loaded\n")
    databases = layout.databases(machine, [], Contents())
    assert layout.without(databases, ["mariadb"], warnings.append) == warnings == []
    if is_refused:
        with pytest.raises(errors.Failed, match="no database 'mariabd'.*are: mariadb"):
            layout.without(databases, [name], warnings.append)
    else:
        assert layout.without(databases, [name], warnings.append) == databases
        assert name in warnings[0]


def test_stop_is_refused_if_a_disk_starts_after_the_server(on_bob):
    result = on_bob(status(), "--stop", "--", "true", members=group(CYRUS, disk("lib")))
    assert result.code == 125 and "would also unmount a disk" in result.err


@pytest.mark.parametrize("pause, words", [
    (operation.BAN_RENEWAL_INTERVAL, ""), (operation.BAN_DURATION, "did not stay stopped")])
def test_ban_is_renewed_and_its_expiry_fails_the_backup(monkeypatch, pause, words):
    machine = FakeMachine()
    for program in ("systemctl", operation.CIBADMIN):
        machine.children.answer([program])

    def slow_stop(machine, timeout):
        if machine.clock.monotonic() - begin > 2 * operation.BAN_DURATION:
            return status(active="")
        machine.clock.sleep(pause)
        return status()

    begin = machine.clock.monotonic()
    monkeypatch.setattr(operation.pacemaker, "status", slow_stop)
    plan = operation.BackupPlan(Description("bob", 0, [], {}), [], ["imapd"], [])
    running = operation.Backup(machine, plan, lambda line: None)
    if words:
        with pytest.raises(errors.Failed, match=words):
            running._stop_services()
    else:
        running._stop_services()
        last = [ran.argv for ran in machine.children.ran if "--modify" in ran.argv][-1]
        assert last[-1] > layout.ban_end(machine.clock.wall()
                                         + operation.BAN_DURATION - operation.BAN_RENEWAL_INTERVAL)


def test_backup_fails_if_the_disk_moves_during_the_program(tmp_path, monkeypatch):
    """The program is real. A script replaces systemd-run, and only executes the program."""
    (tmp_path / "systemd-run").write_text(
        '#!/bin/sh\nuntil [ "$1" = -- ]; do shift; done; shift; exec "$@"\n')
    (tmp_path / "systemd-run").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.defpath}")
    monkeypatch.setattr(operation.pacemaker, "status", lambda machine, timeout: status(
        active="alice" if (tmp_path / "moved").exists() else "bob"))
    monkeypatch.setattr(operation.mounts, "is_mountpoint", lambda machine, path: True)
    machine = Machine(str(tmp_path))
    machine.children, is_guarded = FakeMachine().children, []
    machine.children.answer(["systemctl", "is-active"],
                            function=lambda ran: ChildResult(0 if is_guarded else 3))
    for prefix, change in ((["systemd-run", "--quiet"], lambda: is_guarded.append(True)),
                           (["systemctl", "stop"], is_guarded.clear)):
        machine.children.answer(prefix, function=lambda ran, act=change: act() or ChildResult(0))
    for program in ("systemd-run", "rm", operation.CIBADMIN):
        machine.children.answer([program])

    def run(*command):
        described = Description("bob", 0, [str(tmp_path / "moved")], {"/": ""})
        plan = operation.BackupPlan(described, [], [], ["lib"])
        return operation.Backup(machine, plan, lambda line: None).run(command)

    assert run("test", "-e") == 1 and not is_guarded
    with pytest.raises(errors.Failed, match="aborted, because Pacemaker is stopping 'lib' on bob"):
        run("touch")
    assert not is_guarded
