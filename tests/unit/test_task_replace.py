# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha replace` on the fake pair."""

from __future__ import annotations

import pytest
from fake_pair import disks, interrupted, serving_pair, witness
from fake_pair.interruptions import kill
from fake_pair.openssh import HOST_KEY
from test_task_setup import AGENTS
from test_task_setup_watchdog import WITNESS, change

from mailha.pair import keys, paths
from mailha.peering import peers
from mailha.steps import corosync, drbd

REPLACE = "replace bob --yes"
OLD_KEY = "the key that the old machine knows"


def with_new_machine(pair, *, is_clean=True):
    """Power off the standby, and put a freshly installed machine in its place."""
    survivor = pair.machines[pair.cluster.active]
    old = survivor.other
    survivor.write(corosync.KEY, OLD_KEY)
    survivor.write(paths.TESTED_DEVICES, f"{old.name} {old.bmc}\n")
    survivor.write("/etc/redis/redis.conf", "port 6380\n")
    (mail_disk(survivor) / "message").write_text("Subject: hello")
    pair.mail_started = start_of_mail_server(pair)
    old.power_off(is_clean=is_clean)
    install_again(old)
    return pair


def install_again(old):
    """Return a freshly installed machine with the name and the disks of one that is off."""
    pair, survivor = old.pair, old.other
    new = pair.add_machine(old.name, old.address)
    for agent in (*AGENTS, "linbit/drbd", "mailha/mariadb"):
        new.write(f"/usr/lib/ocf/resource.d/{agent}", "", 0o755)
    for name, group in old.volume_groups.items():
        disks.add_volume_group(new, name, group.disk.medium.size)
    if not pair.site.mirror:
        for volume in pair.site.volumes:
            disks.connect(new, volume.device, survivor.disks[volume.device].medium)
    return new


def assert_is_replaced(pair, active="alice"):
    survivor = pair.machines[active]
    new = survivor.other
    assert f"Mail flows, and {new.name} can take over." in pair.result.out, pair.result.err
    assert pair.cluster.active == active and not pair.cluster.standby
    assert start_of_mail_server(pair) == pair.mail_started
    assert (mail_disk(new) / "message").read_text() == "Subject: hello"
    assert new.read(corosync.KEY) == survivor.read(corosync.KEY) != OLD_KEY
    assert new.read("/etc/redis/redis.conf") == "port 6380\n"
    assert new.is_active("mailha-watch.timer")
    assert new.read(f"{HOST_KEY}.pub").split()[1] in survivor.read(peers.KNOWN_HOSTS)
    for machine in (survivor, new):
        assert keys.COMMENT not in machine.read(peers.AUTHORIZED_KEYS)
        assert not machine.files.exists(paths.KEY)


def start_of_mail_server(pair):
    return pair.cluster.running[pair.site.server[-1].name, pair.cluster.active][0]


def mail_disk(machine):
    return machine.disks[machine.pair.site.volumes[0].device].medium.files


def assert_can_be_continued(pair):
    assert "run it again to continue" in pair.result.err
    if "PutInService" not in pair.applied:
        assert pair.cluster.online - pair.cluster.standby == {pair.cluster.active}


def run_and_kill_after_each_step(pair, line):
    """Interrupt one replacement again and again, which takes less time than interrupted()."""
    seen = set()

    def interrupt(kind, text):
        if text.startswith("after ") and text not in seen:
            seen.add(text)
            kill(pair)

    pair.at_moment = interrupt
    for _ in range(40):
        if pair.run(line, on=pair.cluster.active).code == 0:
            return
        assert_can_be_continued(pair)


@pytest.mark.all
def test_replacement_with_a_shared_disk_is_continued_after_each_step():
    pair = with_new_machine(serving_pair())
    run_and_kill_after_each_step(pair, REPLACE)
    assert_is_replaced(pair)
    assert pair.bob.boots == 1
    assert "bob is online" in pair.run(REPLACE).err
    pair.at_moment = lambda kind, text: None
    assert "Mail flows, and alice can take over." in pair.run("switchover --yes").out


@pytest.mark.all
def test_replacement_with_drbd_is_continued_after_each_step():
    def make():
        return with_new_machine(serving_pair(mirror="mail"))

    def again(pair):
        assert_can_be_continued(pair)
        pair.run(REPLACE)

    for pair in interrupted(make, REPLACE, again=again):
        assert_is_replaced(pair)
        assert pair.bob.boots == 1 and pair.bob.drbd.disk == "UpToDate"
        assert pair.bob.read(drbd.FILE) == pair.alice.read(drbd.FILE)
        assert 'shared-secret "secret"' not in pair.alice.read(drbd.FILE)
        assert pair.applied.count("CreateEmptyCopy") == 1


