# SPDX-License-Identifier: GPL-2.0-or-later
"""Group causes, effects and outages into incidents.

An "input" is a CIB that Pacemaker saved when it ran its scheduler (a pe-input file). An "episode"
is a series of inputs without a long pause. Each episode is analyzed separately.
"""

from __future__ import annotations

import math
import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Callable, Iterator, NamedTuple, Sequence

from mailha.cluster.status import LEFT, LOST, ONLINE, FailedRun, membership
from mailha.why.active_twice import ACTIVE_TWICE
from mailha.why.causes import RESTART, Cause, CauseFinder, InputAnalysis
from mailha.why.changes import (ATTRIBUTE, FAILURE, NODE, PROMOTION_SCORE_PREFIX, QUORUM,
                                CibChange, Effect, Key)
from mailha.why.fencings import Fencing
from mailha.why.inputs import SHUTDOWN, SchedulerInput, leaving_nodes, staying_nodes
from mailha.why.logs import Logs
from mailha.why.node_losses import STILL_RUNNING, Explanation, LossAnalyzer
from mailha.why.outages import (DOWN, PROMOTED, UNRECORDED, UP, Outage, ResourceEvent,
                                TimedAction, degraded_since, find_outages, partial_start, role_of,
                                services, timed_actions)

UNKNOWN: Key = ("unknown",)
"""The key of a cause whose input is missing."""

EPISODE_GAP = 900
"""A new episode begins after this many seconds without an input."""

FENCING_WINDOW = 120
"""A fencing event up to this many seconds after an incident's last input still belongs to it."""

STOP_WINDOW = 30
"""An outage up to this many seconds after an incident's last input still belongs to it.

Likewise, an incident this soon after the end of maintenance mode may stem from the maintenance.
"""

FOLLOW_UP_WINDOW = 120
"""A stop without a new change belongs to an incident up to this many seconds after its last
input."""

INITIAL_INPUT_COUNT = 24
"""How many inputs are analyzed initially to find the last incident. An incident has about three."""

Progress = Callable[[int, int], None]
"""A callback that receives the number of analyzed inputs and their total."""


class DegradedPeriod(NamedTuple):
    """A period in which a resource's monitor reported "degraded", until the resource went down."""

    resource: str
    node: str
    since: int


