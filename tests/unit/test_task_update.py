# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha update` on the fake pair."""

from __future__ import annotations

import pytest
from fake_pair import interrupted, serving_pair
from mailha.site.inventory.packages import DPKG
from mailha.sync.settings import SyncPlaces
from mailha.tasks.task import HANDED_OVER
from mailha.tasks.update.upgrades import REBOOT_FLAG

UPDATE = "update --yes"


def offering(*packages):
    pair = serving_pair()
    for machine in (pair.alice, pair.bob):
        machine.write(f"{DPKG}/status", "\n")
        machine.children.answer(["corosync-quorumtool"], stdout=b"Total votes: 2\nQuorum: 1\n")
        machine.apt.installed = dict.fromkeys(packages, "1.0-1")
        machine.apt.offered = dict.fromkeys(packages, "1.0-2")
    return pair


def assert_updated(pair, active):
    assert pair.cluster.active == active
    assert pair.cluster.online == {"alice", "bob"} and not pair.cluster.standby
    assert not [name for name in pair.cluster.constraints if name.startswith("cli-")]
    for machine in (pair.alice, pair.bob):
        assert machine.apt.installed == machine.apt.offered and not machine.apt.unconfigured
        assert machine.read(f"{SyncPlaces(pair.site.sync).state_directory}/paused") is None
        assert machine.read(REBOOT_FLAG) is None


def test_site_is_updated_without_a_switchover():
    pair = offering("postfix")
    assert pair.run(UPDATE).code == 0
    assert_updated(pair, active="alice")
    assert pair.alice.boots == pair.bob.boots == 0


def test_node_to_which_the_mail_has_moved_is_not_rebooted():
    pair = offering("pacemaker")

    def fail_over(kind, text):
        if text == "before Reboot on bob":
            pair.bob.execute(*"crm_attribute --node bob --name standby --update off".split())
            pair.cluster.leave(pair.alice)
            pair.cluster.join(pair.alice)

    pair.at_moment = fail_over
    assert "bob must stay in service" in pair.run(UPDATE).err
    assert pair.cluster.active == "bob" and pair.bob.boots == 0


@pytest.mark.all
def test_interrupted_update_is_continued_and_reboots_each_node_once():
    packages = ("postfix", "pacemaker")
    for pair in interrupted(lambda: offering(*packages), UPDATE, codes=(0, HANDED_OVER)):
        assert_updated(pair, active="bob")
        assert pair.alice.apt.roles == {"postfix": "active", "pacemaker": "out of service"}
        assert pair.bob.apt.roles == dict.fromkeys(packages, "out of service")
        assert pair.alice.boots == pair.bob.boots == 1


@pytest.mark.all
def test_update_from_the_standby_is_handed_over_twice():
    pair = offering("postfix", "pacemaker")
    result = pair.run(UPDATE, on="bob")
    assert result.code == HANDED_OVER and "bob reboots now" in result.out
    assert pair.applied.count("HandOverUpdate") == 2
    assert_updated(pair, active="bob")


@pytest.mark.all
def test_script_that_needs_a_service_runs_again_after_a_switchover():
    pair = offering("roundcube")
    pair.bob.apt.failing_on_standby = {"roundcube"}
    assert pair.run(UPDATE).code == 0
    assert_updated(pair, active="bob")


@pytest.mark.all
def test_standby_with_a_broken_mta_stays_out_of_service_until_the_next_run():
    pair = offering("postfix")
    pair.bob.apt.failing_on_standby = {"postfix"}
    result = pair.run(UPDATE)
    assert result.code == 1 and "apt failed on bob at postfix" in result.err
    assert (pair.cluster.active, pair.cluster.standby) == ("alice", {"bob"})
    assert pair.alice.apt.installed == {"postfix": "1.0-1"}
    pair.bob.apt.failing_on_standby.clear()
    assert pair.run(UPDATE).code == 0
    assert_updated(pair, active="alice")


@pytest.mark.all
@pytest.mark.parametrize("runs_networkd, role", [(True, "out of service"), (False, "active")])
def test_upgrade_of_systemd_does_not_restart_networkd_under_the_mail(runs_networkd, role):
    pair = offering("systemd")
    if runs_networkd:
        pair.alice.add_unit("systemd-networkd.service")
        pair.alice.systemd.start("systemd-networkd.service")
    assert pair.run(UPDATE).code in (0, HANDED_OVER)
    assert pair.alice.apt.roles == {"systemd": role}


@pytest.mark.all
def test_node_is_not_rebooted_if_its_modules_cannot_be_checked():
    pair = offering("linux-image-virtual")
    for path in ("/proc/drbd", "/boot/vmlinuz-6.8.0-10", "/lib/modules/6.8.0-10/modules.dep"):
        pair.bob.write(path, "")
    pair.bob.children.answer(["modinfo"], code=2)
    result = pair.run(UPDATE)
    assert result.code == 1 and "modinfo" in result.err and pair.bob.boots == 0
    assert pair.run(f"{UPDATE} --ignore module-missing").code == HANDED_OVER


@pytest.mark.all
@pytest.mark.parametrize("code, options", [(0, ""), (1, " --ignore module-missing")])
def test_node_is_not_rebooted_into_a_kernel_without_drbd(code, options):
    pair = offering("linux-image-virtual")
    for path in ("/proc/drbd", "/boot/vmlinuz-6.8.0-10", "/lib/modules/6.8.0-10/modules.dep"):
        pair.bob.write(path, "")
    pair.bob.children.answer(["modinfo"], code=1)
    result = pair.run(UPDATE)
    assert result.code == 1 and "6.8.0-10 has no module drbd" in " ".join(result.err.split())
    assert pair.bob.boots == 0 and not pair.cluster.standby
    pair.bob.children.answer(["modinfo"], code=code)
    assert pair.run(UPDATE + options).code == HANDED_OVER
    assert_updated(pair, active="bob")
