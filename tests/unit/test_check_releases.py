# SPDX-License-Identifier: GPL-2.0-or-later
"""What status and check say while the nodes have different releases."""

from __future__ import annotations

from xml.etree import ElementTree

from fake_pair import serving_pair
from test_check import facts, situation

from mailha.check import nodes, releases
from mailha.check.cluster import without_cluster
from mailha.cluster.pacemaker import Status


def test_takeover_by_a_release_that_is_too_old_is_impossible_and_cannot_be_forced():
    pair = serving_pair()
    pair.alice.facts = {"versions": {"Dovecot": "2.4.1"}, "last_run": {"Dovecot": "2.4.1"}}
    pair.bob.facts = {"versions": {"Dovecot": "2.3.19"}}
    assert "not possible" in pair.run("status --probe").out
    result = pair.run("switchover --yes --ignore version-differs")
    assert "bob has Dovecot 2.3.19" in result.err and "--ignore" not in result.err
    pair.alice.facts["last_run"] = {"Dovecot": "2.3.19"}
    assert pair.run("switchover --yes --ignore version-differs").code == 0


def test_node_whose_controller_has_restarted_is_not_called_older():
    report = """<pacemaker-result><nodes><node name="alice" feature_set="3.16.1"/>
        <node name="bob" feature_set="&lt;3.15.1"/></nodes></pacemaker-result>"""
    state = situation()
    state.status.feature_sets = Status(ElementTree.fromstring(report)).feature_sets
    assert not list(releases.find_problems(state))


def test_node_that_could_not_join_again_is_named():
    state = situation()
    state.status.feature_sets = {"alice": "3.16.1", "bob": "3.16.2"}
    assert not list(releases.find_problems(state))
    state.status.feature_sets["bob"] = "3.20.0"
    [finding] = releases.find_problems(state)
    assert finding.found.startswith("alice has an older Pacemaker")


def test_pacemaker_that_was_turned_away_is_not_just_started_again():
    pair = serving_pair()
    pair.alice.execute("systemctl", "stop", "pacemaker")
    line = b"Local feature set (3.16.1) is incompatible with DC's (3.20.0)"
    pair.alice.children.answer(["journalctl"], stdout=line)
    assert "If the old node restarts" in " ".join(pair.run("status").out.split())


def test_files_of_another_release_are_not_to_be_copied():
    both = {}
    for name, version in ("alice", "2.3.19"), ("bob", "2.4.1"):
        files = dict.fromkeys(["/etc/dovecot/local.conf", "/etc/dovecot/a.ucf-dist"], version)
        both[name] = facts(name, versions={"Dovecot": version}, files=files)
    [finding] = nodes.find_differing_files(without_cluster(list(both.values())))
    assert finding.remedy == releases.SAME_RELEASE and "ucf-dist" not in finding.found
