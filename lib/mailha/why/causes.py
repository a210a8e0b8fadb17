# SPDX-License-Identifier: GPL-2.0-or-later
"""Ask Pacemaker's scheduler which change had which effect.

Two questions for each change: what no longer happens without it, and what happens by it alone. One
is not enough: where a node is put on standby and its resources are banned at the same time, taking
back either of them changes nothing.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Iterable, NamedTuple
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.cluster.status import LOST, FailedRun, failures, histories
from mailha.node.commands import Children
from mailha.prove.scheduler import Scheduler, SchedulerFailed
from mailha.why.changes import QUORUM, Change, Effect, Key, changes, healed, taken_back
from mailha.why.inputs import Recorded
from mailha.why.record import moment

REAL = frozenset(("start", "stop", "promote", "demote", "migrate_to", "migrate_from", "stonith",
                  "reload", "reload-agent"))
"""The operations that somebody notices."""

_OUTDATED = ("master", "lifetime", "rsc_location/rule[2]")
"""What Pacemaker 3 knows only after it has brought a schema of Pacemaker 2 up to date."""

TIME: Key = ("time",)
"""The key of a cause that nobody made: a failure-timeout, or a rule on dates."""

RESTART: Key = ("restart",)
"""The key of the cause that all nodes had stopped. Its change has the inputs before and after."""


class Cause(NamedTuple):
    """A change and what it did.

    when: seconds since 1970. needed: whether something does not happen without it. alone: whether
    it is enough for something.
    """

    change: Change
    when: int
    effects: frozenset[Effect]
    needed: bool = True
    alone: bool = True


@dataclass
class Step:
    """One input explained. effects: what the cluster did about it. planned: what it did before."""

    before: Recorded
    now: Recorded
    planned: frozenset[Effect]
    effects: frozenset[Effect]
    causes: list[Cause] = field(default_factory=list)
    late: Cause | None = None
    """What came due between the two inputs. Pacemaker keeps no input that equals the last one."""


class Causes:
    """Explains inputs. Threads may share it."""

    def __init__(self, children: Children) -> None:
        self._scheduler = Scheduler(children)

    def explain(self, before: Recorded | None, now: Recorded) -> Step:
        """Return why an input made the cluster do something. Raises SchedulerFailed.

        before: None for the oldest input.
        """
        if before and now.restarted:
            effects = self._effects(now.root)
            return Step(before, now, self._effects(before.root), effects,
                        [Cause(Change(RESTART, before, now), now.run_began, effects)])
        if before is None or now.gap:
            planned, before = frozenset[Effect](), healed(now)
        else:
            planned = self._effects(before.root)
        step = Step(before, now, planned, self._effects(now.root))
        if step.effects:
            step.causes = self._causes(step, changes(before, now, planned))
        if now.lacks_quorum and not step.causes:
            # The cluster may do nothing, but what ran on a lost node is gone.
            step.causes = [Cause(change, now.when, frozenset())
                           for change in changes(before, now, planned)
                           if change.key == QUORUM or change.now == LOST]
        if now.when > before.when + 1:
            self._look_at_the_time(step)
        return step

    def _effects(self, root: Element, when: int = 0) -> frozenset[Effect]:
        """Return what the cluster would do. when: another time than that of the input."""
        whole = Element("cib", root.attrib)
        if when:
            whole.set("execution-date", str(when))
        # To check its schema and bring it up to date takes up to ten times as long as to decide.
        if whole.get("validate-with", "") >= "pacemaker-3" \
                and not any(root.find(f".//{each}") is not None for each in _OUTDATED):
            whole.set("validate-with", "none")
        whole.extend(root)
        devices = {each.get("id") for each in root.iter("primitive")
                   if each.get("class") == "stonith"}
        return frozenset((each.operation, each.resource.partition(":")[0], each.node)
                         for each in self._scheduler.graph(
                             ElementTree.tostring(whole, encoding="unicode")).actions
                         if not each.pseudo and each.operation in REAL
                         and each.resource not in devices)

    def _causes(self, step: Step, changed: list[Change]) -> list[Cause]:
        base = self._without(step, changed)
        if step.effects == base:
            return []               # it is still busy with what came before
        found = []
        for change in changed:
            gone = step.effects - self._without(step, [change])
            only = self._without(step, [each for each in changed if each is not change])
            alone = (only - base) & (step.effects - base)
            if gone or alone:
                when = isinstance(change.now, FailedRun) and change.now.when or step.now.when
                found.append(Cause(change, when, gone | alone, bool(gone), bool(alone)))
        return [each for each in found if each.alone or not any(
            each.effects <= other.effects for other in found if other.alone)]

    def _without(self, step: Step, undone: Iterable[Change]) -> frozenset[Effect]:
        """Return what the cluster would do without some changes."""
        try:
            return self._effects(taken_back(step.now, step.before, undone))
        except SchedulerFailed:
            return step.effects     # no sound configuration without it: nothing is proved

    def _look_at_the_time(self, step: Step) -> None:
        """Add what happened because a time had come."""
        before, now = step.before, step.now
        if before.root.find(".//date_expression") is None and not any(
                map(failures, before.states.values())):
            return
        known = frozenset[Effect]().union(*(each.effects for each in step.causes))
        due = step.effects and step.effects - self._effects(now.root, before.when + 1)
        if due:
            if not due <= known:
                step.causes.append(_due(step, due, now.when))
            return
        due = self._effects(before.root, now.when) - self._effects(before.root)
        done = [int(each.get("last-rc-change", "0")) for node, state in now.states.items()
                for resource in histories(state) for each in resource
                if (each.get("operation"), resource.get("id"), node) in due]
        done = [when for when in done if when > before.when]
        if done and not due <= known:
            step.late = _due(step, due, min(done))


def _due(step: Step, effects: frozenset[Effect], when: int) -> Cause:
    """Return the cause that a time had come, in words."""
    text = "a failure-timeout or a rule on dates came due"
    for name in sorted({name for _, name, _ in effects}):
        for node, state in step.before.states.items():
            if name in failures(state):
                text = f"the failure of {name} on {node} was forgotten after its failure-timeout"
    for rule in step.before.root.iter("date_expression"):
        for side in ("start", "end"):
            if step.before.when - 60 <= moment(rule.get(side, "")) <= when + 60:
                text = f"the rule on dates {rule.get('id')} came due ({side} {rule.get(side)})"
    return Cause(Change(TIME, None, text), when, effects)
