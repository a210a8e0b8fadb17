# SPDX-License-Identifier: GPL-2.0-or-later
"""check, status and setup on a SAN, with the recorded states of a real one. bob is active."""

from __future__ import annotations

import errno
import os
import shlex

import pytest
import san_records
from fake_machine import FakeMachine
from san_records import MAP, VOLUME
from scripted_node import ScriptedNode
from storage_tree import StorageTree
from test_check import CYRUS, GUARD, disk, facts, group, situation, status

from mailha.check import disk_access, shared_disks
from mailha.check.node import Disk, parse
from mailha.cluster.disks import device_number
from mailha.common import errors
from mailha.findings.effects import Takeover
from mailha.findings.readiness import readiness
from mailha.site.hardware import disks
from mailha.status import late_disks, topics
from mailha.steps import luns

MAIL = group(GUARD, disk("lib", at=VOLUME), CYRUS)

EXT4 = bytes(1080) + b"\x53\xef" + bytes(46)
"""The start of a file system, up to its UUID."""


@pytest.fixture
def in_state(tmp_path_factory, monkeypatch):
    """Returns a machine in a recorded state. A file stands in for the blocks of its disk."""
    monkeypatch.setattr(os, "O_DIRECT", 0)  # tmpfs may refuse it

    def make(state, start=EXT4 + b"mail"):
        tree = StorageTree(tmp_path_factory.mktemp("node"))
        san_records.write_tree(tree.root, state)
        tree.directory("/dev")
        (tree.root / "dev/dm-1").write_bytes(start)
        tree.machine.children = FakeMachine().children
        for command in (disk_access.SHOW_PATHS, disk_access.SHOW_MAPS):
            output = san_records.output(state, shlex.join(command))
            tree.machine.children.answer(command, stdout=output.encode())
        return tree.machine

    return make


def access(machine):
    return disk_access.collect(machine, device_number(machine, VOLUME), VOLUME, [])


def findings(**seen):
    nodes = {}
    for name, result in seen.items():
        nodes[name] = parse(facts(name, disks={"lib": Disk(VOLUME, access=result)}).to_json())
    return list(shared_disks.find_problems(situation(MAIL, **nodes)))


def test_healthy_pair_and_older_release_cause_no_finding(in_state):
    healthy = access(in_state("healthy"))
    assert healthy.uuid and healthy.size == 32 << 20 and len(healthy.paths) == 2
    assert findings(alice=healthy, bob=healthy) == findings(alice=None, bob=healthy) == []


@pytest.mark.parametrize("state", ["no path", "LUN withdrawn", "all paths removed"])
def test_standby_without_a_path_cannot_take_over_and_does_not_read(in_state, state):
    standby = in_state(state)
    [finding] = findings(alice=access(standby), bob=access(in_state("healthy")))
    assert (finding.check, finding.node) == ("disk-missing", "alice")
    assert readiness([finding], "alice").verdict is Takeover.IMPOSSIBLE
    assert not standby.files.exists(disk_access.LOCK)


def test_read_that_hangs_counts_only_against_the_standby(in_state):
    hung, healthy = in_state("healthy"), access(in_state("healthy"))
    hung.children.hanging.add("*")
    assert "has not ended" in findings(alice=access(hung), bob=healthy)[0].found
    assert findings(alice=healthy, bob=access(hung)) == []
    hung.files.write_atomic(disk_access.LOCK, b"/dev/other")
    with pytest.raises(errors.Failed, match="a read of /dev/other still waits"):
        access(hung)


def test_read_error_is_reported(in_state):
    standby = in_state("healthy")
    standby.files.remove("/dev/dm-1")
    assert access(standby).problem == os.strerror(errno.ENOENT)


@pytest.mark.parametrize("node", ["alice", "bob"])
@pytest.mark.parametrize(
    "state, usual", [("one path lost", "healthy"), ("one path removed", "refreshed")]
)
def test_one_lost_path_alerts_and_refuses_no_switchover(in_state, node, state, usual):
    healthy = access(in_state(usual))
    [finding] = findings(**{"alice": healthy, "bob": healthy, node: access(in_state(state))})
    assert (finding.check, finding.level, finding.node) == ("disk-path", "warning", node)
    assert not any(readiness([finding], "alice"))
    [alert] = topics.problems([finding], was_fault=False, is_updating=False)
    assert alert.grace == 0


@pytest.mark.parametrize("node", ["alice", "bob"])
@pytest.mark.parametrize("state, shown", [("queue only in defaults", "6 chk"), ("no queue", "off")])
def test_map_that_does_not_queue_is_reported_and_refuses_nothing(in_state, node, state, shown):
    healthy = access(in_state("healthy"))
    [finding] = findings(**{"alice": healthy, "bob": healthy, node: access(in_state(state))})
    assert (finding.check, finding.level, finding.node) == ("disk-no-queue", "warning", node)
    assert f"'{shown}'" in finding.found and not any(readiness([finding], "alice"))


