# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that turn the watchdog on and off, on the fake pair."""

from __future__ import annotations

import pytest
import ubuntu_kernel
from fake_pair import serving_pair, witness
from fake_pair.interruptions import kill
from fake_pair.machine import BOOT_TIME
from mailha.cluster.watchdog import LINK
from mailha.common import errors
from mailha.site.model import model
from mailha.steps import corosync, runner
from mailha.steps.watchdog import (
    DEVICE,
    DRIVER_FILE,
    MODULES,
    StopPacemaker,
    needs_softdog,
    remove,
    settings,
)
from mailha.steps.watchdog_config import WatchdogConfig, installation_steps
from mailha.tasks import roles
from mailha.tasks.setup import watchdog

WITNESS = WatchdogConfig("witness", witness.ADDRESS, witness.AUTHORITY, softdog=["bob"])


@pytest.fixture
def pair():
    pair = serving_pair()
    pair.bob.files.remove(DEVICE)
    witness.add_witness(pair)
    return pair


def change(pair, planned):
    run_with_interruptions(pair, lambda machine, running: watchdog.steps(machine, running, planned))


def run_with_interruptions(pair, plan):
    """Apply steps on the active node. Kill the task at each new step, and run it again."""
    seen = set()

    def interrupt(kind, text):
        if kind == "step" and text not in seen:
            seen.add(text)
            kill(pair)

    for _ in range(60):
        pair.at_moment = interrupt
        with pair.nodes(pair.cluster.active) as (active, standby):
            running = model.Pair(model.read(active), active, standby)
            runner.run(plan(pair.machines[active.name], running), print)
            pair.at_moment = lambda kind, text: None
            return
        pair.clock.sleep(BOOT_TIME)
    pytest.fail("the task does not end")


@pytest.mark.all
def test_watchdog_with_a_witness_is_turned_on_and_off(pair):
    machines = (pair.alice, pair.bob)
    change(pair, WITNESS)
    assert model.watchdog_of(pair.cluster.configuration()) == ("witness", "")
    assert pair.cluster.active == "bob" and "softdog" in pair.bob.read(MODULES)
    for machine in machines:
        assert machine.boots == 1
        assert machine.is_active("sbd.service") and witness.has_vote(machine)

    change(pair, WatchdogConfig())
    assert model.watchdog_of(pair.cluster.configuration()) == ("", "")
    assert pair.cluster.online == {"alice", "bob"}
    for machine in machines:
        assert not machine.is_active("sbd.service") and "two_node: 1" in machine.read(corosync.FILE)
        assert not any(map(machine.files.exists, (LINK, MODULES, witness.IMPORTED)))


def test_late_watchdog_is_not_used(pair):
    pair.bob.reset_delay = 30
    with pytest.raises(errors.Failed, match="the watchdog of bob reset the node after 30 s"):
        change(pair, WITNESS)
    assert pair.cluster.active == "alice" and not pair.bob.is_active("sbd.service")


@pytest.mark.all
def test_witness_is_removed_again_if_its_client_does_not_start(pair):
    pair.alice.children.answer(["systemctl", "start", "corosync-qdevice"], code=1)
    with pytest.raises(errors.Failed, match="did not vote"):
        change(pair, WITNESS)
    for machine in (pair.alice, pair.bob):
        assert "two_node: 1" in machine.read(corosync.FILE)


@pytest.mark.all
def test_standby_keeps_its_vote_until_the_watchdog_is_removed(pair):
    change(pair, WITNESS)
    with pair.nodes("bob") as (_, alice):
        runner.run([StopPacemaker(alice)], print)
        assert pair.cluster.online == {"bob"} and pair.alice.is_active("corosync.service")
        assert not alice.exists(LINK)
        remove(alice)
        assert not witness.has_vote(pair.alice) and settings(alice) is None


def test_refusal_says_only_once_that_nothing_was_changed(pair, monkeypatch):
    monkeypatch.setattr(roles, "objection", lambda *_: errors.Failed("bob is not ready"))
    pair.bob.write(DEVICE, "")
    pair.alice.write("/root/answers", f"watchdog: witness\nwitness: {witness.ADDRESS}\n", 0o600)
    result = pair.run("setup --answers /root/answers --dry-run")
    assert result.code == 1 and "bob is not ready" in result.err
    assert result.err.count("nothing was changed") == 1


def test_blacklisted_hardware_watchdog_is_found_and_listed(pair):
    ubuntu_kernel.install(pair.bob, "i6300esb", "iTCO_wdt")
    with pair.nodes("bob") as (bob, _):
        assert not needs_softdog(bob)
        runner.run(installation_steps(bob, WatchdogConfig("disk")), print)
    assert pair.bob.read(DRIVER_FILE).endswith("\ni6300esb\n")
