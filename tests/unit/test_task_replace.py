# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps with which `mailha replace` lets a new machine join the fake pair."""

from __future__ import annotations

import pytest
from fake_pair import serving_pair, witness
from test_task_setup_watchdog import WITNESS, change, run_with_interruptions

from mailha.pair.paths import TESTED_DEVICES
from mailha.steps import corosync, fencing
from mailha.sync.peers import PEERS
from mailha.tasks.replace import steps, watchdog


def test_online_node_is_not_replaced():
    pair = serving_pair()
    assert "bob is online" in pair.run("replace bob --yes").err
    assert not pair.applied


@pytest.mark.parametrize("has_witness", [False, True])
def test_new_machine_is_tested_and_joins_with_a_new_key(has_witness):
    pair = serving_pair()
    if has_witness:
        witness.add_witness(pair)
        change(pair, WITNESS)
    survivor = pair.machines[pair.cluster.active]
    old = survivor.other
    survivor.write(corosync.KEY, "the old key")
    survivor.write(TESTED_DEVICES, f"{old.name} {old.bmc}\n")
    old.power_off()
    new = pair.add_machine(old.name, old.address)
    with pair.nodes(survivor.name) as (here, _):
        secrets = steps.digests(here)

    def joining(machine, running):
        nodes = {node.name: node for node in running.nodes}
        tests, activation = watchdog.steps(running, softdog=False)
        return [
            steps.RevokeSecrets(running, secrets),
            steps.CopyMailhaFiles(running),
            fencing.VerifyFencing(machine, running.standby, nodes, running.site.fencing[new.name]),
            *tests,
            steps.JoinCorosync(running),
            *activation,
            corosync.StartCluster(running.standby),
        ]

    run_with_interruptions(pair, joining)
    assert pair.cluster.online == {"alice", "bob"} and pair.cluster.active == survivor.name
    assert new.read(corosync.KEY) == survivor.read(corosync.KEY) != "the old key"
    assert not survivor.files.exists(f"{PEERS}/{old.name}")
    assert new.boots == (2 if has_witness else 1)
    assert new.is_active("sbd.service") == witness.has_vote(new) == has_witness
