# SPDX-License-Identifier: GPL-2.0-or-later
"""No order of events lets a pair with DRBD serve without an acknowledged message.

The model asks mailha.cluster.drbd_rules for each decision and each timeout. At any moment, a node
may lose its power, boot, fence the other one, or be promoted. DRBD's connection and Corosync's
membership end and return independently, and either CIB may win when the nodes meet again. So the
result holds for every cabling.

The model assumes that a fenced node has lost its memory, that the administrator's word about a dead
node is true, and that both clocks run. It leaves out --accept-data-loss, which accepts a loss.
"""

from __future__ import annotations

import math
from collections import deque
from typing import NamedTuple

import pytest

from mailha.cluster import drbd_rules
from mailha.cluster.drbd_rules import Copy, Newest, Peer, Verdict

pytestmark = pytest.mark.all

TICK = 15
"""Seconds in one step of the time."""

SECONDARY, PROMOTING, PRIMARY = "Secondary", "promoting", "Primary"
UP_TO_DATE, CONSISTENT, OUTDATED = "UpToDate", "Consistent", "Outdated"

SEEN_FROM_PEER = {Newest.NONE: Newest.NONE, Newest.HERE: Newest.PEER, Newest.PEER: Newest.HERE}


class Node(NamedTuple):
    """One node.

    alone_for: the seconds since DRBD has noticed the loss; None while it believes in a connection.
    is_ahead: DRBD's metadata say that the other copy is outdated.
    has_quorum: Corosync has seen the other node since the boot.
    has_fenced: Pacemaker believes that the other node is off.
    """

    is_on: bool = True
    role: str = SECONDARY
    disk: str = UP_TO_DATE
    alone_for: float | None = None
    is_ahead: bool = False
    has_quorum: bool = True
    has_fenced: bool = False
    runs_mail: bool = False
    constraint: Newest = Newest.NONE
    has_all_mail: bool = True

    @property
    def copy(self):
        return Copy(
            is_primary=self.role == PRIMARY,
            is_up_to_date=self.disk == UP_TO_DATE,
            is_outdated=self.disk == OUTDATED,
            is_ahead=self.is_ahead and self.disk == UP_TO_DATE,
            newest=self.constraint,
        )

    def switched_off(self):
        is_in_doubt = self.disk == UP_TO_DATE and not self.is_ahead
        return Node(
            is_on=False,
            disk=CONSISTENT if is_in_doubt else self.disk,
            alone_for=math.inf,
            is_ahead=self.is_ahead,
            has_quorum=False,
            constraint=self.constraint,
            has_all_mail=self.has_all_mail,
        )


class Pair(NamedTuple):
    """Both nodes. Each event is written for `one`, and is also tried on the swapped pair.

    broken_for: the seconds since DRBD's connection has really ended; None while it works.
    """

    one: Node
    other: Node
    broken_for: float | None = None
    has_membership: bool = True

    def swapped(self):
        return self._replace(one=self.other, other=self.one)

    def with_one(self, **changes):
        return self._replace(one=self.one._replace(**changes))

    def with_constraint(self, constraint):
        pair = self.with_one(constraint=constraint)
        if not self.has_membership:
            return pair
        return pair.swapped().with_one(constraint=SEEN_FROM_PEER[constraint]).swapped()

    def without_other(self):
        return Pair(self.one, self.other.switched_off(), self.broken_for or 0, False)

    def one_alone(self):
        pair = self.with_one(role=PRIMARY, disk=UP_TO_DATE, is_ahead=True)
        return pair.with_constraint(Newest.HERE)

    @property
    def peer(self):
        if self.has_membership:
            return Peer.RUNNING
        return Peer.OFF if self.one.has_fenced else Peer.UNKNOWN

    @property
    def one_serves(self):
        can_write = self.broken_for is None or self.one.is_ahead
        return self.one.runs_mail and can_write


def faults(pair):
    yield "a node loses its power", pair.without_other()
    if pair.broken_for is None:
        yield "DRBD's connection breaks", pair._replace(broken_for=0)
    if pair.has_membership:
        yield "Corosync splits", pair._replace(has_membership=False)
    if pair.one_serves and pair.broken_for is not None:
        yield "a message is on one disk", pair.swapped().with_one(has_all_mail=False)
    is_alone = pair.one.is_on and pair.one.alone_for is not None and not pair.other.is_on
    if is_alone and not drbd_rules.takeover_needs_consent(pair.one.copy):
        yield "takeover --yes", pair.one_alone().with_one(has_quorum=True, has_fenced=True)


def time_passes(pair):
    if pair.broken_for is None:
        return
    nodes = [pair.one, pair.other]
    is_unnoticed = any(node.alone_for is None for node in nodes)
    if is_unnoticed and pair.broken_for >= drbd_rules.USUAL_NOTICE_TIME:
        return
    for index, node in enumerate(nodes):
        if node.alone_for is not None:
            later = node.alone_for + TICK
            nodes[index] = node._replace(
                alone_for=later if later < drbd_rules.FENCING_TIMEOUT else math.inf
            )
    broken_for = pair.broken_for + TICK if is_unnoticed else 0
    yield f"{TICK} s pass", Pair(*nodes, broken_for, pair.has_membership)


