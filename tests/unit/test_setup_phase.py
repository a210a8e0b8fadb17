# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup reads its phase from the two machines."""

from __future__ import annotations

import pytest
from fake_pair import FakePair, serving_pair

from mailha.pair.paths import KEY
from mailha.steps import corosync
from mailha.steps.state import COMMITTED, PLAN
from mailha.tasks.setup.phase import Phase, read_phase


def with_corosync():
    pair = FakePair()
    with pair.nodes() as nodes:
        for node in nodes:
            corosync.ConfigureCorosync(node, nodes, corosync.common_networks(nodes)).apply()
    return pair


@pytest.mark.parametrize(
    "make, here, there, before_login, after_login",
    [
        (FakePair, [], [], Phase.NEW, Phase.NEW),
        (FakePair, [KEY], [], Phase.ASKING, Phase.ASKING),
        (with_corosync, [KEY], [], Phase.ASKING, Phase.PREPARING),
        (with_corosync, [KEY], [corosync.KEY], Phase.ASKING, Phase.ASKING),
        (with_corosync, [KEY], [PLAN], Phase.ASKING, Phase.MIGRATING),
        (serving_pair, [KEY, COMMITTED], [], Phase.UPDATING, Phase.MIGRATING),
        (serving_pair, [], [], Phase.RUNNING, Phase.RUNNING),
        (serving_pair, [KEY], [], Phase.UPDATING, Phase.UPDATING),
    ],
)
def test_phase_follows_from_the_files(make, here, there, before_login, after_login):
    pair = make()
    for machine, paths in ((pair.alice, here), (pair.bob, there)):
        for path in paths:
            machine.files.remove(path)
            machine.write(path, "")
    with pair.nodes() as nodes:
        assert read_phase(pair.alice) is before_login
        assert read_phase(pair.alice, nodes) is after_login