@pytest.mark.all
def test_new_machine_gets_the_watchdog_and_the_vote_of_the_witness():
    pair = serving_pair()
    witness.add_witness(pair)
    change(pair, WITNESS)
    run_and_kill_after_each_step(with_new_machine(pair), "replace alice --yes")
    assert_is_replaced(pair, active="bob")
    assert "never boot the old alice again" in pair.result.out + pair.result.err
    assert pair.alice.boots == 2
    assert pair.alice.is_active("sbd.service") and witness.has_vote(pair.alice)


def test_online_node_is_not_replaced():
    pair = serving_pair()
    assert "bob is online" in pair.run(REPLACE).err
    assert not pair.applied


def test_machine_that_was_never_fenced_is_replaced_only_after_its_name_is_typed():
    pair = with_new_machine(serving_pair(), is_clean=False)
    assert "nothing was changed" in pair.run(REPLACE, stdin="yes\n").err
    assert pair.cluster.lost == {"bob"} and not pair.applied
    pair.run(REPLACE, stdin="bob\n")
    assert_is_replaced(pair)


def test_disk_with_the_only_copy_is_not_erased():
    pair = with_new_machine(serving_pair(mirror="mail"))
    disks.add(pair.bob, "/dev/sdb", pair.alice.disks["/dev/data0/mailha"].medium)
    code, _, err = pair.run(f"{REPLACE} --disk /dev/sdb --disk data1")
    assert code == 1 and "alice has the only copy of the mail" in err
    assert not pair.applied


def test_plan_does_not_show_the_fencing_test_of_the_old_machine_as_done():
    pair = with_new_machine(serving_pair())
    assert "[open] bob: restart through the fencing device" in pair.run(f"{REPLACE} --dry-run").out
    assert not pair.applied


def test_old_machine_is_unpaired_before_the_new_one_joins():
    pair = with_new_machine(serving_pair())
    peer_file = f"{peers.PEERS}/bob"
    is_paired_after = {}

    def observe(kind, text):
        if pair.applied:
            is_paired_after[pair.applied[-1]] = pair.alice.files.exists(peer_file)

    assert pair.alice.files.exists(peer_file)
    pair.at_moment = observe
    pair.run(REPLACE)
    assert not is_paired_after["RevokeSecrets"]
    assert pair.alice.files.exists(peer_file)


def test_final_waits_are_continued_after_another_task():
    pair = with_new_machine(serving_pair())
    pair.at_moment = lambda kind, text: text.startswith("after FinishReplacement") and kill(pair)
    assert pair.run(REPLACE).code == 1
    assert pair.run("switchover --yes").code == 0
    assert pair.run(REPLACE).code == 0 and "The new bob has joined" in pair.result.out


def with_used_disk():
    pair = with_new_machine(serving_pair(mirror="mail"))
    medium = disks.Medium(200 << 30, pair.bob.path("/archive"))
    medium.files.mkdir()
    disks.add(pair.bob, "/dev/sdb", medium)
    medium.format("archive")
    (medium.files / "invoices").write_text("2023")
    return pair


def test_used_disk_is_erased_after_its_name_is_typed_once():
    pair = with_used_disk()
    pair.run("replace bob --disk /dev/sdb --disk data1", stdin="/dev/sdb\ny\n")
    assert_is_replaced(pair)


def killed_after(step):
    pair = with_new_machine(serving_pair())
    pair.at_moment = lambda kind, text: text.startswith(f"after {step}") and kill(pair)
    assert pair.run(REPLACE).code == 1
    pair.at_moment = lambda kind, text: None
    return pair


@pytest.mark.all
def test_status_does_not_advise_putting_an_incomplete_node_in_service():
    pair = killed_after("PairNodes")
    for node in ("alice", "bob"):
        output = " ".join(pair.run("status --probe", on=node).out.split())
        assert "'mailha replace bob' on alice" in output and "maintenance off" not in output
    pair.run(REPLACE)
    assert_is_replaced(pair)


@pytest.mark.all
def test_unfinished_replacement_does_not_keep_the_other_node_out_of_service():
    pair = killed_after("StartTimer")
    assert pair.run("maintenance on alice --yes").code == 0
    assert pair.run("maintenance off alice --yes").code == 0