@dataclass
class Incident:
    """Everything that happened because of one cause, or of several simultaneous causes.

    causes: the changes that started it.
    pe_input: the input that first shows those changes.
    consequences: the later changes, such as the return of a node.
    actions: the actions that the cluster took.
    inputs: all inputs that belong to the incident.
    partial: the resources that came back without some services, each with its monitor's reason.
    timed: the recorded actions on the resources of `actions` and `outages`, at any time.
    fencing_ordered: for each node, the time of the first input that plans its fencing.
    maintenance_ended: the time when maintenance mode ended, if that was shortly before.
    estimated: True if the outages are counted from the last line of a log, so they may have been
        shorter.
    """

    causes: list[Cause]
    pe_input: SchedulerInput
    consequences: list[Cause] = field(default_factory=list)
    actions: list[Effect] = field(default_factory=list)
    inputs: list[SchedulerInput] = field(default_factory=list)
    fencing: list[Fencing] = field(default_factory=list)
    outages: list[Outage] = field(default_factory=list)
    degraded: list[DegradedPeriod] = field(default_factory=list)
    partial: dict[str, str] = field(default_factory=dict)
    timed: list[TimedAction] = field(default_factory=list)
    fencing_ordered: dict[str, int] = field(default_factory=dict)
    maintenance_ended: int = 0
    estimated: bool = False

    @property
    def began(self) -> int:
        """The time of the first cause."""
        return min(cause.when for cause in self.causes)

    @property
    def ended(self) -> float:
        """The time when all resources were running again, or the time of the last input."""
        return max(self.began, self.inputs[-1].when,
                   *(outage.ended for outage in self.outages if outage.ended))

    @property
    def duplicates(self) -> list[Cause]:
        """The causes that are a resource on several nodes."""
        return [cause for cause in self.causes if cause.change.key[0] == ACTIVE_TWICE]

    @property
    def is_disruptive(self) -> bool:
        """True if a resource was down, active twice, or had to stop without being disabled."""
        if self.duplicates:
            return True
        key, was, _, _ = self.causes[0].change
        return bool(self.outages or key == RESTART and staying_nodes(was)) or any(
            not self.pe_input.resources[name].is_stopped
            for name in self.affected("stop", "demote"))

    def affected(self, *operations: str) -> set[str]:
        """Return the resources for which the incident's causes triggered one of these operations.

        For a clone, only promotions and demotions count, because it stays available while
        individual instances start and stop.
        """
        resources = self.pe_input.resources
        return {name for cause in self.causes for verb, name, _ in cause.effects
                if verb in operations and name in resources
                and (verb in ("promote", "demote") or not resources[name].is_cloned)}

    def explain_loss(self, node: str, when: int, losses: LossAnalyzer) -> Explanation:
        """Return why a node was lost in this incident."""
        fenced = min((fencing.when for fencing in self.fencing
                      if fencing.target == node and fencing.succeeded), default=0)
        peer = "the other nodes" if len(self.pe_input.states) > 2 else self.pe_input.dc
        return losses.explain(node, when, fenced,
                              peer if any(pe_input.cut for pe_input in self.inputs) else "")

    def has_caused(self, outage: Outage) -> bool:
        """Return True if this incident caused the outage."""
        keys = {cause.change.key for cause in self.causes}
        if RESTART in keys and outage.began == self.pe_input.run_began:
            return True
        affected = outage.resource in {effect[1] for effect in self.actions} or keys & {
            (NODE, outage.was_on), (FAILURE, outage.was_on, outage.resource)}
        # A sequence of stops may take long, so accept outages until the earlier ones have ended.
        until = max([self.began + STOP_WINDOW, self.inputs[-1].when + STOP_WINDOW,
                     *(earlier.ended or math.inf for earlier in self.outages
                       if not earlier.unrecorded)])
        return bool(affected) and self.began <= outage.began <= until

    def has_caused_fencing(self, fencing: Fencing) -> bool:
        """Return True if this incident caused the fencing."""
        states = [cause.change.now for cause in self.causes + self.consequences
                  if cause.change.key == (NODE, fencing.target) and cause.when <= fencing.when + 3]
        return (self.began <= fencing.when + 3
                and fencing.when < self.inputs[-1].when + FENCING_WINDOW
                and ONLINE not in states        # once the node is back, the cause is a new one
                and (bool(states) or ("stonith", "", fencing.target) in self.actions))

    def add_input(self, effects: frozenset[Effect], pe_input: SchedulerInput) -> None:
        """Add an input and the cluster's actions for it."""
        self.actions += sorted(effects.difference(self.actions))
        self.inputs.append(pe_input)
        for verb, _, node in effects:
            if verb == "stonith":
                self.fencing_ordered.setdefault(node, pe_input.when)

    def slowest_action(self, began: float, ended: float) -> TimedAction | None:
        """Return the longest action that ran in a period, unless each took less than a second."""
        actions = list(self.timed)
        for node, ordered in self.fencing_ordered.items():
            ends = [fencing.when for fencing in self.fencing
                    if fencing.target == node and fencing.succeeded]
            if ends:
                actions.append(TimedAction("stonith", "", node, ordered, min(ends) - ordered))
        in_period = [action for action in actions
                     if action.began < ended and action.began + action.seconds > began]
        slowest = max(sorted(in_period), key=lambda action: action.seconds, default=None)
        return slowest if slowest and slowest.seconds >= 1 else None


class Episode(NamedTuple):
    """Inputs that follow each other closely.

    before, after: the adjacent inputs, or None.
    """

    before: SchedulerInput | None
    inputs: Sequence[SchedulerInput]
    after: SchedulerInput | None


