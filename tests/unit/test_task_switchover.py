# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha switchover` on the fake pair."""

from __future__ import annotations

from fake_pair import interrupted, serving_pair
from fake_pair.interruptions import abort, kill


def assert_serves(pair, node):
    assert pair.cluster.active == pair.reach(pair.site.ip).name == node
    assert not any(name.startswith("cli-") for name in pair.cluster.constraints)


def test_switchover_is_continued_after_each_step():
    for pair in interrupted(serving_pair, "switchover bob --yes"):
        assert_serves(pair, "bob")
        assert pair.applied.count("SwitchOverTo") == 1
        assert "Mail flows, and alice can take over." in pair.result.out


def interrupt_before_the_constraint_is_removed(pair, interrupt):
    def at_moment(kind, text):
        if pair.cluster.active == "bob":
            pair.at_moment = lambda kind, text: None
            assert any(name.startswith("cli-") for name in pair.cluster.constraints)
            interrupt(pair)

    pair.at_moment = at_moment
    return pair.run("switchover --yes")


def test_killed_switchover_leaves_no_constraint():
    pair = serving_pair()
    result = interrupt_before_the_constraint_is_removed(pair, kill)
    assert result.code == 1 and "the task was interrupted" in result.err
    assert_serves(pair, "bob")


def test_aborted_switchover_says_where_the_mail_is():
    pair = serving_pair()
    result = interrupt_before_the_constraint_is_removed(pair, abort)
    assert result.code == 1 and "the task was aborted. Dovecot is running on bob" in result.err
    assert_serves(pair, "bob")


def test_switchover_from_the_standby_needs_no_root_login():
    pair = serving_pair()
    assert pair.run("switchover --yes", on="bob").code == 0
    assert_serves(pair, "bob")
    assert ["mailha", "sync", "push"] in [ran.argv for ran in pair.alice.children.ran]
    assert not any(ran.argv[0] == "ssh" for ran in pair.bob.children.ran)


def test_services_that_do_not_start_move_back():
    pair = serving_pair()
    pair.cluster.broken[pair.site.server[-1].name, "bob"] = "the certificate is missing"
    result = pair.run("switchover --yes")
    assert result.code == 1
    assert "the certificate is missing; they are running on alice again" in result.err
    assert_serves(pair, "alice")


def test_dry_run_changes_nothing():
    pair = serving_pair()
    result = pair.run("switchover --dry-run")
    assert result.code == 0 and "[open] alice: switch over to bob" in result.out
    assert not pair.applied


def test_switchover_to_a_node_that_is_off_is_refused():
    pair = serving_pair()
    pair.bob.power_off()
    result = pair.run("switchover --yes")
    assert result.code == 1 and "nothing was changed: bob is not online" in result.err
    assert not pair.applied
