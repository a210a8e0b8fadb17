# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha replace` asks each of its checks before the new machine can get the mail."""

import pytest
from fake_pair import serving_pair
from test_task_replace import REPLACE, with_new_machine

from mailha.common import errors

pytestmark = pytest.mark.all


@pytest.mark.parametrize(
    "check",
    [
        "replace.plan.require_possible",
        "replace.plan.require_fresh",
        "preflight.require_network_mounts",
        "replace.plan.choose_fencing",
        "replace.plan.require_shared_disks",
    ],
)
def test_machine_that_fails_a_check_does_not_join(monkeypatch, check):
    def refuse(*arguments, **options):
        raise errors.Failed("the machine is unfit")

    pair = with_new_machine(serving_pair())
    monkeypatch.setattr(f"mailha.tasks.{check}", refuse)
    assert "the machine is unfit" in pair.run(REPLACE).err
    assert not pair.applied and pair.cluster.online == {"alice"}
