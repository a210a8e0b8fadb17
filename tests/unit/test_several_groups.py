# SPDX-License-Identifier: GPL-2.0-or-later
"""Clusters with several mail servers, or with a database in a group of its own."""

from __future__ import annotations

import time

import pytest
from fake_machine import FakeMachine
from test_check import MAIL, disk, findings_of, group, primitive, situation, status

from mailha.check import groups
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services.contents import Contents
from mailha.site.backup import layout
from mailha.site.records import history
from mailha.status import parts
from mailha.status.gather import View
from mailha.tasks import roles
from mailha.tasks.backup.backup_result import BackupRecorder
from mailha.tasks.saving import plan_backup
from mailha.tasks.restore.on_pair import PairRestore

BUDDY = group(
    disk("lib2", "/usr/local/two", "/dev/two"), primitive("imapd2", "ocf:mailha:cyrus"), name="two"
)
NEAR = '<rsc_colocation id="near" rsc="database" with-rsc="mail" score="5000"/>'
ORDER = '<rsc_order id="o" first="database" then="imapd"/>'
GROUP_ORDER = ORDER.replace("imapd", "mail")


def view_of(state):
    return View(state, state.service)


def with_database(constraints, node="bob"):
    seen = status(others=f'<resource id="db"><node name="{node}"/></resource>')
    members = disk("db", "/var/lib/mysql", "/dev/db"), primitive("sql", "ocf:mailha:mariadb")
    return situation(group(*members, name="database") + MAIL, constraints=constraints, seen=seen)


@pytest.mark.parametrize("name", ["", "three"])
def test_missing_or_unknown_server_is_refused_with_the_choices(name):
    with pytest.raises(errors.Failed, match="--server mail or --server two"):
        roles.select_server(view_of(situation(MAIL + BUDDY)), name)


def test_backup_omits_the_disk_of_the_buddy_below_usr_local(tmp_path):
    for name in ("bin", "one", "two"):
        (tmp_path / "usr/local" / name).mkdir(parents=True)
    foreign = layout.resources(situation(MAIL + BUDDY).cib, "imapd").foreign
    paths = layout.paths(Machine(str(tmp_path)), [], Contents(), {"/usr/local/one": ""}, foreign)
    assert paths == ["/usr/local/one", "/usr/local/bin", layout.DIRECTORY]


def test_ban_of_one_server_does_not_excuse_the_outage_of_its_buddy():
    cib = situation(MAIL + BUDDY).cib
    bans = layout.restore_ban(["imapd"], layout.ban_name(cib, layout.RESTORE_BAN, "imapd"))
    disks = [f'<resource id="{name}"><node name="bob"/></resource>' for name in ("lib", "lib2")]
    seen = status(active="", others="".join(disks))
    findings = findings_of(situation(MAIL + BUDDY, constraints=bans, seen=seen))
    assert "'imapd' is stopped for a restore" in findings["stopped"].found
    assert "'imapd2' is not running" in findings["not-running"].found


def test_success_of_one_server_does_not_hide_the_failed_backup_of_its_buddy():
    machine = FakeMachine()
    machine.children.answer(["/usr/sbin/attrd_updater"])
    one, two = (BackupRecorder(machine, print, [], name) for name in ("one", "two"))
    for recorder, failure, shown in [
        (one, "no room", "'one': no room"),
        (two, "", "'one': no room"),
        (two, "no key", "'one': no room; also 'two': no key"),
        (two, "", "'one': no room"),
        (one, "", ""),
    ]:
        machine.clock.sleep(60)
        with recorder.running():
            machine.files.times[history.BACKUP_LOCK] = machine.clock.wall()
            machine.clock.sleep(60)
            recorder.record(failure)
        assert history.read(machine).backup.failure == shown


def test_status_says_that_the_buddy_is_down():
    state = situation(BUDDY + MAIL)
    text = parts.mail(state, state.service, [], time.time()).text
    assert text.startswith("mail is running on bob") and text.endswith("two is not running")


@pytest.mark.parametrize(
    "constraints, node, found",
    [
        (ORDER + NEAR, "bob", []),
        ("", "alice", []),  # the mail server does not need this database
        (ORDER, "bob", ["'database' and 'mail' do not move together"]),
        (ORDER + NEAR, "alice", ["'database' and 'mail' are on different nodes"]),
        (GROUP_ORDER + NEAR, "bob", ["'lib' is unmounted whenever 'database' stops"]),
    ],
)
def test_check_warns_before_a_backup_fails(constraints, node, found):
    findings = groups.find_problems(with_database(constraints, node))
    assert [finding.found for finding in findings] == found


def test_database_that_cannot_be_stopped_is_neither_restored_nor_saved_as_stopped(monkeypatch):
    machine, state = FakeMachine(), with_database(GROUP_ORDER)
    monkeypatch.setattr(layout, "databases", lambda *arguments: [])
    resources = layout.resources(state.cib, "imapd")
    assert not plan_backup(machine, view_of(state), resources, stop=True).described.is_stopped
    monkeypatch.setattr(roles, "read_view", lambda machine: view_of(state))
    monkeypatch.setattr("mailha.pair.cluster.Cluster.status", lambda cluster: state.status)
    with pytest.raises(errors.Failed, match="stopping 'sql' would also unmount a disk"):
        list(PairRestore(machine).plan(None))
