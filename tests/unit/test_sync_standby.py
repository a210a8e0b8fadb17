# SPDX-License-Identifier: GPL-2.0-or-later
"""An MTA outside the cluster defers mail if its node may have missed a change, and only then."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import test_sync_newest
import this_host
from fake_machine import FakeClock, FakeMachine
from sync_node import RESOURCE
from test_sync_newest import USERS, Pair, reboot

from mailha.cli import sync_defer
from mailha.cluster import cib, pacemaker
from mailha.cluster.stonith import COROSYNC
from mailha.common import errors
from mailha.node.cgroups import default_path
from mailha.services import contents, guards
from mailha.sync import deferral, freshness, generation, sending, standby
from mailha.sync.manifest import Manifest
from mailha.sync.scanning import EVERYTHING
from mailha.sync.settings import SyncSettings
from mailha.sync.source import SyncSource

BY_HAND = test_sync_newest.CIB.replace(b'value="site"', b'value="none"')


class Cluster:
    """alice sends to bob. Postfix runs on both, and Pacemaker shows what the sender says."""

    def __init__(self, root, monkeypatch):
        self.pair = Pair(root, monkeypatch)
        self.alice, self.bob = self.pair.alice, self.pair.bob
        self.online, self.senders, self.configuration = ["alice", "bob"], ["alice"], BY_HAND
        self.running, self.started = {default_path("postfix.service")}, []
        self.clock = FakeClock()
        self.watches = {}
        for name, node in ("alice", self.alice), ("bob", self.bob):
            node.path(contents.FILE).unlink()
            node.write(COROSYNC, "")
            node.machine.clock = self.clock
            node.machine.cgroups.populated = self.running.__contains__
            node.machine.systemd.start = self._start
            self.watches[name] = standby.StandbyWatch(node.machine)
        monkeypatch.setattr(cib, "read", lambda *_: cib.parse(self.configuration))
        monkeypatch.setattr(pacemaker, "status", self._status)
        monkeypatch.setattr(pacemaker, "own_name", self._own_name)
        monkeypatch.setattr(pacemaker, "attributes", self._marks)
        monkeypatch.setattr(freshness, "backlog", lambda *_: sending.backlog(self.pair.replica))
        number = generation.increment_in_file(self.alice.machine, "/disk", RESOURCE, "alice", 1, 60)
        SyncSettings(RESOURCE, "alice", number, include=["/etc/postfix/"]).write(self.alice.machine)
        self.pair.source = self.pair.replica._source = SyncSource(self.alice.machine, RESOURCE)
        self.pair.source.listeners = {"bob": self.pair.replica.add}
        self.pair.push()

    def _start(self, unit, **_):
        self.started.append(unit)
        self.running.add(default_path(unit))

    def _status(self, *_):
        if "bob" not in self.online:
            raise errors.Failed("Pacemaker is not running")
        places = {RESOURCE: self.senders}
        return SimpleNamespace(nodes=["alice", "bob"], online=self.online, places=places)

    def _own_name(self, machine, _):
        return "alice" if machine is self.alice.machine else "bob"

    def _marks(self, *_):
        self.pair.source.mark.add([EVERYTHING])
        self.pair.source.mark.update()
        return {"alice": self.pair.source.mark.state}

    def defers(self, name="bob", *, after=standby.SLOW_POLL_INTERVAL):
        self.clock.sleep(after)
        self.watches[name].poll()
        return self.watches[name].is_in_doubt

    def add_user(self):
        self.alice.append(USERS, "carla")
        self.pair.source.drain()

    def pause(self):
        self.pair.replica._fail(errors.Failed("paused"))

    def push(self):
        self.pair.replica._queued.clear()
        self.pair.push()


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    this_host.require("rsync")
    cluster = Cluster(tmp_path, monkeypatch)
    assert not cluster.defers("bob") and not cluster.defers("alice")
    return cluster


def test_change_on_its_way_defers_nothing(cluster):
    cluster.add_user()
    assert not cluster.defers()


def test_standby_defers_from_a_missed_change_until_it_arrives(cluster):
    cluster.pause()
    assert not cluster.defers()
    cluster.add_user()
    assert cluster.defers() and cluster.defers(after=3600) and not cluster.defers("alice")
    cluster.push()
    assert not cluster.defers()


def test_long_pause_without_a_change_defers_nothing(cluster):
    cluster.pause()
    assert not cluster.defers(after=3600)


@pytest.mark.parametrize("has_missed", [False, True])
def test_standby_defers_after_a_boot_until_it_knows(cluster, has_missed):
    reboot(cluster.bob)
    if has_missed:
        cluster.alice.append(USERS, "carla")
    cluster.online = ["alice"]
    assert cluster.defers()
    cluster.online = ["alice", "bob"]
    assert cluster.defers() == has_missed


def test_deferral_lasts_until_the_table_is_built(cluster):
    reboot(cluster.bob)
    cluster.add_user()
    assert cluster.defers()
    cluster.push()
    Manifest(cluster.bob.machine, cluster.bob.places).expect({}, {}, [f"postmap {USERS}"])
    assert cluster.defers()
    cluster.pair.replica._run_hooks()
    assert not cluster.defers()


def test_mark_does_not_cover_a_snapshot(cluster):
    snapshot = cluster.bob.read(cluster.bob.places.manifest)
    cluster.add_user()
    cluster.push()
    cluster.bob.write(cluster.bob.places.manifest, snapshot)
    reboot(cluster.bob)
    assert cluster.defers()


def test_without_a_sender_only_the_last_one_is_current(cluster):
    cluster.alice.path(cluster.alice.places.settings).unlink()
    cluster.senders = []
    assert cluster.defers("bob", after=freshness.MAX_AGE) and not cluster.defers("alice")
    cluster.senders = ["bob"]
    assert cluster.defers("alice")
    cluster.senders = []
    assert cluster.defers("alice")


def test_ordinary_failover_defers_nothing(cluster):
    cluster.online = ["bob"]
    assert not cluster.defers(after=freshness.MAX_AGE)
    assert cluster.defers(after=freshness.MAX_FAILOVER_TIME)


def test_removed_resource_defers_nothing(cluster):
    reboot(cluster.bob)
    cluster.senders = []
    assert cluster.defers()
    cluster.configuration = BY_HAND.replace(f'id="{RESOURCE}"'.encode(), b'id="other"')
    assert not cluster.defers() and not cluster.watches["bob"].is_needed


@pytest.mark.parametrize("state, is_needed", [("enabled", True), ("disabled", False)])
def test_mta_that_is_about_to_start_counts(cluster, state, is_needed):
    reboot(cluster.bob)
    cluster.running.clear()
    cluster.online = []
    cluster.bob.machine.systemd.units = lambda *_, **__: {"": SimpleNamespace(enabled=state)}
    assert cluster.defers() == is_needed


def test_receiver_starts_the_watch_once(cluster):
    cluster.push()
    assert cluster.started == [deferral.UNIT]


@pytest.mark.parametrize("path", [contents.FILE, guards.path_of("postfix@-.service")])
def test_mta_of_the_cluster_is_not_watched(cluster, path):
    cluster.running.remove(default_path(deferral.UNIT))
    cluster.bob.write(path, "")
    standby.start_watch(cluster.bob.machine, pytest.fail)
    assert not cluster.defers(after=3600) and not cluster.watches["bob"].is_needed
    assert default_path(deferral.UNIT) not in cluster.running


def test_unit_defers_again_for_each_doubt(monkeypatch):
    machine, lines = FakeMachine(), []
    machine.children.answer(["systemctl"])
    doubts = [True, False, False, True, True, False]

    def poll(watch):
        watch.is_needed = bool(doubts)
        watch.is_in_doubt = bool(doubts) and doubts.pop(0)

    monkeypatch.setattr(standby.StandbyWatch, "poll", poll)
    monkeypatch.setattr(sync_defer.soft_bounce, "main_files", lambda machine: [])
    sync_defer.defer_until_current(machine, lines.append)
    assert [line.split()[0] for line in lines] == ["deferring", "the", "deferring", "the"]
    assert not deferral.is_active(machine)
