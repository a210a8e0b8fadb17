# SPDX-License-Identifier: GPL-2.0-or-later
"""A check that has failed does not count as a check that has found nothing."""

from __future__ import annotations

from collections import defaultdict
from types import SimpleNamespace

import drbd_records
import pytest
import sample_sites
from fake_machine import FakeMachine, FakeUnit
from fake_pair import FakePair
from test_check import collected
from test_cluster_drbd_handler import SUSPENDED, Cluster

from mailha.check import local_mail, sbd, settings
from mailha.cluster import boot_order, drbd_handler, mirrors, pacemaker, watchdog
from mailha.cluster.update_labels import KNOWN_USERS
from mailha.common import errors
from mailha.flow.mailbox import RoundTrip
from mailha.node import drbd
from mailha.products import programs
from mailha.products.cyrus import users as cyrus_users
from mailha.products.dovecot import doveconf
from mailha.products.kopano.product import PRODUCT as KOPANO
from mailha.products.postfix.product import PRODUCT as POSTFIX
from mailha.site.inventory import messages
from mailha.site.model.model import Pair
from mailha.steps.drbd import WaitForMirror
from mailha.sync import freshness
from mailha.tasks import unit
from mailha.tasks.restore import address


def test_failure_to_ban_the_outdated_copy_is_logged(monkeypatch):
    cluster, warnings = Cluster(monkeypatch), []
    cluster.drbd = ("syncing", "alice")
    cluster.machine.files.put(drbd.PROGRESS, b"")
    cluster.machine.children.answer(["/usr/sbin/cibadmin", "--create"], code=1)
    mirrors.leave(cluster.machine, "drbd_mail", "alice", warnings.append)
    assert warnings[0].startswith("cannot ban the outdated copy of 'mail'")
    cluster.machine.children.answer(["drbdsetup", "status"], takes=600)
    mirrors.leave(cluster.machine, "drbd_mail", "alice", warnings.append)
    assert warnings[1].startswith("cannot check whether")


def test_unreadable_settings_are_reported_and_hide_no_others():
    machine, unknown = FakeMachine(), []
    machine.children.answer(["postconf"], code=1)
    machine.files.put(KNOWN_USERS, b"")
    assert len(settings.collect(machine, None, [KOPANO, POSTFIX], unknown)) == 1
    assert "postconf" in unknown[0]


def test_unreadable_queue_of_the_standby_is_reported(monkeypatch):
    def count(directory, limit):
        raise OSError(5, "Input/output error", directory)

    machine = FakeMachine()
    machine.files.put(programs.STANDBY_POSTFIX_FILE, b"")
    monkeypatch.setattr(local_mail.queue_files, "count", count)
    assert "/var/spool/postfix" in collected(machine, None, "bob").unknown[0]


@pytest.mark.parametrize("code, state", [(0, "warning"), (69, "unknown")])
def test_unreadable_queue_is_not_taken_for_an_empty_one(code, state):
    machine = FakeMachine()
    machine.children.answer(["postqueue"], code=code)
    instance = SimpleNamespace(
        name="postfix", settings=defaultdict(str), command=lambda *words: list(words)
    )
    trip = RoundTrip(machine, [instance], None, "anna@example.com")
    assert trip._explain_missing_message().state == state


def test_address_of_the_pair_is_not_free_because_ping_is_missing():
    machine = FakePair().alice
    machine.missing_programs = {"ping"}
    with pytest.raises(errors.Failed, match="apt install iputils-ping"), machine.process():
        address.require_unused(machine, SimpleNamespace(floating=["203.0.113.100"]))


@pytest.mark.parametrize("code", [20, 0])
def test_writes_do_not_resume_without_a_ban_if_the_state_of_drbd_is_unknown(monkeypatch, code):
    cluster = Cluster(monkeypatch)
    cluster.machine.files.put(drbd.PROGRESS, b"")
    output = "" if code else drbd_records.output(*SUSPENDED).replace("role:", "role=")
    cluster.machine.children.answer(drbd.STATUS, code=code, stdout=output.encode())
    assert cluster.fence() == drbd_handler.FAILED


