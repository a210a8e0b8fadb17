# SPDX-License-Identifier: GPL-2.0-or-later
"""The active node defers mail while it lacks a user whom the other node has."""

from __future__ import annotations

import pytest
import test_site_accounts
import test_site_services_agent
from fake_agent_machine import run_agents_on
from fake_machine import FakeMachine
from test_site_accounts import CONTENTS, follow

from mailha.cli import sync_defer
from mailha.common import errors
from mailha.node.commands import ChildResult
from mailha.services.contents import SERVICES
from mailha.sync import accounts, deferral


@pytest.fixture
def alice(tmp_path):
    alice = test_site_accounts.Node(tmp_path / "alice", "198.51.100.11")
    alice.useradd("anna", 1000)
    return alice


@pytest.fixture
def bob(tmp_path):
    return test_site_accounts.Node(tmp_path / "bob", "198.51.100.12")


def test_user_is_missing_until_the_conflict_is_resolved(alice, bob):
    bob.useradd("ben", 1000)
    follow(alice, bob)
    accounts.export(bob.machine, CONTENTS)
    assert accounts.missing_users(bob.machine) == ["anna"]
    bob.change("/etc/passwd", "1000:1000", "1001:1001")
    bob.change("/etc/group", "1000", "1001")
    assert accounts.merge(bob.machine, CONTENTS) == accounts.missing_users(bob.machine) == []


def test_user_is_missing_until_the_merge_has_succeeded(alice, bob):
    follow(alice, bob)
    bob.userdel("anna")
    assert accounts.missing_users(bob.machine) == [], "the administrator has deleted her"
    alice.useradd("carla", 1002)
    accounts.export(alice.machine, CONTENTS)
    bob.write(accounts.FILE, alice.read(accounts.FILE))
    assert accounts.missing_users(bob.machine) == ["carla"]


def test_user_with_another_uid_is_not_missing(alice, bob):
    bob.useradd("anna", 1005)
    assert follow(alice, bob) and accounts.missing_users(bob.machine) == []


@pytest.fixture
def node(monkeypatch, as_root):
    node = test_site_services_agent.Node(SERVICES)
    node.missing = ["anna"]
    node.running_at_deferral = []

    def start_deferral(ran):
        node.running_at_deferral.append(node.running())
        return ChildResult(0)

    def merge(machine, site):
        return [f"user {name} is not copied: run 'usermod'" for name in node.missing]

    node.machine.children.answer(["systemctl", "start", deferral.UNIT], function=start_deferral)
    monkeypatch.setattr(accounts, "merge", merge)
    monkeypatch.setattr(accounts, "missing_users", lambda machine: node.missing)
    run_agents_on(monkeypatch, node.machine)
    return node


def test_mail_is_deferred_from_the_start_until_the_user_exists(node, capfd):
    assert node.call("start") == 0 and node.running_at_deferral == [[]]
    assert deferral.is_requested(node.machine) and node.watch(20) == [190]
    reason = capfd.readouterr().err.rpartition("ocf-exit-reason:")[2]
    assert "lacks the user anna" in reason and "usermod" in reason
    node.missing = []
    assert node.watch(10) == [0] and not deferral.is_requested(node.machine)


def test_failed_merge_defers_too_and_a_stop_ends_that(node, monkeypatch):
    def fail(machine, site):
        raise errors.Failed("/etc/.pwd.lock is locked")

    monkeypatch.setattr(accounts, "merge", fail)
    assert node.call("start") == 0 and deferral.is_requested(node.machine)
    assert node.watch(10) == [190]
    assert node.call("stop") == 0 and not deferral.is_requested(node.machine)


def test_node_with_all_users_does_not_defer(node):
    node.missing = []
    assert node.call("start") == 0 and node.watch(10) == [0] and not node.running_at_deferral


def test_deferral_unit_runs_while_a_user_is_missing(monkeypatch):
    machine, was_active = FakeMachine(), []
    machine.children.answer(["systemctl"])

    def apply(*_):
        was_active.append(deferral.is_active(machine))
        if was_active[1:]:
            deferral.end_for_users(machine)

    monkeypatch.setattr(sync_defer.soft_bounce, "apply", apply)
    monkeypatch.setattr(sync_defer.soft_bounce, "main_files", lambda machine: [])
    deferral.begin_for_users(machine, pytest.fail)
    sync_defer.defer_until_current(machine, lambda line: None)
    assert was_active == [True, True] and not deferral.is_active(machine)
