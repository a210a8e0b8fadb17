# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that prepare the mail disk of a new pair, on the fake pair."""

from __future__ import annotations

import pytest
import sample_sites
from fake_pair import FakePair, disks
from fake_pair.drbd import SYNC_TIME
from mailha.common import errors
from mailha.site.model.model import Pair
from mailha.steps import corosync, disk, drbd, runner, volumes


def prepare(pair, answer="", count=None):
    """Apply the first `count` steps. answer: the disk of each node below DRBD."""
    site = sample_sites.site(mirror=answer and drbd.NAME, active="alice")
    site.backing = {"alice": [answer], "bob": [answer]}
    with pair.nodes() as nodes:
        planned, steps = Pair(site, *nodes), []

        def resource():
            devices = {node.name: [disk.device(answer)] for node in nodes}
            return drbd.resource_text(nodes, corosync.common_networks(nodes)[0], devices)

        if answer:
            steps += [volumes.CreateMirror(node, planned, resource) for node in nodes]
            steps.append(volumes.StartMirror(planned))
        steps.append(volumes.FormatDisk(planned, site.volumes[0], "id", journal_data=True))
        runner.run(steps[:count], print)


@pytest.mark.parametrize("finished", range(5))
def test_mirror_is_created_once(finished):
    pair = FakePair()
    for machine in (pair.alice, pair.bob):
        disks.add_volume_group(machine, "data")
    prepare(pair, "data:20G", finished)
    prepare(pair, "data:20G")
    pair.clock.sleep(SYNC_TIME)
    assert pair.applied == ["CreateMirror", "CreateMirror", "StartMirror", "FormatDisk"]
    assert pair.alice.read(drbd.FILE) == pair.bob.read(drbd.FILE)
    assert pair.alice.drbd.is_primary and pair.bob.drbd.disk == "UpToDate"
    assert pair.bob.disks["/dev/drbd0"].medium.file_system_size == 20 << 30


def test_setup_waits_until_the_standby_has_the_whole_disk():
    pair = FakePair()
    for machine in (pair.alice, pair.bob):
        disks.add_volume_group(machine, "data")
    prepare(pair, "data:20G")
    assert pair.bob.drbd.disk == "Inconsistent"
    site = sample_sites.site(mirror=drbd.NAME, active="alice")
    with pair.nodes() as (alice, bob):
        runner.run([drbd.WaitForMirror(alice, Pair(site, alice, bob))], print)
    assert pair.bob.drbd.disk == "UpToDate"


def test_shared_disk_is_not_mirrored():
    pair = FakePair()
    disks.add_shared(pair, "/dev/sdb")
    with pytest.raises(errors.Failed, match="is a shared disk that both machines see"):
        prepare(pair, "/dev/sdb")


def test_disk_stays_empty_if_the_standby_cannot_read_it():
    pair = FakePair()
    medium = disks.add_shared(pair, "/dev/mapper/san0")
    pair.bob.disks["/dev/mapper/san0"].is_readable = False
    with pytest.raises(errors.Failed, match="on bob: .*Input/output error"):
        prepare(pair)
    assert not medium.start and not medium.tags
