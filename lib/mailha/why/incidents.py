# SPDX-License-Identifier: GPL-2.0-or-later
"""Causes and effects that belong together, and what was away meanwhile."""

from __future__ import annotations

import math
import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Callable, Iterator, NamedTuple, Sequence

from mailha.cluster.status import LEFT, LOST, ONLINE, FailedRun, attributes, membership
from mailha.why.causes import RESTART, Cause, Causes, Step
from mailha.why.changes import (ATTRIBUTE, FAILURE, NODE, PROMOTION, QUORUM, SHUTDOWN, Change,
                                Effect, Key)
from mailha.why.fencings import Fencing
from mailha.why.inputs import Recorded
from mailha.why.logs import Logs
from mailha.why.node_losses import RUNS_ON, Deaths, Explanation
from mailha.why.outages import (DOWN, PROMOTED, UNRECORDED, UP, Event, Outage, degraded_since,
                                outages, role_of, services)

UNKNOWN: Key = ("unknown",)
"""The key of a cause whose input is missing."""

QUIET = 900
"""Seconds without an input after which something new begins."""

FOLLOWS = 120
"""Seconds after the last input within which a fencing still belongs to an incident."""

SOON = 30
"""And within which something still stops because of it, or is found dead after maintenance."""


WINDOW = 24
"""Inputs that are explained first in search of the last incident; an incident has about three."""

Progress = Callable[[int, int], None]
"""Is told how many inputs are explained, and of how many."""


class Degraded(NamedTuple):
    """A resource whose monitor said "degraded" from some time on, until it went down."""

    resource: str
    node: str
    since: int


@dataclass
class Incident:
    """What happened for one reason, or for several at once.

    causes: what began it. recorded: the input in which they were seen. then: what followed from
    that, such as the return of a node. did: what the cluster did. inputs: all of them. unwatched:
    when maintenance mode ended, if that was shortly before. estimated: whether the outages begin
    with the last line of a log, so that they may have been shorter.
    """

    causes: list[Cause]
    recorded: Recorded
    then: list[Cause] = field(default_factory=list)
    did: list[Effect] = field(default_factory=list)
    inputs: list[Recorded] = field(default_factory=list)
    fencing: list[Fencing] = field(default_factory=list)
    away: list[Outage] = field(default_factory=list)
    degraded: list[Degraded] = field(default_factory=list)
    unwatched: int = 0
    estimated: bool = False

    @property
    def began(self) -> int:
        """The second of the first cause."""
        return min(each.when for each in self.causes)

    @property
    def ended(self) -> float:
        """The second from which everything ran again, or of the last input."""
        return max(self.began, self.inputs[-1].when,
                   *(each.ended for each in self.away if each.ended))

    @property
    def hurt(self) -> bool:
        """Whether something was away, or had to stop although nobody wanted that."""
        key, was, _, _ = self.causes[0].change
        return bool(self.away or key == RESTART and staying_nodes(was)) or any(
            not self.recorded.resources[name].is_stopped
            for name in self.concerned("stop", "demote"))

    def concerned(self, *operations: str) -> set[str]:
        """Return the resources on which the causes made the cluster do one of these operations.

        A clone serves on while single instances start and stop: only its promotions count.
        """
        resources = self.recorded.resources
        return {name for cause in self.causes for verb, name, _ in cause.effects
                if verb in operations and name in resources
                and (verb in ("promote", "demote") or not resources[name].is_cloned)}

    def death(self, node: str, when: int, deaths: Deaths) -> Explanation:
        """Return why a node was lost in this incident."""
        fenced = min((each.when for each in self.fencing if each.target == node and each.succeeded),
                     default=0)
        other = "the other nodes" if len(self.recorded.states) > 2 else self.recorded.controller
        return deaths.explain(node, when, fenced,
                              other if any(each.cut for each in self.inputs) else "")

    def has_caused(self, outage: Outage) -> bool:
        """Tell whether a resource was away because of this."""
        keys = {each.change.key for each in self.causes}
        if RESTART in keys and outage.began == self.recorded.run_began:
            return True
        concerned = outage.resource in {each[1] for each in self.did} or keys & {
            (NODE, outage.was_on), (FAILURE, outage.was_on, outage.resource)}
        # One stop after the other may take long.
        until = max([self.began + SOON, self.inputs[-1].when + SOON,
                     *(each.ended or math.inf for each in self.away)])
        return bool(concerned) and self.began <= outage.began <= until

    def has_caused_fencing(self, fencing: Fencing) -> bool:
        """Tell whether a node was switched off because of this."""
        states = [each.change.now for each in self.causes + self.then
                  if each.change.key == (NODE, fencing.target) and each.when <= fencing.when + 3]
        return (self.began <= fencing.when + 3 and fencing.when < self.inputs[-1].when + FOLLOWS
                and ONLINE not in states        # a node that was back is fenced for something else
                and (bool(states) or ("stonith", "", fencing.target) in self.did))

    def take(self, effects: frozenset[Effect], recorded: Recorded) -> None:
        """Add what the cluster did about an input."""
        self.did += sorted(effects.difference(self.did))
        self.inputs.append(recorded)