@pytest.mark.parametrize(
    "output, limit, is_unknown",
    [
        (b"dm-7 off\ndm-0 on\n", "", False),
        (b"dm-0 -\n", "-", False),
        (b"dm-0 25 sec\n", "25 sec", False),
        (b"dm-0 always\n", "", True),
        (b"timeout\n", "", True),
    ],
)
def test_only_a_known_answer_about_the_mail_disk_counts(in_state, output, limit, is_unknown):
    machine, unknown = in_state("healthy"), []
    machine.children.answer(disk_access.SHOW_MAPS, stdout=output)
    seen = disk_access.collect(machine, device_number(machine, VOLUME), VOLUME, unknown)
    assert (seen.queue_limit, bool(unknown), seen.problem) == (limit, is_unknown, "")


@pytest.mark.parametrize("output", [b"", b"timeout\n", b"sda up ok\nsdb down bad\n"])
def test_unrecognised_state_of_the_paths_is_unknown(in_state, output):
    machine, unknown = in_state("healthy"), []
    machine.children.answer(disk_access.SHOW_PATHS, stdout=output)
    disk_access.collect(machine, device_number(machine, VOLUME), VOLUME, unknown)
    assert "does not show the state of sd" in unknown[0]


def test_standby_with_the_old_size_of_a_volume_refuses_a_switchover(in_state):
    old, new = access(in_state("extended on the other node")), access(in_state("refreshed"))
    [finding] = readiness(findings(alice=old, bob=new), "alice").switchover
    assert finding.found == f"{VOLUME} has 32 MiB on alice, and 96 MiB on bob"
    assert not readiness(findings(alice=new, bob=old), "alice").switchover


def test_other_disk_or_a_snapshot_refuses_a_switchover(in_state):
    mail, snapshot = access(in_state("healthy")), access(in_state("healthy"))
    snapshot.luns = ["naa.1"]
    others = [access(in_state("healthy", start)) for start in (EXT4 + b"other", b"")]
    for seen in (snapshot, *others):
        [finding] = readiness(findings(alice=seen, bob=mail), "alice").switchover
        assert "is not the same disk" in finding.found


def test_uuid_is_looked_up_without_reading_any_disk(in_state):
    machine = in_state("no path")
    machine.files.make_directory("/dev/disk/by-uuid")
    os.symlink("../../dm-1", f"{machine.root}/dev/disk/by-uuid/12-ab")
    assert device_number(machine, "-U 12-ab") == device_number(machine, VOLUME) != ""
    assert device_number(machine, "LABEL=none") == "" and not machine.children.ran


@pytest.mark.parametrize(
    "state, reason, is_cleared",
    [
        ("healthy", "Couldn't find device", True),
        ("no path", "Couldn't find device", False),
        ("no map", "Couldn't find device", False),
        ("healthy", "Couldn't mount device", False),
    ],
)
def test_ban_ends_only_when_a_missing_disk_has_appeared(in_state, state, reason, is_cleared):
    machine, log = in_state(state), []
    machine.children.answer(["crm_resource"])
    failure = f'op_key="lib_start_0" node="bob" task="start" exitcode="5" exitreason="{reason}"'
    seen = status(active="", more=f"<failures><failure {failure}/></failures>")
    late_disks.clear_failures(machine, situation(MAIL, seen=seen), log.append)
    assert any("--cleanup" in ran.argv for ran in machine.children.ran) == bool(log) == is_cleared


def host(name, state):
    outputs = {f"-m {MAP}": "/dev/dm-0", f"-m {VOLUME}": "/dev/dm-1", "-m /dev/sda": "/dev/sda"}
    for command in (san_records.DISKS, san_records.LAYERS):
        outputs[command] = san_records.output(state, command)
    return ScriptedNode(name, outputs)


def test_setup_accepts_a_map_and_a_volume_but_no_single_path():
    hosts = [host("alice", "healthy"), host("bob", "healthy")]
    for name in (MAP, VOLUME):
        luns.require_usable(hosts, name)
    assert not list(luns.find_without_map(hosts))
    with pytest.raises(errors.Failed, match=f"only one path of {MAP}; specify {MAP}"):
        luns.require_usable(hosts, "/dev/sda")


def test_setup_recognises_one_lun_under_two_names():
    alice, bob = host("alice", "healthy"), host("bob", "no map")
    [problem] = luns.find_without_map([alice, bob])
    assert "/dev/sda and /dev/sdb on bob" in problem.reason and "multipath.conf" in problem.remedy
    with pytest.raises(errors.Failed, match="has no multipath device"):
        luns.require_usable([bob], "/dev/sda")
    with pytest.raises(errors.Failed, match="it does not need DRBD"):
        luns.require_two_disks(alice, MAP, bob, "/dev/sda")


def test_setup_refuses_one_name_for_two_luns():
    alice, bob = host("alice", "healthy"), host("bob", "healthy")
    bob.outputs[san_records.DISKS] = bob.outputs[san_records.DISKS].replace("10001", "10002")
    with pytest.raises(errors.Failed, match="not the same disk on both machines"):
        luns.require_usable([alice, bob], MAP)


def test_grow_sees_the_old_volume_on_the_larger_lun():
    volume = disks.device(host("bob", "extended on the other node"), VOLUME)
    assert (volume.kind, volume.size, volume.parents[0].limit) == ("lvm", 32 << 20, 128 << 20)
