# SPDX-License-Identifier: GPL-2.0-or-later
"""The strikes of a round: read from the command line, or drawn from a seed.

A target is a product, whose pair `mailha setup` makes, or the folder of an example.
"""

from __future__ import annotations

import random
import re
from typing import NamedTuple

from chaos import faults
from chaos.acts import ACTIVE, EITHER
from chaos.examples import EXAMPLES, Example
from chaos.faults import Fault
from chaos.harm import NODES

FAILOVER = "failover"
"""On an example: if `mailha check` is green, the active node loses power, and mail must return."""

LEAVING = ("reboot", "cluster-stop")
"""The strikes in which a node leaves the cluster in order; see Act.abandons."""

WITH_ACTS = (
    "poweroff",
    "reset",
    "reboot",
    "cut-all",
    "hang",
    "kill-corosync",
    "kill-monitor",
    "kill-pacemaker-controld",
    "kill-pacemaker-execd",
    "kill-pacemaker-fenced",
    "systemctl-stop",
    "busy-process",
)
"""The faults that meet an act. They need no command of the package mailha."""


class Strike(NamedTuple):
    """A fault or an act that hits a node. On an example, the node is named by its role.

    after: seconds after the beginning of the strike before it. On an example, a strike without them
        waits until the cluster has finished with that one.
    """

    name: str
    node: str
    after: float = 0.0

    def __str__(self) -> str:
        node = "" if self.name == FAILOVER else f":{self.node}"
        return f"{self.name}{node}" + (f"@{self.after:g}" if self.after else "")


def faults_of(target: str) -> dict[str, Fault]:
    """Return the faults of a target by their names."""
    if target not in EXAMPLES:
        return faults.of(target)
    server = EXAMPLES[target].server
    names = [*WITH_ACTS, f"kill-{faults.SERVICES[server][0]}"]
    return {name: faults.of(server)[name] for name in names}


def parse(text: str, target: str) -> list[Strike]:
    """Parse NAME[:NODE][@SECONDS][+...]. The default node is the active one.

    Raises ValueError for an unknown name or node.
    """
    nodes = EITHER if target in EXAMPLES else NODES
    default_nodes = dict.fromkeys(faults_of(target), ACTIVE if target in EXAMPLES else NODES[1])
    if target in EXAMPLES:
        default_nodes[FAILOVER] = ACTIVE
        default_nodes.update({name: act.roles[0] for name, act in EXAMPLES[target].acts.items()})
    strikes = []
    for part in text.split("+"):
        match = re.fullmatch(r"([a-z0-9-]+)(?::(\w+))?(?:@(\d+(?:\.\d+)?))?", part)
        if not match or match[1] not in default_nodes:
            raise ValueError(f"{target} has no fault {part!r}; --list shows them")
        if match[2] not in (None, *nodes):
            raise ValueError(f"unknown node {match[2]}; the nodes are {' and '.join(nodes)}")
        strike = Strike(match[1], match[2] or default_nodes[match[1]], float(match[3] or 0))
        is_first_or_overlaps = not strikes or strikes[-1].after
        if target in EXAMPLES and strike.after and is_first_or_overlaps:
            raise ValueError(f"{part} must follow a strike without @")
        strikes.append(strike)
    return strikes


def draw(target: str, seed: int, number: int) -> list[Strike]:
    """Return the strikes of a round. The same seed gives the same strikes."""
    if target in EXAMPLES:
        return _draw_acts(EXAMPLES[target], sorted(faults_of(target)), seed, number)
    return _draw_faults(target, seed, number)


def _draw_faults(product: str, seed: int, number: int) -> list[Strike]:
    """The rounds take turns: one fault, a task with a fault, two faults.

    Single faults and tasks come from shuffled lists, so that each occurs once before any occurs
    twice.
    """
    names, tasks = sorted(faults.of(product)), sorted(faults.tasks_of(product))
    generator = random.Random(f"{seed} {number}")
    turn, kind = divmod(number, 3)
    if kind == 0:
        return [Strike(_deal(names, seed, turn), generator.choice(NODES))]
    first = _deal(tasks, seed, turn) if kind == 1 else generator.choice(names)
    names.remove(first)
    return [
        Strike(first, generator.choice(NODES)),
        Strike(
            generator.choice(names), generator.choice(NODES), round(generator.uniform(0, 20), 1)
        ),
    ]


def _draw_acts(example: Example, fault_names: list[str], seed: int, number: int) -> list[Strike]:
    """Each round has a harmless act and two others, from two shuffled lists.

    The rounds take turns: a failover after the second act, one after the third, and a fault during
    the third. Every other fault is a power cut.
    """
    acts = example.acts
    harmless = sorted(name for name in acts if acts[name].harmless)
    others = sorted(set(acts) - set(harmless))
    generator = random.Random(f"{seed} {number}")
    names = [
        _deal(harmless, seed, number),
        _deal(others, seed, 2 * number),
        _deal(others, seed, 2 * number + 1),
    ]
    if acts[names[0]].abandons:
        names.sort(key=lambda name: name not in LEAVING)
        fault_names = [name for name in fault_names if name not in LEAVING]
    strikes = [Strike(name, generator.choice(acts[name].roles)) for name in names]
    turn, kind = divmod(number, 3)
    if kind < 2:
        strikes.insert(2 + kind, Strike(FAILOVER, ACTIVE))
    else:
        name = _deal(fault_names, seed, turn // 2) if turn % 2 else "poweroff"
        strikes.append(Strike(name, generator.choice(EITHER), round(generator.uniform(0.1, 6), 1)))
    return strikes


def _deal(names: list[str], seed: int, turn: int) -> str:
    """Return the next name from a list that is shuffled again whenever it is used up."""
    deal, place = divmod(turn, len(names))
    return random.Random(f"{seed} cards {deal}").sample(names, len(names))[place]
