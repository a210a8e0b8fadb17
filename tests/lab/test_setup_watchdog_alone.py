# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair with a witness and without BMCs: setup, the replacement of a node, and undo."""

from __future__ import annotations

import time

import pytest

from bare_machines import answer, booted, install_again
from mirrored import active, other, replace, task
from waiting import wait_for
from watchdog_setup import (WITH_WITNESS, WITNESS, change, has_sbd, hide_hypervisor, messages,
                            mounted, prepare_witness, pull_plug, resets, shop, wait_for_votes)
from whole_sites import check, sh, succeeds, words

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(3600)]

TYPED = (["fencing method", "watchdog"], ["address of the witness", WITNESS])


@pytest.fixture(scope="module")
def lab(image):
    with shop("wa") as lab:
        for node in lab.plan.nodes:
            lab.bmc_off(node)
        yield lab


@pytest.fixture
def traffic(lab, monkeypatch):
    with messages(lab, monkeypatch) as sent:
        yield sent


def test_new_pair_needs_no_bmc(lab):
    begin = time.time()
    prepare_witness(lab, answer(lab, *TYPED, ["is it done", "n"]))
    answer(lab, *TYPED)
    wait_for("alice after the reset", lambda: booted(lab, "alice"))
    result = answer(lab, *TYPED)
    assert result.returncode == 0 and "Dovecot is running in the cluster, on alice" in words(result)
    assert resets(lab, begin) == ["bob", "alice"] and has_sbd(lab) == ["alice", "bob"]
    wait_for("a clean check", lambda: check(lab, "alice").returncode == 0)
    assert "the only fencing method for these nodes" in words(
        change(lab, "alice", "watchdog: none"))


def test_new_machine_tests_its_watchdog_and_takes_over(lab, traffic):
    lost = pull_plug(lab, traffic)
    node, begin = other(lab, lost), time.time()
    install_again(lab, lost)
    hide_hypervisor(lab, lost)
    assert replace(lab, node, lost).returncode == 0
    assert resets(lab, begin) == [lost] and has_sbd(lab) == ["alice", "bob"]
    wait_for_votes(lab)
    assert pull_plug(lab, traffic) == node
    lab.plug_in(node)
    lab.poweron(node)
    wait_for("a clean check", lambda: check(lab, lost).returncode == 0, timeout=600)


def test_reinstalled_witness_votes_without_a_reset(lab, traffic):
    begin = time.time()
    lab.poweroff(WITNESS)
    lab.renew(WITNESS)
    lab.poweron(WITNESS)
    wait_for("the witness", lambda: booted(lab, WITNESS))
    wait_for("two votes", lambda: succeeds(
        lab, "bob", "corosync-quorumtool -s | grep 'Total votes: *2'"))
    assert change(lab, "bob", *WITH_WITNESS).returncode == 0
    wait_for_votes(lab)
    assert not resets(lab, begin) and not mounted(lab, begin)


def test_undo_resets_no_node_while_witness_is_down(lab, traffic):
    begin, node = time.time(), active(lab)
    lab.poweroff(WITNESS)
    result = task(lab, node, "setup", "--undo", "--yes")
    assert result.returncode == 0 and f"is running on {node} alone" in words(result)
    traffic.flows("without the cluster")
    assert not has_sbd(lab) and not resets(lab, begin)
    for name in lab.plan.nodes:
        assert not succeeds(lab, name, "ls /etc/systemd/system/*/corosync-qdevice.service")
        assert [entry.what for entry in lab.chassis_log(name, begin)
                if entry.who == "watchdog"] == ["disarmed"]
    lab.poweron(WITNESS)
    wait_for("the witness", lambda: booted(lab, WITNESS))
    assert "is free again" in sh(lab, WITNESS,
                                 "mailha witness --remove $(ls /var/lib/mailha/witness)")
