# SPDX-License-Identifier: GPL-2.0-or-later
"""The invariants that must hold after any fault."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Iterator, List, NamedTuple, Sequence, Set, Tuple

from twonode.chassislog import POWER, Entry

FENCING_TAKES = 180.0
"""Maximum seconds from the power loss to the report of the fencing; the examples allow 120."""

GREEN_FOR = 180.0
"""Seconds without a delivered message after which `mailha status` must not exit with 0."""


class Green(NamedTuple):
    """An answer of `mailha status` with exit code 0. without_mail: seconds until then."""

    when: float
    node: str
    without_mail: float
    text: str


class Rejection(NamedTuple):
    """A permanent error for a valid recipient."""

    when: float
    recipient: str
    reply: str


@dataclass
class Spell:
    """A period in which a node is known to have held a disk or an address without a break."""

    node: str
    thing: str          # a shared disk that is mounted read-write, or an address
    since: float
    until: float = 0.0


@dataclass
class Seen:
    """The observations of one round. Times are seconds since the epoch."""

    began: float
    lost: Set[str] = field(default_factory=set)
    unread: str = ""                            # why the messages cannot be read
    spells: Sequence[Spell] = ()
    greens: Sequence[Green] = ()
    rejections: Sequence[Rejection] = ()        # while no old files were reported
    fencings: Sequence[Tuple[float, str]] = ()  # time and target of each reported success
    chassis: Sequence[Entry] = ()
    tracebacks: Sequence[str] = ()
    trouble: str = ""                           # what is still wrong long after the healing
    silence: float = 0.0                        # mail outage in seconds
    away: float = 0.0                           # the outage that the fault allows
    may_fence: bool = False


def judge(seen: Seen) -> List[str]:
    """Return the violated invariants, the worst first."""
    findings = []
    if seen.lost:
        findings.append(f"{len(seen.lost)} acknowledged messages are lost or damaged: "
                        f"{' '.join(sorted(seen.lost)[:3])}")
    findings += active_twice(seen.spells, seen.began)
    for rejection in seen.rejections:
        if rejection.when >= seen.began:
            findings.append(f"{rejection.recipient} was rejected, and no old files were reported: "
                            f"{rejection.reply}")
            break
    for green in seen.greens:
        if green.when >= seen.began and green.without_mail > GREEN_FOR:
            findings.append(f"the status on {green.node} was green after "
                            f"{green.without_mail:.0f} s without a delivered message")
            break
    for when, node in seen.fencings:
        if not was_off(node, when, seen.chassis):
            findings.append(f"the fencing of {node} reported success, but {node} had power")
    if seen.trouble:
        findings.append(f"the cluster did not recover by itself: {seen.trouble}")
    if seen.unread:
        findings.append(f"the messages cannot be read: {seen.unread}")
    if seen.silence > seen.away:
        findings.append(f"{seen.silence:.0f} s without mail; the fault allows {seen.away:.0f} s")
    if seen.fencings and not seen.may_fence:
        findings.append(f"{seen.fencings[0][1]} was fenced, but the fault must not cause fencing")
    if seen.tracebacks:
        findings.append(f"{len(seen.tracebacks)} tracebacks, the first one: {seen.tracebacks[0]}")
    return findings


def active_twice(spells: Sequence[Spell], began: float) -> Iterator[str]:
    """Yield a finding for each disk or address that two nodes held at the same time."""
    spells = [spell for spell in spells if spell.until >= began]
    for one in spells:
        for other in spells:
            since, until = max(one.since, other.since, began), min(one.until, other.until)
            if one.thing == other.thing and one.node < other.node and since <= until:
                yield (f"{one.thing} was on {one.node} and {other.node} at once, "
                       f"for {until - since:.1f} s")


def was_off(node: str, when: float, chassis: Sequence[Entry]) -> bool:
    """Return True if a node had no power at a given time, or shortly before."""
    states = [entry for entry in chassis
              if entry.node == node and entry.who == POWER and entry.when <= when + 1]
    return bool(states) and (states[-1].what == "off" or any(
        entry.what == "off" and entry.when > when - FENCING_TAKES for entry in states))