class Episode(NamedTuple):
    """Inputs that follow each other closely. before, after: the ones around them, if there are."""

    before: Recorded | None
    inputs: Sequence[Recorded]
    after: Recorded | None


def episodes(series: Sequence[Recorded], start: int = 0) -> Iterator[Episode]:
    """Yield the episodes of a series from a place on, the newest first."""
    end = len(series)
    while end > start:
        begin = end - 1
        while begin > start and series[begin].when - series[begin - 1].when < QUIET:
            begin -= 1
        yield Episode(series[begin - 1] if begin else None, series[begin:end],
                      series[end] if end < len(series) else None)
        end = begin


class Finder:
    """Finds the incidents in the inputs, with the fencings and the logs of the same time."""

    def __init__(self, causes: Causes, fencings: Sequence[Fencing], logs: Logs, progress: Progress
                 ) -> None:
        self._causes, self._fencings, self._logs, self._progress = causes, fencings, logs, progress

    def since(self, series: Sequence[Recorded], since: float) -> list[Incident]:
        """Return the incidents since a time, the oldest first."""
        start = next((place for place, each in enumerate(series) if each.when >= since - QUIET),
                     len(series))
        found: list[Incident] = []
        done, total = 0, len(series) - start
        for episode in episodes(series, start):
            found = self._find(episode, done, total) + found
            done += len(episode.inputs)
        return [each for each in found if each.began >= since]

    def latest(self, series: Sequence[Recorded]) -> list[Incident]:
        """Return the incidents back to the last one that hurt, and some before it."""
        found: list[Incident] = []
        for episode in episodes(series):
            found = self._end_of(episode) + found
            if any(each.hurt for each in found):
                break
        return found

    def _end_of(self, episode: Episode) -> list[Incident]:
        """Return the incidents of an episode, or enough of its last ones.

        A resource that fails again and again makes one episode of thousands of inputs.
        """
        inputs, size = episode.inputs, WINDOW
        while size < len(inputs):
            found = self._find(Episode(inputs[-size - 1], inputs[-size:], episode.after), 0, size)
            hurt = [place for place, each in enumerate(found) if each.hurt]
            if len(hurt) > 1:
                return found[hurt[0] + 1:]      # the first one may have begun before the window
            size *= 4
        return self._find(episode, 0, len(inputs))

    def _find(self, episode: Episode, done: int, total: int) -> list[Incident]:
        """Return the incidents in an episode. done, total: inputs, for the progress."""
        steps = []
        with ThreadPoolExecutor(os.cpu_count()) as executor:
            for step in executor.map(self._causes.explain, [episode.before, *episode.inputs],
                                     episode.inputs):
                steps.append(step)
                self._progress(done + len(steps), total)
        ends = list(steps)
        if episode.after and episode.after.restarted:
            ends.append(self._causes.explain(episode.inputs[-1], episode.after))
        found = _incidents(steps, episode, self._fencings, _last_results(ends, self._logs))
        deaths = Deaths(self._logs)
        for incident in found:
            _backdate(incident, deaths)
        return sorted(found, key=lambda each: each.began)


def _incidents(steps: Sequence[Step], episode: Episode, fencings: Sequence[Fencing],
               logged: dict[str, list[Event]]) -> list[Incident]:
    """Return the incidents that the explained inputs of an episode make up."""
    found: list[Incident] = []
    for step in steps:
        _take(step, found)
    for was, now in zip(episode.inputs, episode.inputs[1:]):
        for each in found if was.in_maintenance and not now.in_maintenance else ():
            if now.when <= each.began < now.when + SOON:
                each.unwatched = now.when
    unexplained, last = [], episode.inputs[-1]
    for fencing in fencings:
        home = next((each for each in reversed(found) if each.has_caused_fencing(fencing)), None)
        if home:
            home.fencing.append(fencing)
        elif fencing.succeeded and episode.inputs[0].when <= fencing.when < last.when + FOLLOWS:
            unexplained.append(fencing)
            off = Change((NODE, fencing.target), ONLINE, LEFT)
            found.append(Incident([Cause(off, fencing.when, frozenset())], last, inputs=[last],
                                  fencing=[fencing]))
    found.sort(key=lambda each: each.began)
    return found + _give_outages(found, episode, unexplained, logged)


def _last_results(steps: Sequence[Step], logs: Logs) -> dict[str, list[Event]]:
    """Return what became of the last operations before all nodes stopped: no input has that."""
    events: dict[str, list[Event]] = {}
    for step in steps:
        before, leaving = step.before, leaving_nodes(step.before)
        for verb, name, node in step.planned if step.now.restarted else ():
            if name not in services(before):
                continue
            up, down = ("promote", "demote") if role_of(before.resources[name]) == PROMOTED \
                else ("start", "stop")
            done = logs.completed(verb, name, node, before.when, step.now.run_began)
            if verb == down and (done or node in leaving or (up, name) in {
                    effect[:2] for effect in step.planned}):
                events.setdefault(name, []).append(Event(done or before.when, DOWN, node))
            elif verb == up:
                # The log has whole seconds, and a start follows its stop.
                events.setdefault(name, []).append(
                    Event(done + 0.5, UP, node) if done else
                    Event(before.when + 0.5, UNRECORDED, node))
    return events


