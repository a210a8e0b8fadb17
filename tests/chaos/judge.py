# SPDX-License-Identifier: GPL-2.0-or-later
"""The invariants that must hold after any fault."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Iterator, List, NamedTuple, Sequence, Set, Tuple

from twonode.chassislog import POWER, Entry

FENCING_TAKES = 180.0
"""Maximum seconds from the power loss to the report of the fencing; the examples allow 120."""

GREEN_FOR = 180.0
"""Seconds without a delivered message after which `mailha status` must not exit with 0."""

BRIEFLY = 3.0
"""Seconds for which a unit or program may appear on the standby: a guard that refuses the unit, or
an agent that asks the program for its version."""


class Stop(NamedTuple):
    """A stop that has succeeded. services: a pattern for the names of the resource's services."""

    when: float
    node: str
    resource: str
    services: str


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
    """A period in which a node is known to have had a disk, an address or a service."""

    node: str
    thing: str          # a shared disk that is mounted read-write, an address, or a service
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
    may_fence: Set[str] = field(default_factory=set)    # the other nodes are healthy
    services: Sequence[Spell] = ()
    stops: List[Stop] = field(default_factory=list)
    failed_failover: str = ""                   # what happened after a green check and a power cut
    needless_stop: str = ""                     # what a harmless act has stopped


def judge(seen: Seen) -> List[str]:
    """Return the violated invariants, the worst first."""
    findings = []
    if seen.lost:
        findings.append(f"{len(seen.lost)} acknowledged messages are lost or damaged: "
                        f"{' '.join(sorted(seen.lost)[:3])}")
    findings += active_twice(seen.spells, seen.began)
    findings += active_twice(seen.services, seen.began, BRIEFLY)
    for stop in seen.stops:
        if left := left_by(stop, seen.services):
            findings.append(f"the stop of {stop.resource} on {stop.node} succeeded after "
                            f"{stop.when - seen.began:.0f} s, and left {', '.join(left)}")
    if seen.failed_failover:
        findings.append(f"the check was green, but the failover failed: {seen.failed_failover}")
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
    for node in sorted({node for _, node in seen.fencings} - seen.may_fence):
        findings.append(f"{node} was fenced, although it was healthy")
    if seen.needless_stop:
        findings.append(f"the mail server must keep running, but {seen.needless_stop}")
    if seen.tracebacks:
        findings.append(f"{len(seen.tracebacks)} tracebacks, the first one: {seen.tracebacks[0]}")
    return findings


def active_twice(spells: Sequence[Spell], began: float, at_least: float = 0.0) -> Iterator[str]:
    """Yield a finding for each thing that two nodes had at the same time, for some seconds."""
    spells = [spell for spell in spells if spell.until >= began]
    for one in spells:
        for other in spells:
            since, until = max(one.since, other.since, began), min(one.until, other.until)
            if one.thing == other.thing and one.node < other.node and since + at_least <= until:
                yield (f"{one.thing} was on {one.node} and {other.node} at once, "
                       f"for {until - since:.1f} s")


def left_by(stop: Stop, services: Sequence[Spell]) -> List[str]:
    """Return the services of a resource that ran before its stop, and a second after it."""
    own = [spell for spell in services
           if spell.node == stop.node and re.fullmatch(stop.services, spell.thing)]
    return sorted({spell.thing for spell in own if spell.since < stop.when < spell.until - 1})


def was_off(node: str, when: float, chassis: Sequence[Entry]) -> bool:
    """Return True if a node had no power at a given time, or shortly before."""
    states = [entry for entry in chassis
              if entry.node == node and entry.who == POWER and entry.when <= when + 1]
    return bool(states) and (states[-1].what == "off" or any(
        entry.what == "off" and entry.when > when - FENCING_TAKES for entry in states))
