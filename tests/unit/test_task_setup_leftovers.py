# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup, its rollback and its undo leave no half of a mirror, a cluster or a firewall behind."""

from types import SimpleNamespace

import pytest
from fake_pair import FakePair, disks, serving_pair, witness
from scripted_node import ScriptedNode
from test_task_setup_disks import prepare
from test_task_setup_move import run_move, single_server
from test_task_setup_running import with_new_services

from mailha.common import errors
from mailha.pair.paths import BACKUP_SUFFIX, MARKER
from mailha.site.addresses import closed_ports
from mailha.site.render import render
from mailha.steps import cluster, corosync, disk, drbd, runner, watchdog
from mailha.tasks.setup import undo
from mailha.tasks.setup.steps import single, vote


def mirrored():
    pair = FakePair()
    for machine in (pair.alice, pair.bob):
        disks.add_volume_group(machine, "data")
    prepare(pair, "data:20G")
    return pair


def test_metadata_are_not_left_on_a_mirror_that_is_still_up():
    pair = mirrored()
    pair.bob.files.make_directory(single.BACKUP_DIRECTORY)
    with pair.nodes() as (_, bob):
        assert single.RemoveMirror(bob, drbd.NAME).apply() is None
    assert not pair.bob.drbd.is_up and not pair.bob.drbd.disk and not pair.bob.read(drbd.FILE)


def test_undo_of_an_unfinished_setup_takes_the_mirror_down():
    pair = mirrored()
    with pair.nodes() as nodes:
        undo.undo(nodes)
    for machine in (pair.alice, pair.bob):
        assert not machine.drbd.is_up and machine.read(drbd.FILE) is None


@pytest.mark.parametrize("is_of_setup", [True, False])
def test_undo_of_an_unfinished_setup_removes_only_its_own_cluster(is_of_setup):
    pair = FakePair()
    files = {
        corosync.FILE: f"{MARKER}\n" if is_of_setup else "totem {}\n",
        corosync.KEY: "new key",
        f"{corosync.CIB}/cib.xml": "<cib/>",
        drbd.FILE: "resource mail {}\n",
    }
    kept = {corosync.KEY + BACKUP_SUFFIX: "old key", f"{corosync.CIB}/notes": "text"}
    for path, text in {**files, **kept}.items():
        pair.bob.write(path, text)
    with pair.nodes() as nodes:
        undo.undo(nodes)
    expected = [None, "old key", None, files[drbd.FILE]] if is_of_setup else list(files.values())
    assert list(map(pair.bob.read, files)) == expected and pair.bob.read(f"{corosync.CIB}/notes")


@pytest.mark.parametrize("first_line", [MARKER, "# Mine"])
def test_rollback_removes_only_its_own_list_of_closed_ports(first_line):
    pair = single_server()
    pair.cluster.broken["postfix", "bob"] = "no such table"
    for machine in (pair.alice, pair.bob):
        machine.write(closed_ports.FILE, f"{first_line}\n")
    assert "postfix failed to start" in run_move(pair)
    for machine in (pair.alice, pair.bob):
        assert machine.files.exists(closed_ports.FILE) == (first_line != MARKER)


def test_cluster_that_the_packages_have_started_does_not_keep_its_old_configuration():
    pair = FakePair()
    pair.alice.execute("systemctl", "start", "corosync", "pacemaker")
    pair.alice.write(f"{corosync.CIB}/cib.xml", "<cib/>")
    with pair.nodes() as nodes:
        step = corosync.ConfigureCorosync(nodes[0], nodes, corosync.common_networks(nodes))
        runner.run([step], print)
    assert not any(map(pair.alice.is_active, ["corosync.service", "pacemaker.service"]))
    assert pair.alice.read(f"{corosync.CIB}/cib.xml") is None


@pytest.mark.parametrize("journal_data", [True, False])
def test_data_are_journaled_only_for_a_server_that_a_power_cut_damages(journal_data):
    node = ScriptedNode("alice")
    disk.make_file_system(node, "/dev/sdb", journal_data=journal_data)
    assert ("tune2fs -o journal_data /dev/sdb" in node.log) == journal_data


