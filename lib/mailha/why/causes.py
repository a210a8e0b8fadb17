# SPDX-License-Identifier: GPL-2.0-or-later
"""Run Pacemaker's scheduler to find out which change had which effect.

Each change is tested twice: which actions disappear without it, and which actions it causes alone.
The first test is not enough. If a node is put on standby and its resources are banned at the same
time, reverting only one of these changes has no effect, so that test would find no cause.

An "input" is a CIB that Pacemaker saved when it ran its scheduler (a pe-input file).
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Collection, Iterable, NamedTuple
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.cluster.status import LOST, FailedRun, failures, histories
from mailha.node.commands import Children
from mailha.prove.scheduler import PlannedAction, Scheduler, SchedulerFailed
from mailha.why import active_twice, conditions
from mailha.why.changes import QUORUM, CibChange, Effect, Key, assumed_healthy, changes, revert
from mailha.why.inputs import SchedulerInput
from mailha.why.record import parse_time

VISIBLE_OPERATIONS = frozenset(("start", "stop", "promote", "demote", "migrate_to", "migrate_from",
                                "stonith", "reload", "reload-agent"))
"""The operations that users notice."""

_STOPPING_OPERATIONS = ("stop", "demote", "stonith")

_NEEDS_SCHEMA_UPGRADE = ("master", "lifetime", "rsc_location/rule[2]")
"""Pacemaker 2 elements that Pacemaker 3 understands only after a schema upgrade."""

TIME: Key = ("time",)
"""The key for a cause that is merely the passage of time: a failure-timeout or a date rule."""

RESTART: Key = ("restart",)
"""The key for the cause "all nodes had stopped".

