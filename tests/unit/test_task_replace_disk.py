# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha replace NODE --disk DEVICE` for a node that is online, and what status advises."""

from __future__ import annotations

import json
import re

import drbd_records
import pytest
import sample_sites
from fake_pair import disks, interrupted, serving_pair
from fake_pair import drbd as fake_drbd

from mailha.node.drbd import STATUS
from mailha.site.model.model import backing_disks
from mailha.steps import drbd

VOLUME, NEW = "/dev/data0/mailha", "/dev/disk/by-id/ata-new"
REPLACE = f"replace bob --disk {NEW} --yes"


def mirrored_pair():
    pair = serving_pair(mirror="mail", volumes=sample_sites.site(mirror="mail").volumes[:1])
    (pair.alice.disks["/dev/drbd0"].medium.files / "message").write_text("Subject: hello")
    pair.started = dict(pair.cluster.running)
    for machine in (pair.alice, pair.bob):
        disks.add(machine, NEW)
        disks.add_volume_group(machine, "spare")
    return pair


def with_dead_disk(node="bob"):
    pair = mirrored_pair()
    fake_drbd.detach(pair.machines[node])
    pair.machines[node].disks[VOLUME].is_readable = False
    return pair


def after_reboot_with_dead_disk():
    """Pacemaker has failed to start DRBD on bob."""
    pair = with_dead_disk()
    fake_drbd.down(pair.bob)
    pair.bob.drbd.disk = ""
    del pair.cluster.running["drbd_mail", "bob"], pair.started["drbd_mail", "bob"]
    pair.cluster.failures["drbd_mail", "bob"] = "failed to attach"
    return pair


def add_data(machine):
    medium = machine.disks[NEW].medium
    medium.format("archive")
    (medium.files / "invoices").write_text("2023")
    return medium


def assert_is_replaced(pair, node="bob", device=NEW):
    machine = pair.machines[node]
    assert pair.result.code == 0, pair.result.err
    assert "both copies are up to date" in pair.result.out
    assert machine.drbd.disk == machine.other.drbd.disk == "UpToDate"
    assert machine.read(drbd.FILE) == machine.other.read(drbd.FILE)
    assert backing_disks(machine.read(drbd.FILE)) == {node: [device], machine.other.name: [VOLUME]}
    assert (machine.disks["/dev/drbd0"].medium.files / "message").exists()
    assert pair.started.items() <= pair.cluster.running.items(), "a resource was restarted"


def assert_is_refused(pair, line, reason, **options):
    resource = pair.alice.read(drbd.FILE)
    code, _, err = pair.run(line, **options)
    assert code == 1 and reason in " ".join(err.split())
    assert not pair.applied and pair.alice.read(drbd.FILE) == resource == pair.bob.read(drbd.FILE)


def mirror_findings(pair, line="status --probe --json", on="alice"):
    findings = json.loads(pair.run(line, on=on).out)["findings"]
    return [finding for finding in findings if finding["check"] == "mirror-behind"]


@pytest.mark.parametrize("node", ["alice", "bob"])
@pytest.mark.parametrize("caller", ["alice", "bob"])
def test_advice_for_a_dead_disk_restores_the_second_copy(node, caller):
    pair = with_dead_disk(node)
    [finding] = mirror_findings(pair, on=caller)
    assert f"{VOLUME} on {node} is dead or new" in finding["found"]
    command = re.search(r"mailha (replace .*)", finding["remedy"])[1]
    pair.run(command.replace("DEVICE", NEW), on=caller, stdin="y\n")
    assert_is_replaced(pair, node)
    assert not mirror_findings(pair, "status --json")


@pytest.mark.parametrize("node", ["alice", "bob"])
def test_advice_for_a_detached_disk_attaches_it(node):
    pair = mirrored_pair()
    fake_drbd.detach(pair.machines[node])
    [finding] = mirror_findings(pair)
    assert f"{VOLUME} on {node} is only detached" in finding["found"]
    command = re.match(rf"run '(.*?)' on {node};", finding["remedy"])[1]
    with pair.machines[node].process():
        pair.machines[node].execute(*command.split())
    pair.clock.sleep(fake_drbd.SYNC_TIME + 1)
    assert not mirror_findings(pair)


