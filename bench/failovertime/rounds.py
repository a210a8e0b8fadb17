# SPDX-License-Identifier: GPL-2.0-or-later
"""Measure one fault in one pair, and all faults of a site in each pair in turn."""

from __future__ import annotations

import collections
import contextlib
import math
import time
from dataclasses import dataclass, field
from typing import Callable, ContextManager, Mapping, Sequence

from failover import record
from failover.cluster import wait_for
from failover.record import Happening
from failover.watchdogs import NODES
from failovertime import sender
from failovertime.clients import FIGURES, Clients, Gap
from failovertime.pairs import TIMEOUT, NotMeasured, Pair, other
from failovertime.sites import PULLED_PLUG, SWITCHOVER
from sidebyside import command
from sidebyside.order import rotated

PHASES = ("notice", "fence", "stop", "mount", "start")
"""The parts of the time without SMTP. The last one ends with the first accepted message."""

_ENDED_BY = {"lost": "notice", "fenced": "fence", "stopped": "stop", "started": "mount"}

LONGEST = 150.0
"""An outage that lasts this many seconds counts as permanent."""

LONGEST_DELIVERY = 30.0
"""Seconds to deliver the messages that are still queued at the end."""


@dataclass
class Returns:
    """What connected users have noticed.

    times: user -> when the session was open again.
    failed_opens: user -> how often the inbox did not open.
    """

    times: dict[int, float] = field(default_factory=dict)
    with_error: set[int] = field(default_factory=set)
    failed_opens: collections.Counter[int] = field(default_factory=collections.Counter)


Load = Callable[[Pair, str], ContextManager[Returns]]
"""Keeps a pair busy during a fault, while its context is open."""


def _no_load(pair: Pair, fault: str) -> ContextManager[Returns]:
    return contextlib.nullcontext(Returns())


@dataclass
class Run:
    """One fault. figures, phases: seconds by name. lost: acknowledged messages.

    begin: the last accepted message before the outage. A switchover's checks come before it.
    refused: connections by protocol. sent: the messages of the real Postfix.
    """

    figures: dict[str, float]
    phases: dict[str, float]
    lost: int
    timeline: list[str]
    returns: Returns = field(default_factory=Returns)
    begin: float = math.nan
    refused: Mapping[str, int] = field(default_factory=dict)
    sent: Sequence[sender.Message] = ()


def measure(pairs: Sequence[Pair], runs: int, load: Load = _no_load
            ) -> dict[tuple[str, str], list[Run]]:
    """Return the runs by fault and title of the pair.

    The other pairs are idle during each run, also while a Dovecot waits two minutes for a lock.
    That pair still accepts mail, and then delivers it all at once, which would slow another run.
    """
    results: dict[tuple[str, str], list[Run]] = {}
    for fault in pairs[0].site.faults:
        for number in range(runs):
            for pair in rotated(pairs, number):
                earlier = results.setdefault((fault, pair.title), [])
                if earlier and not earlier[-1].phases:
                    continue        # this pair did not fail over, and will not next time
                for idle in pairs:
                    idle.wait_until_idle()
                earlier.append(measure_fault(pair, fault, number, load))
                command.say(f"{fault}, {pair.title}: " + (", ".join(
                    f"{name} {seconds:.1f} s" for name, seconds in earlier[-1].figures.items())
                    if earlier[-1].phases else "no failover"))
    return results


def measure_fault(pair: Pair, fault: str, number: int, load: Load = _no_load) -> Run:
    """Measure run `number` of a fault. The node that fails is the DC, which is the slower case."""
    lab, active = pair.lab, pair.wait_until_idle()
    if fault != SWITCHOVER and pair.coordinator() != active:
        pair.switch_over(active)
        active = pair.wait_until_idle()
    clients = Clients(lab, pair.site.account, pair.site.slowness)
    with load(pair, fault) as returns, clients.running():
        with sender.sending(pair, fault, number):
            wait_for("messages are delivered", lambda: len(clients.seen) > 5, TIMEOUT)
            begin = time.time()
            if fault == SWITCHOVER:
                pair.switch_over(active)
            else:
                (lab.pull_plug if fault == PULLED_PLUG else lab.poweroff)(active)
            later = time.time()
            deadline = later + LONGEST * pair.site.slowness
            while not clients.has_accepted_since(later) and time.time() < deadline:
                time.sleep(0.5)
        while not clients.delivered_since(later) and time.time() < deadline:
            time.sleep(0.5)
    sent = sender.finish(pair, fault, number)
    happenings = record.since(lab, NODES, begin, other(active))
    if fault == PULLED_PLUG:
        lab.plug_in(active)
        lab.poweron(active)
    if not clients.delivered_since(later):
        return Run(dict.fromkeys(FIGURES, math.inf), {}, _lost(pair, clients), [], returns,
                   refused=clients.refused, sent=sent)
    gap = clients.smtp_gap()
    durations = phases(happenings, pair.disk, gap)
    return Run(clients.figures(), durations, _lost(pair, clients),
               [f"{happening.when - gap.begin:6.2f} {happening.text}" for happening in happenings],
               returns, gap.begin, clients.refused, sent)


def phases(happenings: Sequence[Happening], disk: str, gap: Gap) -> dict[str, float]:
    """Return the seconds of each phase of a gap. disk: the resource. Raises NotMeasured."""
    ends = {}
    for happening in reversed(happenings):
        if happening.kind in ("lost", "fenced") or happening.subject == disk:
            ends[_ENDED_BY.get(happening.kind)] = happening.when
    if "mount" not in ends or "fence" not in ends and "stop" not in ends:
        raise NotMeasured(f"the logs show no move of '{disk}'")
    ends["start"] = gap.end
    names = [name for name in PHASES if name in ends]
    moments = [gap.begin, *(ends[name] for name in names)]
    return {name: end - begin for name, begin, end in zip(names, moments, moments[1:])}


def _lost(pair: Pair, clients: Clients) -> int:
    """Return how many acknowledged messages cannot be read, after the queue has been flushed."""
    active = pair.wait_until_idle()
    deadline = time.monotonic() + LONGEST_DELIVERY
    while (missing := clients.accepted.keys() - clients.inbox()) and time.monotonic() < deadline:
        pair.query(active, "postqueue -f")
        time.sleep(2)
    return len(missing)
