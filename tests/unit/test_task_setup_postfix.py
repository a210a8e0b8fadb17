# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup brings the Postfix of an earlier release's pair up to date."""

from __future__ import annotations

import pytest
from fake_pair import serving_pair

from mailha.common import errors
from mailha.products import programs
from mailha.site.model.model import Pair
from mailha.steps import runner
from mailha.steps.local_mail import SetRelayOrigin
from mailha.tasks.setup.steps.postfix import AddPostfix


def test_postfix_runs_as_before_after_a_failure_and_is_added_by_the_next_run():
    pair = serving_pair(mta=None)
    for machine in (pair.alice, pair.bob):
        machine.add_unit("postfix.service", enabled=True, active=True)
        machine.files.make_directory("/var/spool/postfix")
    started = dict(pair.cluster.running)
    pair.cluster.broken["postfix", "alice"] = "no room"
    with pair.nodes() as nodes, pytest.raises(errors.Failed, match="no room$"):
        runner.run([AddPostfix(Pair(pair.site, *nodes))], print)
    assert pair.alice.is_active("postfix.service") and pair.bob.is_active("postfix.service")
    assert not pair.cluster.members("postfix")

    pair.cluster.broken.clear()
    with pair.nodes() as nodes:
        runner.run([AddPostfix(Pair(pair.site, *nodes))], print)
    assert pair.cluster.places("postfix") == ["alice"]
    assert not pair.bob.is_active("postfix.service")
    assert pair.bob.address in pair.bob.read(programs.TRUSTED_TABLE)
    assert {key: pair.cluster.running[key] for key in started} == started


@pytest.mark.parametrize(
    "setting, origin",
    [(b"example.com", "example.com"), (b"/etc/mailname", "example.org"), (b"/none", "$myhostname")],
)
def test_standby_gets_the_origin_of_the_active_node(setting, origin):
    pair = serving_pair()
    pair.alice.children.answer(["postconf", "-xh", "myorigin"], stdout=setting)
    pair.alice.write("/etc/mailname", "example.org\n")
    pair.bob.write(programs.STANDBY_POSTFIX_FILE, "")
    with pair.nodes() as (alice, bob):
        step = SetRelayOrigin(bob, alice)
        runner.run([step], print)
        assert step.done()
    assert pair.bob.read(programs.STANDBY_POSTFIX_FILE) == f"myorigin = {origin}\n"