def episodes(series: Sequence[SchedulerInput], start: int = 0) -> Iterator[Episode]:
    """Yield the episodes of a series from the index `start` on, the newest first."""
    end = len(series)
    while end > start:
        begin = end - 1
        while begin > start and series[begin].when - series[begin - 1].when < EPISODE_GAP:
            begin -= 1
        yield Episode(series[begin - 1] if begin else None, series[begin:end],
                      series[end] if end < len(series) else None)
        end = begin


class IncidentFinder:
    """Finds the incidents in the inputs, using the fencing events and logs from the same period."""

    def __init__(self, causes: CauseFinder, fencings: Sequence[Fencing], logs: Logs,
                 progress: Progress) -> None:
        self._causes, self._fencings, self._logs, self._progress = causes, fencings, logs, progress

    def since(self, series: Sequence[SchedulerInput], since: float) -> list[Incident]:
        """Return the incidents since the given time, the oldest first."""
        start = next((index for index, pe_input in enumerate(series)
                      if pe_input.when >= since - EPISODE_GAP), len(series))
        incidents: list[Incident] = []
        done, total = 0, len(series) - start
        for episode in episodes(series, start):
            incidents = self._find(episode, done, total) + incidents
            done += len(episode.inputs)
        return [incident for incident in incidents if incident.began >= since]

    def latest(self, series: Sequence[SchedulerInput]) -> list[Incident]:
        """Return the latest incidents, going back at least to the last service interruption."""
        incidents: list[Incident] = []
        for episode in episodes(series):
            incidents = self._last_incidents(episode) + incidents
            if any(incident.is_disruptive for incident in incidents):
                break
        return incidents

    def _last_incidents(self, episode: Episode) -> list[Incident]:
        """Return the incidents of an episode, or only the last ones if it is long.

        A resource that fails repeatedly creates one episode with thousands of inputs. So begin with
        the newest inputs, and take more until they contain a complete interruption.
        """
        inputs, size = episode.inputs, INITIAL_INPUT_COUNT
        while size < len(inputs):
            window = Episode(inputs[-size - 1], inputs[-size:], episode.after)
            incidents = self._find(window, 0, size)
            interruptions = [index for index, incident in enumerate(incidents)
                             if incident.is_disruptive]
            if len(interruptions) > 1:
                # Skip the first interruption, which may have begun before the window.
                return incidents[interruptions[0] + 1:]
            size *= 4
        return self._find(episode, 0, len(inputs))

    def _find(self, episode: Episode, done: int, total: int) -> list[Incident]:
        """Return the incidents in an episode.

        done, total: input counts for the progress line.
        """
        steps = []
        with ThreadPoolExecutor(os.cpu_count()) as executor:
            for step in executor.map(self._causes.explain, [episode.before, *episode.inputs],
                                     episode.inputs):
                steps.append(step)
                self._progress(done + len(steps), total)
        steps_with_restart = list(steps)
        if episode.after and episode.after.restarted:
            steps_with_restart.append(self._causes.explain(episode.inputs[-1], episode.after))
        incidents = _group_into_incidents(steps, episode, self._fencings,
                                          _last_results(steps_with_restart, self._logs))
        losses = LossAnalyzer(self._logs)
        for incident in incidents:
            _backdate_outages(incident, losses)
        return sorted(incidents, key=lambda incident: incident.began)