def repairs(pair):
    one, other = pair.one, pair.other
    if not one.is_on:
        yield "a node boots", pair.with_one(is_on=True)
    if not (one.is_on and other.is_on):
        return
    if not pair.has_membership:
        nodes = [node._replace(has_quorum=True, has_fenced=False) for node in (one, other)]
        merged = Pair(*nodes, pair.broken_for, True)
        yield "Corosync merges, and one CIB wins", merged.with_constraint(one.constraint)
    are_waiting = all(node.has_quorum and node.alone_for is not None for node in (one, other))
    is_refused = other.is_ahead or one.role == other.role == PRIMARY
    if are_waiting and not is_refused:
        synced = {"disk": UP_TO_DATE, "alone_for": None, "is_ahead": False}
        has_all_mail = one.has_all_mail if one.is_ahead else other.has_all_mail
        target = other._replace(**synced, has_all_mail=has_all_mail)
        joined = Pair(one._replace(**synced), target, None, pair.has_membership)
        yield "DRBD connects", joined.with_constraint(Newest.NONE) if one.is_ahead else joined
    if pair.broken_for is None and pair.has_membership:
        yield "the guard removes the constraint", pair.with_constraint(Newest.NONE)


def pacemaker(pair):
    one = pair.one
    if not (one.is_on and one.has_quorum):
        return
    yield "a node fences", pair.without_other().with_one(has_fenced=True)
    if pair.peer is Peer.UNKNOWN:
        return
    if one.role == PRIMARY:
        yield "the mail starts", pair.with_one(runs_mail=True)
        if pair.broken_for is None or one.is_ahead:
            yield "a node is demoted", pair.with_one(role=SECONDARY, runs_mail=False)
    is_vacant = pair.peer is Peer.OFF or pair.other.role == SECONDARY
    is_eligible = one.disk != OUTDATED and one.constraint is not Newest.PEER
    if one.role == SECONDARY and is_vacant and is_eligible:
        yield "a promotion begins", pair.with_one(role=PROMOTING)


def drbd(pair):
    one = pair.one
    if one.alone_for is None and pair.broken_for is not None:
        yield "DRBD notices the loss", pair.with_one(alone_for=0)
    if one.role == PROMOTING:
        yield "the promotion fails", pair.with_one(role=SECONDARY)
        if pair.broken_for is None or one.copy.is_ahead:
            yield "DRBD promotes without the handler", pair.with_one(role=PRIMARY)
    if one.role != SECONDARY and one.alone_for is not None and not one.is_ahead:
        yield from handler(pair)


def handler(pair):
    one = pair.one
    has_waited = one.alone_for >= drbd_rules.FENCING_TIMEOUT
    if one.role == PRIMARY and pair.peer is Peer.UNKNOWN and not has_waited:
        return
    verdict = drbd_rules.judge(one.copy, pair.peer, has_consent=False)
    is_recent = one.alone_for < drbd_rules.promotion_limit()
    if verdict is Verdict.ALLOWED or (verdict is Verdict.ONLY_IF_RECENT and is_recent):
        yield f"a {one.role} node goes on alone", pair.one_alone()
    elif verdict in (Verdict.ONLY_IF_RECENT, Verdict.NO_PROOF):
        yield "the handler refuses", pair.with_one(role=SECONDARY, disk=OUTDATED)


def events(pair, *kinds):
    for view in (pair, pair.swapped()):
        for kind in kinds:
            yield from kind(view)


BY_ITSELF = (time_passes, repairs, pacemaker, drbd)

HEALTHY = Pair(Node(role=PRIMARY, runs_mail=True), Node())


def explore():
    """Return the events that lead to each state, and those of the first loss, if there is one."""
    stories, waiting = {HEALTHY: ()}, deque([HEALTHY])
    while waiting:
        pair = waiting.popleft()
        for view in (pair, pair.swapped()):
            if view.one_serves and not view.one.has_all_mail:
                return stories, stories[pair]
        for event, after in events(pair, faults, *BY_ITSELF):
            if after not in stories and after.swapped() not in stories:
                stories[after] = (*stories[pair], event)
                waiting.append(after)
    return stories, None


@pytest.fixture(scope="module")
def explored():
    return explore()


def test_no_order_of_events_loses_a_message(explored):
    stories, loss = explored
    assert loss is None
    seen = {event for story in stories.values() for event in story}
    assert {"a message is on one disk", "the handler refuses", "takeover --yes"} <= seen


def test_pair_becomes_healthy_from_each_state_without_an_administrator(explored):
    stories, _ = explored
    sources = {pair: [] for pair in stories}
    for pair in stories:
        for _, after in events(pair, *BY_ITSELF):
            sources[after if after in stories else after.swapped()].append(pair)
    waiting = [HEALTHY]
    while waiting:
        waiting += sources.pop(waiting.pop(), ())
    assert [stories[pair] for pair in sources][:1] == []


def without_rule_1(monkeypatch):
    without_verdict(monkeypatch, Verdict.ONLY_IF_RECENT)


def without_rule_2(monkeypatch):
    rule = drbd_rules.takeover_needs_consent
    monkeypatch.setattr(
        drbd_rules, "takeover_needs_consent", lambda copy: rule(copy._replace(is_primary=True))
    )


def without_rule_3(monkeypatch):
    without_verdict(monkeypatch, Verdict.NO_PROOF, Verdict.ONLY_IF_RECENT)


def without_time_to_notice(monkeypatch):
    limit = drbd_rules.promotion_limit() + drbd_rules.USUAL_NOTICE_TIME
    monkeypatch.setattr(drbd_rules, "promotion_limit", lambda: limit)


def without_verdict(monkeypatch, removed, replacement=Verdict.ALLOWED):
    rule = drbd_rules.judge

    def judge(*arguments, **options):
        verdict = rule(*arguments, **options)
        return replacement if verdict is removed else verdict

    monkeypatch.setattr(drbd_rules, "judge", judge)


@pytest.mark.parametrize(
    "weaken", [without_rule_1, without_rule_2, without_rule_3, without_time_to_notice]
)
def test_each_rule_is_needed(monkeypatch, weaken):
    weaken(monkeypatch)
    _, loss = explore()
    assert loss and "a message is on one disk" in loss
    print(*loss, sep="\n")