The `was` and `now` of its CibChange are the inputs from before and after the restart.
"""


class Cause(NamedTuple):
    """A change and its effects.

    when: the time of the change, in seconds since 1970.
    needed: True if at least one effect would not happen without the change.
    alone: True if the change causes at least one effect by itself.
    """

    change: CibChange
    when: int
    effects: frozenset[Effect]
    needed: bool = True
    alone: bool = True


@dataclass
class InputAnalysis:
    """The analysis of one input.

    effects: the actions that the cluster planned for this input.
    planned: the actions that it had planned for the previous input.
    """

    before: SchedulerInput
    now: SchedulerInput
    planned: frozenset[Effect]
    effects: frozenset[Effect]
    causes: list[Cause] = field(default_factory=list)
    late: Cause | None = None
    """A timer that expired between the two inputs and caused actions.

    These actions have no input of their own, because Pacemaker does not save an unchanged CIB.
    """
    condition: Cause | None = None
    """The cause of new stops that no change explains, unless they continue an earlier incident."""
    restart: InputAnalysis | None = None
    """A restart of the cluster whose inputs are missing. It does not explain these actions."""


class CauseFinder:
    """Finds the causes of the actions for an input. Threads may share it."""

    def __init__(self, children: Children) -> None:
        self._scheduler = Scheduler(children)

    def explain(self, before: SchedulerInput | None, now: SchedulerInput) -> InputAnalysis:
        """Return the actions for an input, and their causes. Raises SchedulerFailed.

        before: the previous input; None for the oldest one.
        """
        step = self._explain_changes(before, now)
        known = active_twice.find(before) if before and not now.restarted else {}
        self._add_duplicates(step, known)
        stops = frozenset(effect for effect in step.effects - step.planned
                          if effect[0] in _STOPPING_OPERATIONS)
        if stops and not step.causes:
            text = conditions.describe(now, self._actions(now.root), stops,
                                       lambda root: self._effects_of_variant(step, root))
            step.condition = Cause(CibChange(conditions.CONDITION, None, text), now.when,
                                   step.effects)
        return step

    def _add_duplicates(self, step: InputAnalysis, known: Collection[str]) -> None:
        """Add a cause for each resource that has become active on several nodes.

        known: the resources that the previous input already showed on several nodes.
        """
        for name, duplicate in active_twice.find(step.now).items():
            own = frozenset(effect for effect in step.effects if effect[1] == name)
            # A known duplicate counts again when Pacemaker first acts on it, as after maintenance.
            if name in known and (not own or any(effect[1] == name for effect in step.planned)):
                continue
            surplus: list[Element] = []
            for node in duplicate.nodes[1:]:
                surplus += [history for history in histories(step.now.states[node])
                            if history.get("id") == name]
            otherwise = self._effects_of_variant(step, conditions.without(step.now.root, surplus))
            step.causes.append(Cause(CibChange((active_twice.ACTIVE_TWICE, name), None, duplicate),
                                     step.now.when, own | (step.effects - otherwise)))

    def _explain_changes(self, before: SchedulerInput | None, now: SchedulerInput) -> InputAnalysis:
        restart = None
        if before and now.restarted:
            effects = frozenset() if now.gap else self._effects(now.root)
            cause = Cause(CibChange(RESTART, before, now), now.run_began, effects)
            restart = InputAnalysis(before, now, self._effects(before.root), effects, [cause])
            if not now.gap:
                return restart
        if before is None or now.gap:
            planned, before = frozenset[Effect](), assumed_healthy(now)
        else:
            planned = self._effects(before.root)
        step = InputAnalysis(before, now, planned, self._effects(now.root), restart=restart)
        if step.effects:
            step.causes = self._causes(step, changes(before, now, planned))
        if now.lacks_quorum and not step.causes:
            # Without quorum the cluster plans no action, so no change has an effect. Yet the
            # resources of a lost node are down, so report the loss of the node and of the quorum.
            step.causes = [Cause(change, now.when, frozenset())
                           for change in changes(before, now, planned)
                           if change.key == QUORUM or change.now == LOST]
        if now.when > before.when + 1:
            self._add_timed_causes(step)
        return step

    def _effects(self, root: Element, when: int = 0) -> frozenset[Effect]:
        """Return the actions that the cluster would take.

        when: if set, overrides the time of the input.
        """
        return frozenset((action.operation, action.resource.partition(":")[0], action.node)
                         for action in self._actions(root, when))

    def _actions(self, root: Element, when: int = 0) -> list[PlannedAction]:
        cib = Element("cib", root.attrib)
        if when:
            cib.set("execution-date", str(when))
        # Skip schema validation and upgrade where possible: they take up to ten times as long as
        # the scheduling.
        if cib.get("validate-with", "") >= "pacemaker-3" \
                and not any(root.find(f".//{path}") is not None for path in _NEEDS_SCHEMA_UPGRADE):
            cib.set("validate-with", "none")
        cib.extend(root)
        devices = {primitive.get("id") for primitive in root.iter("primitive")
                   if primitive.get("class") == "stonith"}
        # A deleted fence device is only in the history.
        devices.update(history.get("id") for history in root.iter("lrm_resource")
                       if history.get("class") == "stonith")
        graph = self._scheduler.graph(ElementTree.tostring(cib, encoding="unicode"))
        return [action for action in graph.actions if not action.pseudo
                and action.operation in VISIBLE_OPERATIONS and action.resource not in devices
                and action.details.get("CRM_meta_stonith_action") != "on"]      # unfencing

    def _causes(self, step: InputAnalysis, changed: list[CibChange]) -> list[Cause]:
        without_any_change = self._effects_without(step, changed)
        if step.effects == without_any_change:
            return []               # the cluster is still reacting to an earlier change
        causes = []
        for change in changed:
            needs_change = step.effects - self._effects_without(step, [change])
            with_only_this = self._effects_without(step, [other for other in changed
                                                          if other is not change])
            caused_alone = (with_only_this - without_any_change) & (
                step.effects - without_any_change)
            if needs_change or caused_alone:
                when = isinstance(change.now, FailedRun) and change.now.when or step.now.when
                causes.append(Cause(change, when, needs_change | caused_alone, bool(needs_change),
                                    bool(caused_alone)))
        return [cause for cause in causes if cause.alone or not any(
            cause.effects <= other.effects for other in causes if other.alone)]

    def _effects_without(self, step: InputAnalysis,
                         reverted: Iterable[CibChange]) -> frozenset[Effect]:
        """Return what the cluster would do without the given changes."""
        return self._effects_of_variant(step, revert(step.now, step.before, reverted))

    def _effects_of_variant(self, step: InputAnalysis, root: Element) -> frozenset[Effect]:
        try:
            return self._effects(root)
        except SchedulerFailed:
            return step.effects     # the altered configuration is invalid, so nothing is proved

    def _add_timed_causes(self, step: InputAnalysis) -> None:
        """Add the cause of the actions that a failure-timeout or a date rule triggered."""
        before, now = step.before, step.now
        if before.root.find(".//date_expression") is None and not any(
                map(failures, before.states.values())):
            return
        explained = frozenset[Effect]().union(*(cause.effects for cause in step.causes))
        timed_effects = step.effects and step.effects - self._effects(now.root, before.when + 1)
        if timed_effects:
            if not timed_effects <= explained:
                step.causes.append(_timer_cause(step, timed_effects, now.when))
            return
        timed_effects = self._effects(before.root, now.when) - self._effects(before.root)
        operation_times = [int(operation.get("last-rc-change", "0"))
                           for node, state in now.states.items()
                           for resource in histories(state) for operation in resource
                           if (operation.get("operation"), resource.get("id"),
                               node) in timed_effects]
        operation_times = [when for when in operation_times if when > before.when]
        if operation_times and not timed_effects <= explained:
            step.late = _timer_cause(step, timed_effects, min(operation_times))


def _timer_cause(step: InputAnalysis, effects: frozenset[Effect], when: int) -> Cause:
    """Return the cause for an expired failure-timeout or a date rule, with its description."""
    text = "a failure-timeout expired or a date rule took effect"
    for name in sorted({name for _, name, _ in effects}):
        for node, state in step.before.states.items():
            if name in failures(state):
                text = f"the failure of {name} on {node} expired after its failure-timeout"
    for rule in step.before.root.iter("date_expression"):
        for side in ("start", "end"):
            if step.before.when - 60 <= parse_time(rule.get(side, "")) <= when + 60:
                text = f"the date rule {rule.get('id')} took effect ({side} {rule.get(side)})"
    return Cause(CibChange(TIME, None, text), when, effects)