def leaving_nodes(recorded: Recorded) -> set[str]:
    """Return the nodes that were asked to shut down."""
    return {node for node, state in recorded.states.items()
            if attributes(state).get(SHUTDOWN, "0") != "0"}


def staying_nodes(recorded: Recorded) -> list[str]:
    """Return the nodes that are online and were not asked to shut down."""
    return sorted(node for node, state in recorded.states.items()
                  if membership(state) == ONLINE and node not in leaving_nodes(recorded))


def _backdate(incident: Incident, deaths: Deaths) -> None:
    """Let outages begin when their node fell silent, not when the cluster noticed that."""
    for place, cause in enumerate(incident.causes):
        key, was, now, _ = cause.change
        silent: dict[str, int] = {}
        if key == RESTART:
            end = deaths.last_entry(staying_nodes(was), was.when, now.when)
            # Without the ends of the logs: nothing ran when the first node was back.
            began = end or min((deaths.started(node, was.when, cause.when) for node in now.states
                                if membership(now.states[node]) == ONLINE), default=cause.when)
            silent = dict.fromkeys(was.states, began)
            incident.causes[place] = cause._replace(when=began)
            incident.estimated = bool(end)
        elif key[0] == NODE and now == LOST \
                and incident.death(key[1], cause.when, deaths).kind not in RUNS_ON:
            silent = {key[1]: deaths.silent_since(key[1], cause.when)}
        incident.away = [
            each._replace(began=min(each.began, silent.get(each.was_on, each.began)))
            if each.began <= cause.when else each for each in incident.away]


def _give_outages(found: Sequence[Incident], episode: Episode, fencings: Sequence[Fencing],
                  logged: dict[str, list[Event]]) -> list[Incident]:
    """Tell incidents what was away because of them; return one for each outage of which none is."""
    before, inputs, after = episode
    # Nothing is known of what the oldest input of all was about.
    begin = inputs[0].when - SOON if before else inputs[min(1, len(inputs) - 1)].when
    end = after.when - SOON if after else math.inf
    unknown: list[Incident] = []
    series = [each for each in (before, *inputs, after) if each]
    for outage in sorted(outages(series, fencings, logged), key=lambda each: each.began):
        if after and after.restarted and outage.began >= after.run_began:
            continue
        home = next((each for each in reversed(found) if each.has_caused(outage)), None)
        if home:
            home.away.append(outage)
            since = degraded_since(series, outage.resource, outage.was_on, outage.began)
            if since:
                home.degraded.append(Degraded(outage.resource, outage.was_on, since))
        elif begin <= outage.began < end:
            if not unknown or outage.began > unknown[-1].away[-1].began + SOON:
                unknown.append(Incident([Cause(Change(UNKNOWN, None, None), outage.began,
                                               frozenset())], inputs[-1], inputs=[inputs[-1]]))
            unknown[-1].away.append(outage)
    return unknown


def _take(step: Step, found: list[Incident]) -> None:
    """Add what an input tells: to the incident that it goes on with, or as a new one."""
    if step.late:
        found.append(Incident([step.late], step.now))
        found[-1].take(step.late.effects, step.now)
    first: list[Cause] = []
    for cause in step.causes:
        earlier = _home(cause, found, step.planned)
        (earlier.then if earlier else first).append(cause)
    if first:
        found.append(Incident(first, step.now))
    if first or found and step.effects and (step.causes or not step.now.gap):
        found[-1].take(step.effects, step.now)


def _home(cause: Cause, found: Sequence[Incident], planned: frozenset[Effect]) -> Incident | None:
    """Return the earlier incident from which a change only follows."""
    key, was, now, _ = cause.change
    if key == RESTART:      # after the last node was shut down
        return None if staying_nodes(was) else next(
            (each for each in reversed(found) if each.causes[-1].change.key[-1] == SHUTDOWN), None)
    if key == QUORUM:
        return next((each for each in reversed(found) if now and not each.inputs[-1].has_quorum
                     ), None)
    if isinstance(now, FailedRun):
        return found[-1] if found and (now.operation, key[2], key[1]) in planned else None
    if key[-1].startswith(PROMOTION) and found \
            and key[-1][len(PROMOTION):] in {resource for _, resource, _ in found[-1].did}:
        return found[-1]
    returns = key[0] == NODE and now == ONLINE or key[-1] == SHUTDOWN and now is None
    if not returns and (key[0], now) != (NODE, LEFT):
        return None
    gone = {(ATTRIBUTE, key[1], SHUTDOWN), *([(NODE, key[1])] if returns else [])}
    return next((each for each in reversed(found if returns else found[-2:])
                 if gone & {one.change.key for one in each.causes}
                 or returns and (("stonith", "", key[1]) in each.did or RESTART in {
                     one.change.key for one in each.causes + each.then})), None)