def _group_into_incidents(steps: Sequence[InputAnalysis], episode: Episode,
                          fencings: Sequence[Fencing],
                          logged: dict[str, list[ResourceEvent]]) -> list[Incident]:
    """Group the analyzed inputs of an episode into incidents, and return them."""
    incidents: list[Incident] = []
    oldest = steps[0].condition
    if not episode.before and len(steps) > 1 and oldest and not oldest.change.now:
        steps[0].condition = None       # the rest of an incident from before the records
    for step in steps:
        _add_step(step, incidents)
    for was, now in zip(episode.inputs, episode.inputs[1:]):
        for incident in incidents if was.in_maintenance and not now.in_maintenance else ():
            if now.when <= incident.began < now.when + STOP_WINDOW:
                incident.maintenance_ended = now.when
    unexplained, last = [], episode.inputs[-1]
    for fencing in fencings:
        owner = next((candidate for candidate in reversed(incidents)
                      if candidate.has_caused_fencing(fencing)), None)
        if owner:
            owner.fencing.append(fencing)
        elif fencing.succeeded \
                and episode.inputs[0].when <= fencing.when < last.when + FENCING_WINDOW:
            unexplained.append(fencing)
            departure = CibChange((NODE, fencing.target), ONLINE, LEFT)
            incidents.append(Incident([Cause(departure, fencing.when, frozenset())], last,
                                      inputs=[last],
                                      fencing=[fencing]))
    incidents.sort(key=lambda incident: incident.began)
    return incidents + _assign_outages(incidents, episode, unexplained, logged)


def _last_results(steps: Sequence[InputAnalysis], logs: Logs) -> dict[str, list[ResourceEvent]]:
    """Return the logged results of the last operations before all nodes stopped.

    These results come from the logs, because the scheduler did not run again to save them.
    """
    events: dict[str, list[ResourceEvent]] = {}
    for step in (step.restart or step for step in steps):
        before, leaving = step.before, leaving_nodes(step.before)
        for verb, name, node in step.planned if step.now.restarted else ():
            if name not in services(before):
                continue
            up, down = ("promote", "demote") if role_of(before.resources[name]) == PROMOTED \
                else ("start", "stop")
            done = logs.completed(verb, name, node, before.when, step.now.run_began)
            if verb == down and (done or node in leaving or (up, name) in {
                    effect[:2] for effect in step.planned}):
                events.setdefault(name, []).append(ResourceEvent(done or before.when, DOWN, node))
            elif verb == up:
                # Logs have whole seconds. Add half a second, so that a start sorts after its stop.
                events.setdefault(name, []).append(
                    ResourceEvent(done + 0.5, UP, node) if done else
                    ResourceEvent(before.when + 0.5, UNRECORDED, node))
    return events


def _backdate_outages(incident: Incident, losses: LossAnalyzer) -> None:
    """Move the start of each outage back to the time when its node stopped responding."""
    for index, cause in enumerate(incident.causes):
        key, was, now, _ = cause.change
        down_since: dict[str, int] = {}
        if key == RESTART:
            end = losses.last_entry(staying_nodes(was), was.when, now.when)
            # If the end of the logs is unknown, count from the first start of Corosync.
            began = end or min((losses.started(node, was.when, cause.when) for node in now.states
                                if membership(now.states[node]) == ONLINE), default=cause.when)
            down_since = dict.fromkeys(was.states, began)
            incident.causes[index] = cause._replace(when=began)
            incident.estimated = bool(end)
        elif key[0] == NODE and now == LOST \
                and incident.explain_loss(key[1], cause.when, losses).kind not in STILL_RUNNING:
            down_since = {key[1]: losses.unresponsive_since(key[1], cause.when)}
        incident.outages = [
            outage._replace(began=min(outage.began, down_since.get(outage.was_on, outage.began)))
            if outage.began <= cause.when else outage for outage in incident.outages]


def _assign_outages(incidents: Sequence[Incident], episode: Episode, fencings: Sequence[Fencing],
                    logged: dict[str, list[ResourceEvent]]) -> list[Incident]:
    """Assign each outage to its incident. Return new incidents for the outages without a cause."""
    before, inputs, after = episode
    # Skip the outages of the oldest input, because nothing is known about its past.
    begin = inputs[0].when - STOP_WINDOW if before else inputs[min(1, len(inputs) - 1)].when
    end = after.when - STOP_WINDOW if after else math.inf
    unexplained: list[Incident] = []
    series = [pe_input for pe_input in (before, *inputs, after) if pe_input]
    for outage in sorted(find_outages(series, fencings, logged), key=lambda outage: outage.began):
        if after and after.restarted and outage.began >= after.run_began:
            continue
        owner = next((incident for incident in reversed(incidents)
                      if incident.has_caused(outage)), None)
        if owner:
            owner.outages.append(outage)
            since = degraded_since(series, outage.resource, outage.was_on, outage.began)
            if since:
                owner.degraded.append(DegradedPeriod(outage.resource, outage.was_on, since))
            if reason := partial_start(series, outage):
                owner.partial[outage.resource] = reason
        elif begin <= outage.began < end:
            if not unexplained or outage.began > unexplained[-1].outages[-1].began + STOP_WINDOW:
                unexplained.append(Incident([Cause(CibChange(UNKNOWN, None, None), outage.began,
                                                   frozenset())], inputs[-1], inputs=[inputs[-1]]))
            unexplained[-1].outages.append(outage)
    _assign_actions([*incidents, *unexplained], series)
    return unexplained


