# SPDX-License-Identifier: GPL-2.0-or-later
"""The state changes after the confirmation, and the task erases, resizes or reboots nothing.

test_task_frame.py changes the state while the prompt waits.
"""

from __future__ import annotations

import pytest
import test_task_replace_disk as replace_disk
from fake_pair import FakePair, disks, serving_pair
from fake_pair import drbd as fake_drbd
from fake_pair.releases import offer_next_release
from test_task_frame import USED_DISK, enlarge_disk_of_bob, write_to_used_disk
from test_task_grow import G, with_larger_local_disks, with_larger_san_disk
from test_task_replace import with_used_disk
from test_task_setup import DISK, SETUP, two_machines, without_scheduler  # noqa: F401
from test_task_setup_disks import prepare
from test_task_setup_move import run_move, single_server
from test_task_setup_running import with_new_services
from test_task_setup_undo import finished_pair
from test_task_update import offering

from mailha.common import errors
from mailha.console import questions
from mailha.pair.node import shell
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.site.model import model
from mailha.steps import corosync, drbd, runner
from mailha.steps.watchdog_config import WatchdogConfig
from mailha.tasks import unit
from mailha.tasks.setup import move, new_pair, undo, watchdog
from mailha.tasks.setup.steps.adoption import MAIL

pytestmark = pytest.mark.all


def valuables(pair):
    """Return what a task can destroy."""
    parts = {}
    for machine in (pair.alice, pair.bob):
        parts[machine.name] = machine.boots, dict(machine.apt.installed)
        parts[machine.name, "cib"] = machine.read(f"{corosync.CIB}/cib.xml")
        for path, disk in machine.disks.items():
            medium = disk.medium
            sizes = medium.size, medium.file_system_size
            parts[machine.name, path] = sizes, medium.start, medium.end, dict(medium.tags)
    return parts


class Change:
    """Runs event(pair) just before a step, such as "Reboot on bob"."""

    def __init__(self, pair, step, event):
        self._pair, self._step, self._event = pair, step, event
        self._before, self._moments = None, []
        pair.at_moment = self._at_moment

    def _at_moment(self, kind, text):
        self._moments.append(text)
        if text == f"before {self._step}" and self._before is None:
            self._event(self._pair)
            self._before = valuables(self._pair)

    def assert_stops(self, error, reason):
        assert reason in " ".join(str(error).split())
        assert f"after {self._step}" not in self._moments
        assert valuables(self._pair) == self._before


def fail_over(pair):
    pair.bob.execute("crm_attribute", "--node", "bob", "--name", "standby", "--update", "off")
    pair.cluster.leave(pair.alice)
    pair.cluster.join(pair.alice)
    assert pair.cluster.active == "bob"


def lose_vote(pair):
    pair.alice.children.answer(["corosync-quorumtool"], stdout=b"Total votes: 2\nQuorum: 2\n")


def mounting(node, device, place="/mnt"):
    return lambda pair: pair.machines[node].mount(place, source=device)


def filling(node, device):
    def fill(pair):
        medium = pair.machines[node].disks[device].medium
        medium.format("archive")
        (medium.files / "invoices").write_text("2023")

    return fill


def misread_resource(pair):
    for machine in (pair.alice, pair.bob):
        machine.children.answer(shell(drbd.LIST_DISKS), stdout=b"/dev/sda")


def start_writer(pair):
    pair.alice.functions["holders.find"] = lambda machine, **_: [["fetchmail writes", False]]


def load_resources(pair):
    pair.bob.write(f"{corosync.CIB}/cib.xml", '<cib><primitive id="web"/></cib>')


@pytest.mark.parametrize(
    "step, event, reason",
    [
        ("TakeOut on alice", fail_over, "bob must stay in service"),
        ("Reboot on bob", lose_vote, "would lose quorum"),
    ],
)
def test_update_spares_the_node_that_the_mail_needs(step, event, reason):
    pair = offering("pacemaker")
    change = Change(pair, step, event)
    change.assert_stops(pair.run("update --yes").err, reason)


def test_file_system_does_not_outgrow_the_disk_of_the_standby():
    def enlarge_again(pair):
        disk = pair.alice.disks["/dev/sdb"]
        disk.size = disk.medium.size = 200 * G

    pair = with_larger_san_disk("/dev/sdb")
    change = Change(pair, "GrowFileSystem on alice", enlarge_again)
    change.assert_stops(pair.run("grow --yes").err, "could not mount a larger file system")


def drop_package(pair):
    pair.bob.apt.installed["php8.2-imap"] = "8.2"


