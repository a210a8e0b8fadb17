# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha prove`` on pairs with a watchdog: it predicts what real pairs were observed to do."""

from __future__ import annotations

import pytest
from proving import BMCS, DATABASE, DEFAULTS, LIMIT, NODES, found, prove

pytestmark = pytest.mark.weekly

WATCHDOG = NODES + DATABASE + DEFAULTS.replace(
    "property", "property stonith-watchdog-timeout=20s no-quorum-policy=suicide")
BEHIND_BMCS = WATCHDOG + BMCS + "fencing_topology alice: bmc_alice watchdog bob: bmc_bob watchdog\n"
WITH_DISK = NODES + DATABASE + DEFAULTS \
    + "primitive sbd stonith:fence_sbd params devices=/dev/sdc pcmk_delay_max=5s\n"

WITNESS, TWO_NODE = "device {\nmodel: net\n}", "two_node: 1"


def voting(sandbox, votes):
    """Return the options for a corosync.conf with these votes."""
    sandbox.path("/corosync.conf").write_text(
        f"quorum {{\nprovider: corosync_votequorum\n{votes}\n}}\n")
    return "--corosync", "/corosync.conf"


def trace(sandbox, text, votes, faults):
    """Return the steps after some faults, in one line."""
    sandbox.path("/draft").write_text(text)
    result = sandbox.run(["mailha", "prove", "/draft", *voting(sandbox, votes), "--trace", faults],
                         timeout=LIMIT)
    assert result.returncode == 0, result.stderr
    return " ".join(result.stdout.split())


@pytest.mark.parametrize("text, votes", [
    (WATCHDOG, WITNESS), (BEHIND_BMCS, WITNESS), (WITH_DISK, TWO_NODE)],
    ids=["alone", "behind BMCs", "with a disk"])
def test_a_pair_with_a_watchdog_survives_every_single_fault(sandbox, text, votes):
    assert not found(prove(sandbox, text, *voting(sandbox, votes), code=0))


def test_a_configuration_for_a_witness_is_proved_with_one(sandbox):
    document = prove(sandbox, BEHIND_BMCS, code=0)
    assert "corosync.conf has a quorum device (--corosync FILE reads it)" in document["assumed"]


@pytest.mark.parametrize("text, votes, faults, step, end", [
    (BEHIND_BMCS, WITNESS, "power:alice", "by its fence device", "alice: off; bob: db, disk"),
    (BEHIND_BMCS, WITNESS, "power+bmc:alice", "its watchdog", "alice: off; bob: db, disk"),
    (WATCHDOG, WITNESS, "blackout:bob", "its watchdog", "alice: off; bob: db, disk"),
    (WATCHDOG, WITNESS, "witness", "", "alice: db, disk; bob: nothing"),
    (BEHIND_BMCS, WITNESS, "witness,reboot:bob", "alice resets itself", "alice: nothing; bob: off"),
    (WATCHDOG, WITNESS, "witness,power:bob", "alice resets itself", "alice: nothing; bob: off"),
    (WATCHDOG.replace("suicide", "freeze"), WITNESS, "power:bob,witness", "alice resets itself",
     "alice: nothing; bob: off"),
    (WITH_DISK, TWO_NODE, "device:sbd", "", "alice: db, disk; bob: nothing"),
    (WITH_DISK, TWO_NODE, "device:sbd,power:bob", "alice resets itself",
     "alice: nothing; bob: off")], ids=lambda value: value if len(value) < 25 else "")
def test_each_fault_ends_as_in_a_real_pair(sandbox, text, votes, faults, step, end):
    steps = trace(sandbox, text, votes, faults)
    assert step in steps and steps.rpartition("=> ")[2].startswith(end), steps


def test_loss_of_witness_and_node_is_reported_as_a_reset(sandbox):
    [finding] = prove(sandbox, WATCHDOG, "--double", *voting(sandbox, WITNESS), code=1)["findings"]
    assert finding["cause"] == "witness" and "for lack of a quorum" in finding["story"]


def test_diskless_sbd_resets_the_survivor_even_with_bmcs(sandbox):
    assert "service watchdog power:alice" in found(
        prove(sandbox, BEHIND_BMCS, *voting(sandbox, TWO_NODE), code=1))


def test_the_remedy_for_a_bmc_without_power_names_the_watchdog(sandbox):
    finding = prove(sandbox, NODES + DATABASE + BMCS + DEFAULTS, code=1)["findings"][0]
    assert finding["cause"] == "unfenced" and "a watchdog" in finding["remedy"]