def _assign_actions(incidents: Sequence[Incident], series: Sequence[SchedulerInput]) -> None:
    """Give each incident the recorded actions on its resources."""
    by_resource: dict[str, list[TimedAction]] = {}
    for action in timed_actions(series):
        by_resource.setdefault(action.resource, []).append(action)
    for incident in incidents:
        names = {name for _, name, _ in incident.actions}
        for name in names.union(outage.resource for outage in incident.outages):
            incident.timed += by_resource.get(name, [])


def _add_step(step: InputAnalysis, incidents: list[Incident]) -> None:
    """Add an analyzed input to the incident that it continues, or start a new incident."""
    if step.restart:
        _add_step(step.restart, incidents)
    if step.late:
        incidents.append(Incident([step.late], step.now))
        incidents[-1].add_input(step.late.effects, step.now)
    new_causes: list[Cause] = []
    for cause in step.causes:
        earlier = _earlier_incident(cause, incidents, step.planned)
        (earlier.consequences if earlier else new_causes).append(cause)
    if step.condition and not (incidents and _continues(step, incidents[-1])):
        new_causes.append(step.condition)
    if new_causes:
        incidents.append(Incident(new_causes, step.now))
    if new_causes or incidents and step.effects and (step.causes or not step.now.gap):
        incidents[-1].add_input(step.effects, step.now)


def _continues(step: InputAnalysis, incident: Incident) -> bool:
    """Return True if an input without a new change is a further reaction to an incident."""
    return not step.now.gap and (bool(step.effects & step.planned)
                                 or step.now.when - incident.inputs[-1].when < FOLLOW_UP_WINDOW)


def _earlier_incident(cause: Cause, incidents: Sequence[Incident],
                      planned: frozenset[Effect]) -> Incident | None:
    """Return the earlier incident that a change is a consequence of, or None."""
    key, was, now, _ = cause.change
    if key == RESTART:      # after the last node was shut down
        return None if staying_nodes(was) else next(
            (incident for incident in reversed(incidents)
             if incident.causes[-1].change.key[-1] == SHUTDOWN), None)
    if key == QUORUM:
        return next((incident for incident in reversed(incidents)
                     if now and not incident.inputs[-1].has_quorum), None)
    if isinstance(now, FailedRun):
        return incidents[-1] if incidents and (now.operation, key[2], key[1]) in planned else None
    if key[-1].startswith(PROMOTION_SCORE_PREFIX) and incidents \
            and key[-1][len(PROMOTION_SCORE_PREFIX):] in {resource for _, resource,
                                                          _ in incidents[-1].actions}:
        return incidents[-1]
    is_return = key[0] == NODE and now == ONLINE or key[-1] == SHUTDOWN and now is None
    if not is_return and (key[0], now) != (NODE, LEFT):
        return None
    departure_keys = {(ATTRIBUTE, key[1], SHUTDOWN), *([(NODE, key[1])] if is_return else [])}
    return next((incident for incident in reversed(incidents if is_return else incidents[-2:])
                 if departure_keys & {earlier.change.key for earlier in incident.causes}
                 or is_return and (("stonith", "", key[1]) in incident.actions or RESTART in {
                     earlier.change.key for earlier in incident.causes + incident.consequences})),
                None)