def offer_kernel(pair):
    pair.bob.apt.installed["linux-image"], pair.bob.apt.offered["linux-image"] = "1", "2"


@pytest.mark.parametrize(
    "make, line, event",
    [
        (with_larger_local_disks, "grow --yes", enlarge_disk_of_bob),
        (lambda: offering("postfix"), "update --yes", offer_kernel),
        (lambda: offer_next_release(serving_pair()), "update --release --yes", drop_package),
    ],
)
def test_unit_does_no_more_than_was_confirmed(make, line, event):
    pair = make()
    pair.in_background(pair.bob, lambda: event(pair))
    assert "the plan is different" in pair.run(line).err and not pair.applied


@pytest.mark.parametrize(
    "event, reason",
    [
        (write_to_used_disk, "was not erased"),
        (mounting("bob", "/dev/sdb"), "is in use"),
        (misread_resource, "no disk was erased"),
    ],
)
def test_replacement_of_a_node_erases_only_what_was_confirmed(event, reason, monkeypatch):
    monkeypatch.setattr("os.isatty", lambda descriptor: True)
    pair = with_used_disk()
    change = Change(pair, "CreateEmptyCopy on bob", event)
    change.assert_stops(pair.run(USED_DISK, stdin="/dev/sdb\ny\n").err, reason)


def test_new_disk_that_has_been_mounted_is_not_erased():
    pair = replace_disk.with_dead_disk()
    change = Change(pair, "PrepareDisks on bob", mounting("bob", replace_disk.NEW))
    change.assert_stops(pair.run(replace_disk.REPLACE).err, "is in use")


def test_disk_that_has_failed_after_the_confirmation_is_not_erased():
    pair = replace_disk.with_dead_disk()
    assert pair.run(replace_disk.REPLACE).code == 0
    arguments = ["replace", "bob", f"--disk={replace_disk.NEW}"]
    with pair.alice.process():  # the plan for an attached disk erases nothing
        unit.start(pair.alice, arguments, lambda: None, ["wait for the copy"])
    fake_drbd.detach(pair.bob)
    before = valuables(pair)
    assert "the plan is different" in pair.run(replace_disk.REPLACE).err
    assert valuables(pair) == before


def test_disk_that_was_filled_at_the_prompt_does_not_count_as_confirmed(monkeypatch):
    pair = replace_disk.with_dead_disk()
    medium = replace_disk.add_data(pair.bob)
    monkeypatch.setattr("os.isatty", lambda descriptor: True)
    monkeypatch.setattr(questions, "ask_yes_no", lambda *_: bool(replace_disk.add_data(pair.bob)))
    result = pair.run(f"replace bob --disk {replace_disk.NEW}", stdin=f"{replace_disk.NEW}\n")
    assert "the plan is different" in result.err and (medium.files / "invoices").exists()


@pytest.mark.parametrize("event, reason", [(lose_vote, "quorum"), (fail_over, "upgraded next")])
def test_upgrade_to_a_new_release_checks_the_pair_again(event, reason):
    pair = offer_next_release(serving_pair())
    pair.in_background(pair.bob, lambda: event(pair))
    assert reason in pair.run("update --release --yes").err and not pair.applied


def test_mail_directory_is_not_exchanged_under_a_running_server():
    def start_again(machine, **arguments):
        pair.cluster.running.update(running)
        pair.cluster.place = pair.cluster.update_status
        return []

    pair = with_new_services()
    running = dict(pair.cluster.running)
    pair.alice.functions["holders.find"] = start_again
    pair.alice.functions["adoption.units_using"] = lambda machine, **_: {"/var/lib/rspamd": [MAIL]}
    assert "is not keeping" in pair.run("setup", stdin="\n" * 5 + "y\n").err
    assert not pair.alice.files.exists(f"/var/lib/rspamd{BACKUP_SUFFIX}")


def test_setup_checks_the_machines_again_after_its_prompt(monkeypatch):
    def wait_at_the_prompt(*arguments):
        monkeypatch.setattr(questions.Questions, "is_unattended", False)
        load_resources(pair)

    pair = two_machines()
    monkeypatch.setattr(new_pair.NewPairSetup, "_confirm_plan", wait_at_the_prompt)
    assert "has resources from another cluster" in pair.run(SETUP).err and not pair.applied


def test_setup_does_not_delete_a_new_cluster_configuration():
    pair = two_machines()
    change = Change(pair, "ConfigureCorosync on bob", load_resources)
    change.assert_stops(pair.run(SETUP).err, "has resources from another cluster")


