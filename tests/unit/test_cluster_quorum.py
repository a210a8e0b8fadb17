# SPDX-License-Identifier: GPL-2.0-or-later
"""Parsing the quorum settings of corosync.conf."""

from __future__ import annotations

import pytest

from mailha.cluster import quorum

PAIR = {"alice": "1", "bob": "2"}


def parse(*settings, nodes=(("alice", 7), ("bob", 3))):
    lines = "\n".join(settings)
    listed = "".join(f"node {{\nnodeid: {number}\nname: {name}\n}}\n" for name, number in nodes)
    return quorum.parse(f"quorum {{\nprovider: corosync_votequorum\n{lines}\n}}\n"
                        f"nodelist {{\n{listed}}}\n")


@pytest.mark.parametrize("setting, order", [
    ("", ["bob", "alice"]), ("auto_tie_breaker_node: highest", ["alice", "bob"]),
    ("auto_tie_breaker_node: 7", ["alice"]), ("auto_tie_breaker_node: 9 3 7", ["bob", "alice"]),
    ("auto_tie_breaker_node: alice", []), ("auto_tie_breaker: 0", [])])
def test_tie_breaker_uses_corosync_node_ids(setting, order):
    assert parse("auto_tie_breaker: 1", setting).tie_breakers(PAIR) == order


def test_the_tie_breaker_overrides_two_node():
    votes = parse("two_node: 1", "auto_tie_breaker: 1")
    assert [votes.reached(1, 2, device=False, wins_tie=wins) for wins in (True, False)] == [
        True, False]
    assert votes.wait_for_all and "two_node is off" in votes.notes[0]


def test_the_tie_breaker_needs_half_of_the_votes():
    votes = parse("auto_tie_breaker: 1")
    assert [votes.reached(members, 4, device=False, wins_tie=True) for members in (1, 2)] == [
        False, True]


def test_odd_node_count_needs_wait_for_all_for_a_tie_breaker():
    three = (("alice", 1), ("bob", 2), ("carol", 3))
    assert not parse("auto_tie_breaker: 1", nodes=three).tie_breaker
    assert parse("auto_tie_breaker: 1", "wait_for_all: 1", nodes=three).tie_breaker


@pytest.mark.parametrize("line", ['two_node: "1"', "two_node: 1  # a pair"])
def test_quotes_and_comments_are_read_and_reported(line):
    votes = parse(line)
    assert votes.two_node and "line 3 of corosync.conf" in votes.notes[0]
    assert not parse("two_node: 1", "# two_node: 0 # never").notes
