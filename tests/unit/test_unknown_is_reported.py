# SPDX-License-Identifier: GPL-2.0-or-later
"""A check that has failed does not count as a check that has found nothing."""

from __future__ import annotations

from collections import defaultdict
from types import SimpleNamespace

import pytest
from fake_machine import FakeMachine
from fake_pair import FakePair
from test_cluster_drbd_handler import Cluster

from mailha.check import collecting, local_mail, settings
from mailha.cluster import mirrors
from mailha.cluster.update_labels import KNOWN_USERS
from mailha.common import errors
from mailha.flow.mailbox import RoundTrip
from mailha.node import drbd
from mailha.products import programs
from mailha.products.kopano.product import PRODUCT as KOPANO
from mailha.products.postfix.product import PRODUCT as POSTFIX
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
    assert "/var/spool/postfix" in collecting.collect(machine, None, "bob", "1").unknown[0]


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