@pytest.mark.parametrize(
    "mirrored, event, reason",
    [
        ("", filling("bob", DISK), "was not erased"),
        ("", mounting("bob", DISK), "is mounted on bob"),
        ("/dev/sdb", filling("alice", "/dev/sdb"), "was not erased"),
        ("/dev/sdb", mounting("alice", "/dev/sdb"), "is mounted on alice"),
        ("/dev/sdb", misread_resource, "no disk was erased"),
        ("/dev/sdb", lambda pair: pair.alice.write(drbd.FILE, "resource"), "has not created"),
    ],
)
def test_setup_does_not_erase_a_disk_that_has_come_into_use(mirrored, event, reason):
    pair = FakePair()
    disks.add_shared(pair, DISK)
    for machine in (pair.alice, pair.bob):
        disks.add(machine, "/dev/sdb")
    change = Change(pair, "CreateMirror on alice" if mirrored else "FormatDisk on alice", event)
    with pytest.raises(errors.Failed) as refusal:
        prepare(pair, mirrored)
    change.assert_stops(refusal.value, reason)


@pytest.mark.parametrize(
    "step, event, reason",
    [
        ("FirstCopy", mounting("bob", DISK), "is mounted on bob"),
        ("LastCopy", filling("bob", DISK), "may not delete: invoices"),
        ("LastCopy", start_writer, "fetchmail writes"),
        ("Commit", start_writer, "fetchmail writes"),
    ],
)
def test_move_loses_no_late_data(step, event, reason):
    pair = single_server()
    change = Change(pair, f"{step} on alice", event)
    change.assert_stops(run_move(pair), reason)
    assert not pair.alice.files.exists(move.COMMITTED)


@pytest.mark.parametrize(
    "step, event, reason",
    [
        ("CopyDirectories", fail_over, "no longer mounted"),
        ("MountDirectories", fail_over, "no longer mounted"),
        ("MountDirectories", start_writer, "fetchmail writes"),
    ],
)
def test_directory_is_not_exchanged_for_an_incomplete_copy(step, event, reason):
    pair = with_new_services()
    change = Change(pair, f"{step} on alice", event)
    change.assert_stops(pair.run("setup", stdin="\n" * 5 + "y\n").err, reason)
    assert not pair.alice.files.exists(f"/var/lib/rspamd{BACKUP_SUFFIX}")


@pytest.mark.parametrize(
    "step, event, reason",
    [
        ("CreateSbdDisk on bob", filling("bob", "/dev/sbd"), "was not erased"),
        ("CreateSbdDisk on bob", mounting("alice", "/dev/sbd"), "is mounted on alice"),
        ("VerifyWatchdog on bob", fail_over, "so bob was not stopped"),
        ("StartSbd on bob", fail_over, "so bob was not stopped"),
    ],
)
def test_new_watchdog_spares_the_active_node_and_a_used_disk(step, event, reason):
    pair = serving_pair()
    disks.add_shared(pair, "/dev/sbd")
    change = Change(pair, step, event)
    with pytest.raises(errors.Failed) as refusal, pair.nodes() as nodes:
        running = model.Pair(model.read(nodes[0]), *nodes)
        planned = WatchdogConfig("disk", disk="/dev/sbd")
        runner.run(watchdog.steps(pair.alice, running, planned), print)
    change.assert_stops(refusal.value, reason)


def mount_mail_disk_on_bob(pair):
    volume = pair.site.volumes[0]
    pair.bob.mount(volume.place, source=volume.device)


@pytest.mark.parametrize(
    "mirror, step, event, reason",
    [
        ("", "LeaveCluster on bob", mount_mail_disk_on_bob, "is still mounted on bob"),
        ("mail", "VerifyCopy on alice", lambda pair: fake_drbd.detach(pair.alice), "not UpToDate"),
    ],
)
def test_undo_gives_up_neither_the_fencing_nor_the_good_copy(mirror, step, event, reason):
    pair = finished_pair(mirror)
    change = Change(pair, step, event)
    change.assert_stops(pair.run("setup --undo --yes").err, reason)


@pytest.mark.parametrize(
    "event, reason",
    [
        (load_resources, "the cluster has resources"),
        (lambda pair: pair.bob.write(move.COMMITTED, ""), "the mail has already moved"),
    ],
)
def test_undo_of_an_unfinished_setup_spares_one_that_has_gone_on(event, reason):
    pair = FakePair()
    event(pair)
    with pytest.raises(errors.Failed, match=reason), pair.nodes() as nodes:
        undo.undo(nodes)
