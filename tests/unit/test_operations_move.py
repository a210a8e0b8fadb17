# SPDX-License-Identifier: GPL-2.0-or-later
"""The migration of a site into the cluster: its copy, interruptions and rollback."""

from __future__ import annotations

import os
import time

import pytest
import this_host
from fake_machine import FakeMachine
from scripted_node import ScriptedNode, interrupted_at_each_command

import sample_sites
from mailha.common import errors
from mailha.node import commands
from mailha.node.machine import Machine
from mailha.pair.node import Node, NodeUnreachable
from mailha.site.model.model import Pair
from mailha.steps import cluster, watch_timer
from mailha.tasks.setup import move
from mailha.tasks.setup.migration_plan import check_migration
from mailha.tasks.setup.steps import continuity, data, transfer

PLAN = move.MigrationPlan(sample_sites.site("cyrus"), "192.0.2.12", "192.0.2.11", "AAAA", [])


class ThisHost(Node):
    """A node on which mailha need not be installed."""

    def call(self, function, **arguments):
        return function(Machine(), **arguments)


def scripted(outputs=()):
    return Pair(PLAN.site, ScriptedNode("bob", outputs), ScriptedNode("alice"))


def test_file_changed_during_the_first_copy_is_copied_again(tmp_path):
    """By default rsync skips a file with the same size and mtime."""
    this_host.require("rsync")
    index, copied = tmp_path / "old/cyrus.index", tmp_path / "new/cyrus.index"
    index.parent.mkdir()
    index.write_text("before")
    start_time = int(time.time())

    def copy(**more):
        data.copy(ThisHost(Machine(), "bob"), {str(index.parent): str(copied.parent)}, [], **more)
        return copied.read_text()

    assert copy() == "before"
    times = index.stat()
    index.write_text("behind")
    os.utime(index, ns=(times.st_atime_ns, times.st_mtime_ns))
    assert copy() == "before"
    assert copy(since=start_time) == "behind"


def test_machine_directories_are_not_copied(tmp_path):
    this_host.require("rsync")
    for name in ("backup [1]/dump", "backup 1/dump"):
        (tmp_path / "srv" / name).parent.mkdir(parents=True)
        (tmp_path / "srv" / name).touch()
    data.copy(ThisHost(Machine(), "bob"), {f"{tmp_path}/srv": f"{tmp_path}/new"},
              [f"{tmp_path}/srv/backup [1]"])
    assert [path.parent.name for path in tmp_path.glob("new/*/dump")] == ["backup 1"]


def test_check_reports_stopped_mail_during_the_migration():
    machine = FakeMachine()
    machine.files.put(move.PLAN, PLAN.to_json().encode())
    assert move.MigrationPlan.read(machine) == PLAN and not check_migration(machine)
    machine.files.put(move.STOPPED, b"")
    [finding] = check_migration(machine)
    assert finding.level == "critical" and "Cyrus is stopped" in finding.found


def test_timer_starts_on_both_nodes_after_the_site_runs():
    """During the rehearsal, a probe would find no mail server and send an alert."""
    pair = scripted({"systemctl start": errors.Failed("the probe has failed")})
    steps = move.steps(pair, PLAN)
    kinds = [type(step) for step in steps]
    assert kinds.index(transfer.Commit) < kinds.index(cluster.WaitForSite) \
        < kinds.index(watch_timer.StartTimer)
    for step in steps[kinds.index(watch_timer.StartTimer):kinds.index(continuity.VerifyUnits)]:
        step.apply()
    assert all("enable --quiet --now mailha-watch.timer" in node.log for node in pair.nodes)
    assert ["start mailha-watch.service" in node.log for node in pair.nodes] == [True, False]


def test_interruption_leaves_no_plan_without_a_started_unit():
    for pair in interrupted_at_each_command(
            scripted, lambda pair: move.begin(pair.active, PLAN, debug=False)):
        assert f"systemctl start {move.UNIT}" in pair.active.log


def test_a_lost_connection_leaves_no_plan_without_its_unit():
    """Otherwise each later call would try to start a unit that does not exist."""
    node = scripted({"systemctl enable": NodeUnreachable("connection lost")}).active
    with pytest.raises(errors.Failed):
        move.begin(node, PLAN, debug=False)
    assert PLAN.mark not in node.log


@pytest.fixture
def original(tmp_path, monkeypatch):
    """Return a function that creates the original node with marker files and a fake systemctl."""
    def make(marks, systemctl):
        for name in ("PLAN", "COMMITTED", "LOG", "CAUSE"):
            monkeypatch.setattr(move, name, str(tmp_path / name))
        for name in marks.split():
            (tmp_path / name).write_text("no room")
        (tmp_path / "systemctl").write_text(f"#!/bin/sh\ncd {tmp_path}\n{systemctl}\n")
        (tmp_path / "systemctl").chmod(0o700)
        monkeypatch.setattr(commands, "ENVIRONMENT", {"PATH": f"{tmp_path}:/usr/bin:/bin"})
        return ThisHost(Machine(), "bob")
    return make


@pytest.mark.parametrize("marks, systemctl, words", [
    ("PLAN COMMITTED", "[ $1 = start ]", "on bob"),       # systemd does not respond
    ("PLAN COMMITTED CAUSE", "echo failed", "no room; bob keeps trying"),
    ("CAUSE", "echo dead", "no room. The single server is running on bob as before")])
def test_unfinished_migration_is_not_reported_as_a_success(original, marks, systemctl, words):
    with pytest.raises(errors.Failed, match=words):
        move.follow(original(marks, systemctl), print)


@pytest.mark.parametrize("marks, words", [
    ("PLAN", "The single server is running on bob as before"),
    ("PLAN COMMITTED", "The migration continues"), ("COMMITTED", "The site is in the cluster")])
def test_ctrl_c_rolls_back_only_before_the_commit(original, marks, words):
    assert move.cancel(original(marks, "[ $1 != stop ] || rm PLAN")).startswith(words)


@pytest.mark.parametrize("is_committed", [False, True])
def test_single_server_restarts_only_before_the_commit(monkeypatch, is_committed):
    """The standby is dead. The rollback must not need it."""
    machine, pair = FakeMachine(), scripted({f"cat {move.STOPPED}": "redis.service"})
    pair.standby.outputs[""] = NodeUnreachable("alice does not answer")
    monkeypatch.setattr(move.MigrationPlan, "pair", lambda plan, machine: pair)
    monkeypatch.setattr(move, "STANDBY_TIMEOUT", -1)
    for path in (move.PLAN, move.STOPPED):
        machine.files.put(path, PLAN.to_json().encode())
    if is_committed:
        machine.files.put(move.COMMITTED, b"")
    move.roll_back(machine, print)
    assert not pair.active.ran if is_committed else \
        "systemctl start -- redis.service" in pair.active.log