@pytest.mark.all
@pytest.mark.parametrize("needed, fits", [(900, True), (901, False)])
def test_new_directory_does_not_fill_the_mail_disk(needed, fits):
    pair = with_new_services()
    pair.alice.children.answer(["df", "--output=avail"], stdout=b"Avail\n1000\n")
    pair.alice.children.answer(["du", "--total"], stdout=b"%d\ttotal\n" % needed)
    refusal = pair.run("setup", stdin="\n" * 5 + "y\n").err
    assert ("has 1000 MiB free" in refusal) != fits
    assert pair.alice.files.exists(f"/var/lib/rspamd{BACKUP_SUFFIX}") == fits


def test_site_does_not_count_as_serving_while_any_of_its_resources_is_down():
    site = serving_pair().site
    # Dovecot does not need the database.
    names = [
        resource.name for resource in render.start_order(site) if resource is not site.database
    ]
    for broken in [*names, None]:
        pair = serving_pair()
        pair.cluster.running.pop((broken, "alice"), None)
        pair.cluster.update_status()
        with pair.nodes() as (alice, _):
            assert cluster.serving_node(alice, pair.site) == ("" if broken else "alice"), broken


@pytest.mark.all
@pytest.mark.parametrize("step", ["RemoveVote", "GetCertificate"])
def test_no_node_keeps_the_vote_of_a_witness_that_the_other_node_has_left(step):
    """Each side of a network split would have a vote."""
    pair, client = serving_pair(), f"{vote.witness.UNIT}.service"
    witness.add_witness(pair)
    with pair.nodes() as nodes:
        for machine in (pair.alice, pair.bob):
            machine.add_unit(client, enabled=True, active=True)
        arguments = (pair.alice, nodes, witness.ADDRESS, witness.AUTHORITY)
        getattr(vote, step)(*(arguments if step == "GetCertificate" else [nodes])).apply()
    assert not pair.alice.is_active(client) and not pair.bob.is_active(client)


@pytest.mark.parametrize(
    "states",
    [
        "UpToDate/Inconsistent",
        "Outdated/Inconsistent",
        "Inconsistent/UpToDate",
        "Inconsistent/Inconsistent",
    ],
)
def test_promotion_is_forced_only_if_neither_copy_has_data(monkeypatch, states):
    own, peer = states.split("/")
    monkeypatch.setattr(drbd, "status", lambda node: SimpleNamespace(own=[own], peer=[peer]))
    alice, bob = ScriptedNode("alice"), ScriptedNode("bob")
    drbd.make_primary(alice, bob)
    force = "--force " if own == peer else ""
    assert alice.ran[-1] == f"drbdadm primary {force}mail\n" and "drbdadm secondary" in bob.log


def test_cluster_in_the_usual_directory_of_pacemaker_is_not_replaced():
    pair = FakePair()
    pair.bob.write("/var/lib/pacemaker/cib/cib.xml", '<cib><primitive id="web"/></cib>')
    with pytest.raises(errors.Failed, match="has resources"), pair.nodes() as nodes:
        corosync.ConfigureCorosync(nodes[1], nodes, corosync.common_networks(nodes)).apply()


@pytest.mark.parametrize("before", ["SBD_DEVICE=/dev/sdz\n", None])
def test_sbd_gets_back_the_settings_that_it_had_before_setup(before):
    pair = FakePair()
    with pair.nodes() as (_, bob):
        path = watchdog.file_of(bob)
        pair.bob.write(path, f"{MARKER}.\n")
        if before:
            pair.bob.write(path + BACKUP_SUFFIX, before)
        watchdog.RemoveSbdSettings(bob).apply()
    assert pair.bob.read(path) == before


def test_erased_disk_keeps_no_signature_outside_its_start():
    """RAID and DRBD have theirs at the end, and would claim the mail disk at the next boot."""
    pair = FakePair()
    medium = disks.add_shared(pair, "/dev/sdb")
    medium.format()
    medium.metadata = "drbd"
    with pair.nodes() as (alice, _):
        disk.allow_erasing(alice, "/dev/sdb")
        disk.erase(alice, "/dev/sdb")
    assert not medium.tags and not medium.metadata and not medium.start
