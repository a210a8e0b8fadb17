# SPDX-License-Identifier: GPL-2.0-or-later
"""A node defers mail if it may have missed a change, and only then."""

from __future__ import annotations

import shutil

import pytest
import test_sync_newest
import this_host
from sync_node import RESOURCE, call
from test_sync_newest import USERS, Pair, reboot, roll_back

from mailha.cluster import cib
from mailha.node.commands import ChildResult
from mailha.sync import (
    catching_up,
    control,
    deferral,
    freshness,
    generation,
    outdated,
    sending,
    sent_mark,
)
from mailha.sync.scanning import EVERYTHING
from mailha.sync.settings import SyncSettings
from mailha.sync.source import SyncSource

DRBD = '<primitive id="drbd" class="ocf" provider="linbit" type="drbd"/></resources>'


class MarkingPair(Pair):
    """A pair whose systemctl copies the mark, and records the start of the deferral."""

    def _run(self, argv, **_):
        if list(argv) == ["systemctl", "start", deferral.UNIT]:
            self.is_deferring = True
        elif argv[0] == "systemctl":
            mark = self.source.machine.root + self.source.places.mark
            shutil.copy(mark, self.alice.path(f"/disk/{sent_mark.NAME}-{RESOURCE}"))
        return super()._run(argv)

    def mark(self):
        """Let the sender look at all files, as its thread does after a change."""
        sent_mark.link_disk(self.source.machine, self.source.places, "/disk")
        self.source.mark.add([EVERYTHING])
        self.source.mark.update()

    def defers(self, node):
        """Boot a node, and start the mail there without its peer."""
        self.is_deferring = False
        reboot(node)
        assert bool(self.start(node, alone=True)) == self.is_deferring
        return self.is_deferring


@pytest.fixture
def pair(tmp_path, monkeypatch):
    this_host.require("rsync")
    return MarkingPair(tmp_path, monkeypatch)


def test_node_that_has_missed_a_change_defers(pair):
    pair.mark()
    pair.alice.append(USERS, "carla")
    pair.source.drain()
    pair.source.mark.update()
    assert pair.defers(pair.bob)
    assert pair.defers(pair.bob), "the deferral has not survived a boot"


def test_new_directory_is_a_missed_change(pair):
    pair.mark()
    pair.alice.path("/etc/postfix/new").mkdir()
    pair.source.drain()
    pair.source.mark.update()
    assert pair.defers(pair.bob)


def test_new_directory_is_a_missed_change_before_the_scan_has_ended(pair):
    def lose_power(*_):
        raise KeyboardInterrupt

    pair.mark()
    pair.alice.path("/etc/postfix/new").mkdir()
    pair.source.drain()
    pair.source.mark._find_unsent = lose_power
    with pytest.raises(KeyboardInterrupt):
        pair.source.mark.update()
    assert pair.defers(pair.bob)


def test_new_account_is_a_missed_change(pair):
    pair.alice.useradd("carla", 51001)
    pair.source.export_accounts()
    pair.mark()
    assert pair.defers(pair.bob)


def test_node_that_has_missed_nothing_does_not_defer(pair):
    pair.change(pair.alice)
    pair.mark()
    pair.push()
    pair.source.mark.update()
    assert not pair.defers(pair.bob)
    pair.mark()
    assert not pair.defers(pair.alice), "bob has served alone, but has changed nothing"


def test_mark_of_an_earlier_sender_proves_nothing(pair):
    """The later sender is of release 1.5, and leaves the mark alone."""
    pair.mark()
    pair.start(pair.alice, alone=True)
    assert pair.defers(pair.bob)


@pytest.mark.parametrize("is_shutdown", [True, False])
def test_mark_outlives_its_sender_only_at_a_shutdown(pair, is_shutdown):
    pair.mark()
    pair.source.mark.close(is_shutdown=is_shutdown)
    pair.mark()
    assert pair.defers(pair.bob) != is_shutdown


def test_mark_on_drbd_proves_nothing(pair, monkeypatch):
    pair.mark()
    mirrored = test_sync_newest.CIB.replace(b"</resources>", DRBD.encode())
    monkeypatch.setattr(cib, "read", lambda *_: cib.parse(mirrored))
    assert pair.defers(pair.bob)


def test_crash_before_the_mark_was_written_defers(pair):
    pair.mark()
    pair.alice.append(USERS, "carla")
    pair.source.drain()
    announced = f'value="{sending.backlog(pair.replica)}"'.encode()
    pair.bob.machine.children.run = lambda *_, **__: ChildResult(0, announced)
    assert "it was offline" in pair.start(pair.bob, alone=True)


def test_mark_does_not_cover_a_snapshot(pair):
    roll_back(pair, "bob")
    pair.mark()
    pair.alice.path("/run/mailha").mkdir()
    assert pair.defers(pair.alice)


def test_force_ends_the_deferral_for_a_lost_peer(pair, monkeypatch, as_root):
    assert pair.defers(pair.bob) and deferral.requesters(pair.bob.machine) == [RESOURCE]
    lost = {"node": "alice", "state": "unreachable", "reason": "no route", "remedy": ""}
    lost.update(problems=[], differing=[], unsent=0)
    monkeypatch.setattr(control, "query", lambda *_: {"peers": [lost]})
    call(pair.bob, "push")
    assert deferral.requesters(pair.bob.machine)
    assert "rejects unknown" in " ".join(call(pair.bob, "push", "--force").out.split())
    assert not deferral.requesters(pair.bob.machine)


def test_finding_says_whether_mail_is_deferred(pair):
    pair.defers(pair.bob)
    assert "defers" not in outdated.read(pair.bob.machine, pair.bob.places).describe("bob")
    pair.bob.write(deferral.FLAG, "")
    assert "defers" in outdated.read(pair.bob.machine, pair.bob.places).describe("bob")


@pytest.mark.parametrize(
    "was_off, has_missed, defers", [(False, False, False), (True, False, False), (True, True, True)]
)
def test_cluster_made_by_hand(pair, monkeypatch, was_off, has_missed, defers):
    by_hand = test_sync_newest.CIB.replace(b'value="site"', b'value="none"')
    monkeypatch.setattr(cib, "read", lambda *_: cib.parse(by_hand))
    alice, bob = pair.alice, pair.bob
    number = generation.increment_in_file(alice.machine, "/disk", RESOURCE, "alice", 1, 60)
    SyncSettings(RESOURCE, "alice", number, include=["/etc/postfix/"]).write(alice.machine)
    pair.source = pair.replica._source = SyncSource(alice.machine, RESOURCE)
    pair.source.listeners = {"bob": pair.replica.add}
    pair.push()
    if has_missed:
        alice.append(USERS, "carla")
    if was_off:
        pair.mark()
        reboot(bob)
    assert (freshness.age(bob.machine, "bob", RESOURCE) > freshness.MAX_AGE) == was_off
    pair.is_deferring = False
    catching_up.assess(bob.machine, "bob", print)
    assert pair.is_deferring == defers
