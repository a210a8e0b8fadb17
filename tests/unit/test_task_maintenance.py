# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha maintenance` on the fake pair."""

from __future__ import annotations

import pytest
from fake_pair import interrupted, serving_pair


def pair_without_bob():
    pair = serving_pair()
    pair.alice.execute("crm_attribute", "--node", "bob", "--name", "standby", "--update", "on")
    return pair


@pytest.mark.all
def test_active_node_hands_over_before_it_goes_out_of_service():
    for pair in interrupted(serving_pair, "maintenance on --yes"):
        assert (pair.cluster.active, pair.cluster.standby) == ("bob", {"alice"})
        assert pair.applied.index("SwitchOverTo") < pair.applied.index("SetService")
        assert "mailha maintenance off alice" in pair.result.out


@pytest.mark.all
def test_node_comes_back_as_the_standby():
    for pair in interrupted(pair_without_bob, "maintenance off --yes"):
        assert (pair.cluster.active, pair.cluster.standby) == ("alice", set())
        assert "Mail flows, and bob can take over." in pair.result.out


def test_maintenance_outlasts_a_reboot():
    pair = serving_pair()
    assert pair.run("maintenance on bob --yes").code == 0
    pair.bob.power_off()
    assert "bob is not online yet" in pair.run("maintenance off --yes").err
    pair.bob.power_on()
    assert "bob is in standby: no failover is possible" in pair.run("status").out


def test_last_node_stays_in_service():
    pair = pair_without_bob()
    result = pair.run("maintenance on alice --yes")
    assert result.code == 1 and "nothing was changed: bob is out of service" in result.err
    assert (pair.cluster.active, pair.cluster.standby) == ("alice", {"bob"})


@pytest.mark.all
def test_node_stays_in_service_if_the_other_one_refuses_mail():
    pair = serving_pair()
    pair.bob.mail_fault = "451 4.7.1 Service unavailable"
    result = pair.run("maintenance on --yes")
    assert result.code == 1 and "451 4.7.1" in result.err
    assert (pair.cluster.active, pair.cluster.standby) == ("alice", set())