def test_status_names_the_node_at_once_and_the_case_after_the_next_timer_run():
    pair = mirrored_pair()
    assert not mirror_findings(pair)
    fake_drbd.detach(pair.bob)
    pair.bob.disks[VOLUME].is_readable = False
    [finding] = mirror_findings(pair, "status --json")
    assert "mailha replace bob --disk DEVICE" in finding["remedy"]
    assert "DRBD: no second copy: Diskless on bob" in pair.run("status").out
    pair.run("watch")
    [finding] = mirror_findings(pair, "status --json")
    assert "on bob is dead or new" in finding["found"]


def test_disk_of_a_node_with_an_earlier_release_gets_both_remedies():
    pair = with_dead_disk()
    pair.bob.facts["lost_disks"] = {}
    [finding] = mirror_findings(pair)
    assert "'drbdadm adjust mail' on bob" in finding["remedy"]
    assert "mailha replace bob --disk DEVICE" in finding["remedy"]


def test_node_with_the_only_copy_stays_in_service():
    assert "dead or new" in with_dead_disk("alice").run("maintenance on bob --yes").err


@pytest.mark.parametrize("caller", ["alice", "bob"])
def test_drbd_is_started_again_after_a_reboot_with_a_dead_disk(caller):
    pair = after_reboot_with_dead_disk()
    [finding] = mirror_findings(pair)
    assert "mailha replace bob --disk DEVICE" in finding["remedy"]
    pair.run(REPLACE, on=caller)
    assert_is_replaced(pair)
    assert not pair.cluster.failures


@pytest.mark.all
@pytest.mark.parametrize("node", ["alice", "bob"])
def test_replacement_in_a_volume_group_is_continued_after_each_step(node):
    line = f"replace {node} --disk spare --yes"
    for pair in interrupted(lambda: with_dead_disk(node), line):
        assert_is_replaced(pair, node, "/dev/spare/mailha")


@pytest.mark.all
def test_replacement_after_a_reboot_is_continued_after_each_step():
    for pair in interrupted(after_reboot_with_dead_disk, REPLACE):
        assert_is_replaced(pair)


@pytest.mark.all
def test_replacement_of_a_used_disk_is_continued_after_each_command():
    def with_data():
        pair = with_dead_disk()
        add_data(pair.bob)
        return pair

    for pair in interrupted(with_data, REPLACE, at="command", stdin=f"{NEW}\n"):
        assert_is_replaced(pair)


def test_finished_replacement_erases_nothing_when_it_is_repeated():
    pair = with_dead_disk()
    pair.run(REPLACE)
    pair.applied.clear()
    assert "already uses that disk" in pair.run(REPLACE).out and not pair.applied


def test_dry_run_changes_nothing():
    pair = with_dead_disk()
    assert f"[open] bob: erase {NEW}" in pair.run(f"{REPLACE} --dry-run").out
    assert not pair.applied


def test_disk_with_data_is_erased_only_after_its_name_is_typed():
    pair = with_dead_disk()
    add_data(pair.bob).metadata = "UpToDate"
    assert_is_refused(pair, REPLACE, "nothing was changed", stdin="yes\n")
    pair.run(REPLACE, stdin=f"{NEW}\n")
    assert_is_replaced(pair)


def test_disk_that_gets_data_after_the_checks_is_not_erased():
    pair = with_dead_disk()
    pair.at_moment = lambda kind, text: text == "before PrepareDisks on bob" and add_data(pair.bob)
    assert_is_refused(pair, REPLACE, "and was not erased")


def test_nothing_is_erased_if_the_good_copy_fails_after_the_checks():
    pair = mirrored_pair()
    fake_drbd.detach(pair.alice)
    pair.at_moment = lambda kind, text: text.startswith("before ") and fake_drbd.down(pair.bob)
    pair.alice.children.answer(["drbdadm", "status"], stdout=recorded("disk of primary failed"))
    assert_is_refused(pair, f"replace alice --disk {NEW} --yes", "may have the only good copy")


def recorded(state, node="alice"):
    return drbd_records.output(state, node, "drbdadm status mail").encode()