@pytest.mark.parametrize(
    "code, output", [(0, b""), (0, b"# No currently configured DRBD found.\n"), (20, b"")]
)
def test_stopped_drbd_is_no_error(code, output):
    machine = FakeMachine()
    machine.children.answer(drbd.STATUS, code=code, stdout=output)
    assert drbd.status(machine, 1) == {}


def test_first_copy_is_not_complete_because_drbd_reports_no_state():
    site = sample_sites.site(mirror="mail", active="alice")
    with FakePair().nodes() as (alice, bob), pytest.raises(errors.Failed, match="not up to date"):
        WaitForMirror(alice, Pair(site, alice, bob)).apply()


@pytest.mark.parametrize(
    "answer",
    [
        {"takes": 600},
        {"stdout": b"alice: update\n"},
        {"code": 64},  # an unknown option
        {"code": -11},
    ],
)
def test_second_task_does_not_begin_while_the_first_is_unknown(answer):
    machine = FakeMachine()
    machine.children.answer([pacemaker.ATTRIBUTES], **answer)
    with pytest.raises(errors.Failed, match="cannot determine whether a task is running"):
        unit.require_none_elsewhere(machine)


@pytest.mark.parametrize(
    "answer",
    [
        {"code": 105},  # never set, Pacemaker 2.0.5
        {"code": 78},  # never set, Pacemaker 3.0.1
        {"code": 102},  # Pacemaker is not running
        {"stdout": b'name="mailha-task" host="alice" value=""\n'},  # deleted
    ],
)
def test_task_begins_if_no_node_has_the_attribute(answer):
    machine = FakeMachine()
    machine.children.answer([pacemaker.ATTRIBUTES], **answer)
    assert pacemaker.running_tasks(machine, 1) == {}


def test_mailboxes_are_not_empty_because_doveadm_cannot_open_them(tmp_path):
    inbox = tmp_path / "anna/cur"
    inbox.mkdir(parents=True)
    (inbox / "1").touch()
    machine = FakeMachine()
    machine.root = ""
    machine.children.answer(["doveadm", "user"], stdout=b"anna\n")
    machine.children.answer(["doveadm", "-f"], code=75)
    assert messages.count(machine, "dovecot", [str(tmp_path)]) == {str(inbox): 1}


def test_unreadable_sasldb_is_not_empty():
    machine = FakeMachine()
    machine.children.answer(["sasldblistusers2"], stderr=b"listusers failed\n")
    assert cyrus_users.list_sasldb(machine, "/etc/sasldb2", 1) is None


def test_configuration_is_not_current_because_pacemaker_is_slow():
    machine = FakeMachine()
    machine.children.answer([pacemaker.ATTRIBUTES], takes=600)
    freshness.record_comparison(machine)
    assert freshness.age(machine, "bob") > freshness.MAX_AGE


def test_timeouts_of_an_sbd_disk_are_not_skipped_in_an_unknown_header():
    machine = FakeMachine()
    machine.files.put(watchdog.FILES[0], b"SBD_DEVICE=/dev/sbd\n")
    machine.systemd.add(sbd.UNIT, FakeUnit(active="active"))
    machine.children.answer(["systemd-detect-virt"], code=1)
    machine.children.answer(["sbd"], stdout=b"watchdog=15\nmsgwait=20\n")
    with pytest.raises(errors.Failed, match="does not show the timeouts"):
        sbd.collect(machine)


@pytest.mark.parametrize("output", [b"", b"mail_path=/var/vmail\n"])
def test_dovecot_does_not_lack_mail_directories_because_doveconf_is_not_understood(output):
    machine = FakeMachine()
    machine.children.answer(["doveconf"], stdout=output)
    with pytest.raises(errors.Failed, match="cannot parse"):
        doveconf.read(machine, 1)


@pytest.mark.parametrize(
    "message",
    [b"Failed to initialize manager: No medium found", b"Broke an ordering cycle at pacemaker"],
)
def test_boot_is_not_free_of_cycles_because_systemd_is_not_understood(message):
    machine = FakeMachine()
    machine.children.answer(["systemd-analyze"], code=1, stderr=message)
    with pytest.raises(errors.Failed, match="cannot check the boot order"):
        boot_order.cycle(machine)
