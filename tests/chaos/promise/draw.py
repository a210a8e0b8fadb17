# SPDX-License-Identifier: GPL-2.0-or-later
"""The damage and the move of a round.

Each choice takes the candidate with the lowest hash. So a round stays the same, although a site's
other files differ from one lab to the next.
"""

from __future__ import annotations

import hashlib
import os
import re
from typing import Iterable, NamedTuple, Sequence

from chaos.harm import NODES
from chaos.promise.survey import Thing

ACTIVE, STANDBY, BOTH, DISK = "active", "standby", "both", "disk"

SWITCHOVER, LAST_NODE = "switchover", "last-node"
"""The moves: the former active node may take the mail back, or it may not."""

SHARES = {"setting": 4, "program": 1, "data": 2, "directory": 4, "port": 1, "account": 1, "unit": 2}
"""How often each sort of thing is drawn. Otherwise a database's tables would be most rounds."""


class Plan(NamedTuple):
    """A round. The kind "nothing" does no damage."""

    active: str
    move: str
    kind: str = "nothing"
    way: str = ""
    where: str = ""
    target: str = ""

    def __str__(self) -> str:
        damage = (
            f"{self.way} {self.kind} {self.target} on {self.where}" if self.way else "no damage"
        )
        return f"{damage}, {self.move} from {self.active}"


def draw(things: Sequence[Thing], seed: int, number: int) -> Plan:
    """Return the plan of a round. Round 0 does no damage."""

    def choose(what: str, candidates: Iterable[str]) -> str:
        return min(
            candidates,
            key=lambda name: hashlib.sha256(f"{seed} {number} {what} {name}".encode()).digest(),
        )

    active = NODES[number % 2]  # where the round before has left the mail
    move = choose("move", (SWITCHOVER, LAST_NODE))
    if number == 0:
        return Plan(active, move)
    tickets = {}
    for sort in set(map(_sort, things)):
        tickets.update({f"{sort} {ticket}": sort for ticket in range(SHARES[sort])})
    sort = tickets[choose("sort", tickets)]
    of_sort = {_stable_name(thing): thing for thing in things if _sort(thing) == sort}
    parent = choose("parent", map(os.path.dirname, of_sort))
    thing = of_sort[choose("name", (name for name in of_sort if os.path.dirname(name) == parent))]
    way = choose("way", _ways(thing))
    return Plan(active, move, thing.kind, way, choose("where", _places(thing, way)), thing.name)


def _stable_name(thing: Thing) -> str:
    """Leave out what a server makes up anew in each lab, such as a mailbox's id and its hash."""
    if thing.name.startswith(("/etc/", "/usr/")):
        return thing.name
    return re.sub(r"(?<=/)([^/]|[^/]*([a-z0-9]{20}|\d{6})[^/]*)(?=/|$)", "*", thing.name)


def _sort(thing: Thing) -> str:
    if thing.kind != "file":
        return thing.kind
    if thing.name.startswith("/etc/"):
        return "setting"
    return "program" if thing.name.startswith(("/usr/", "/opt/")) else "data"


def _ways(thing: Thing) -> list[str]:
    if thing.kind == "port":
        return ["take"]
    if thing.kind == "account":
        return ["delete", "differ"]
    if thing.is_of_machine:
        return ["fill"]
    ways = ["delete", "owner"]
    if not thing.is_mounted:
        ways.append("link")
    if thing.is_written:
        ways.append("fill")
    if thing.kind != "directory":
        ways.append("garble")
    if thing.kind != "directory" and not thing.is_shared:
        ways.append("differ")
    return ways


def _places(thing: Thing, way: str) -> list[str]:
    if thing.is_shared:
        return [DISK]
    if thing.kind == "port":  # the site holds it on the active node
        return [STANDBY, BOTH]
    return [ACTIVE, STANDBY] if way == "differ" else [ACTIVE, STANDBY, BOTH]
