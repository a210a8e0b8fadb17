# SPDX-License-Identifier: GPL-2.0-or-later
"""The tasks refuse if the other node has a release of mailha before 1.5."""

from __future__ import annotations

import pytest
from fake_pair import serving_pair

from mailha.pair import releases

REFUSAL = "bob has mailha 1.4.0, which is too old for this task; install mailha 1.5.0 there first"


def pair_with(release):
    pair = serving_pair(mirror="mail")
    pair.bob.facts["release"] = release
    pair.bob.children.answer(["mailha", "--version"], stdout=f"mailha {release}\n".encode())
    return pair


@pytest.mark.parametrize(
    "command",
    [
        "switchover",
        "maintenance on bob",
        "drill --switchover",
        "update",
        "grow /var/lib/mailha-disk +1G",
        "replace bob --disk /dev/sdz",
    ],
)
def test_task_refuses_and_changes_nothing(command):
    pair = pair_with("1.4.0")
    result = pair.run(f"{command} --yes")
    assert result.code != 0 and REFUSAL in " ".join((result.out + result.err).split())
    assert pair.cluster.active == "alice" and not pair.applied


def test_switchover_to_release_1_5_works():
    pair = pair_with("1.5.0")
    assert pair.run("switchover --yes").code == 0 and pair.cluster.active == "bob"


@pytest.mark.parametrize("release", ["1.5.0~", "1.10.0", "2.0.0", "", "found"])
def test_later_or_unknown_release_passes(release):
    releases.require_supported("bob", release)
