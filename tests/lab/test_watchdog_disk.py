# SPDX-License-Identifier: GPL-2.0-or-later
"""Faults of a pair whose sbd has a shared disk, and no witness."""

from __future__ import annotations

import pytest
import watchdog_pair
from waiting import wait_for

pytestmark = pytest.mark.weekly


@pytest.fixture(scope="module")
def pair(image):
    with watchdog_pair.running(with_disk=True) as pair:
        yield pair


def test_standby_takes_over_after_a_pulled_plug(pair):
    with pair.fault():
        pair.lab.pull_plug(pair.active)
        pair.wait_for_new_mount()
        assert pair.mounts()[-1].node == pair.standby and not pair.deaths() and pair.outage() < 60


def test_active_node_wins_a_split_and_the_standby_returns(pair):
    with pair.fault():
        pair.lab.separate(pair.active, pair.standby)
        wait_for("the reset of the standby", pair.deaths)
        pair.lab.reconnect(pair.active, pair.standby)
        wait_for("the fencing", lambda: pair.seen(pair.active, "fenced"))
        wait_for("the return after the boot delay", pair.cluster.all_run)
        assert set(pair.deaths()) == {pair.standby}
        assert len(pair.mounts()) == 1 and pair.outage() < 10