@pytest.mark.parametrize("device", [NEW, VOLUME])
def test_only_good_copy_is_not_replaced(device):
    line = f"replace alice --disk {device} --yes"
    assert_is_refused(with_dead_disk("bob"), line, "alice may have the only good copy")


def test_disk_is_not_replaced_while_the_nodes_are_not_connected():
    pair = with_dead_disk()
    pair.alice.children.answer(["drbdadm", "status"], stdout=recorded("standby disconnected"))
    assert_is_refused(pair, REPLACE, "DRBD on alice is not connected to bob")


def test_stopped_copy_is_not_replaced_after_a_split_brain():
    pair = after_reboot_with_dead_disk()
    pair.alice.children.answer(["drbdadm", "status"], stdout=recorded("split brain"))
    assert_is_refused(pair, REPLACE, "DRBD on alice is not connected to bob")


def test_working_disk_must_be_detached_first():
    assert_is_refused(mirrored_pair(), REPLACE, "first run 'drbdadm detach mail'")


def test_unsuitable_disks_are_refused_before_any_change():
    pair = with_dead_disk()
    system = disks.add(pair.bob, "/dev/sda")
    disks.add(pair.bob, "/dev/sda1", kind="part", parents=[system])
    pair.bob.mount("/srv", source="/dev/sda1")
    disks.add(pair.bob, "/dev/small", disks.new_medium(pair, disks.SIZE - 4096))
    disks.add(pair.bob, "/dev/san", pair.alice.disks[VOLUME].medium)
    for answer, reason in {
        "/dev/sda": "/dev/sda on bob is in use",
        "/dev/sda1": "/dev/sda1 on bob is in use",
        "/dev/small": "specify a larger disk",
        "/dev/san": "alice has the only copy",
        "/dev/typo": f"available: {NEW}",
        "data0": f"cannot read {VOLUME}",
        f"{NEW} --disk {NEW}": "names one disk twice",
        f"{NEW} --disk spare": "once for each dead disk",
    }.items():
        assert_is_refused(pair, f"replace bob --yes --disk {answer}", reason)


def test_new_disk_need_not_be_as_large_as_the_other_nodes():
    pair = with_dead_disk()
    pair.alice.disks[VOLUME].size *= 2
    pair.bob.disks[NEW].size = drbd.size_with_metadata(disks.SIZE)
    pair.run(REPLACE)
    assert_is_replaced(pair)


def test_size_of_the_metadata_is_that_of_a_real_drbd():
    assert drbd.size_with_metadata(129982464) == 124 << 20


def test_only_the_dead_one_of_two_disks_is_replaced():
    pair = serving_pair(mirror="mail")
    disks.add(pair.alice, NEW)
    pair.alice.disks["/dev/data1/mailha"].is_readable = False
    state = "two volumes, one of primary detached"
    for machine in (pair.alice, pair.bob):
        machine.children.answer(["drbdadm", "status"], stdout=recorded(state, machine.name))
        machine.children.answer(STATUS, stdout=drbd_records.output(state, machine.name).encode())
    [finding] = mirror_findings(pair)
    assert "the disk /dev/data1/mailha on alice is dead" in finding["found"]
    created = []
    pair.alice.children.answer(["drbdadm", "create-md"], code=1)
    pair.at_moment = lambda kind, text: "create-md" in text and created.append(text)
    pair.run(f"replace alice --disk {NEW} --yes")
    assert len(created) == 1 and created[0].endswith("mail/1")
    assert backing_disks(pair.bob.read(drbd.FILE))["alice"] == [VOLUME, NEW]


def test_node_out_of_service_is_refused():
    pair = mirrored_pair()
    pair.run("maintenance on bob --yes")
    pair.applied.clear()
    assert_is_refused(pair, REPLACE, "mailha maintenance off bob")


def test_resource_of_the_administrator_is_left_to_the_runbook():
    pair = with_dead_disk()
    for machine in (pair.alice, pair.bob):
        machine.write(drbd.FILE, machine.read(drbd.FILE).partition("\n")[2])
    assert_is_refused(pair, REPLACE, "the runbook 'Replacing a disk'")


def test_pair_with_a_shared_disk_is_refused():
    assert_is_refused(serving_pair(), REPLACE, "this pair does not use DRBD")
