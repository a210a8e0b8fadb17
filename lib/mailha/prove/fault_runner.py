# SPDX-License-Identifier: GPL-2.0-or-later
"""Simulate single and double faults of one configuration."""

from __future__ import annotations

import copy
from typing import NamedTuple, Sequence

from mailha.common.errors import listed
from mailha.prove import faults, remedies, verdict
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.faults import Fault
from mailha.prove.scheduler import Scheduler
from mailha.prove.simulation import Simulation
from mailha.prove.verdict import Flaw
from mailha.prove.world import PROMOTED, World, cib, count_anew, new


class Case(NamedTuple):
    """Faults one after the other, and a flaw that they lead to."""

    struck: tuple[Fault, ...]
    flaw: Flaw


class After(NamedTuple):
    """What a single fault leaves. mark: equal for worlds in which further faults end alike."""

    world: World
    mark: object
    cases: list[Case]


class Advice(NamedTuple):
    """What ends a case, and what prevents it.

    until: how long something stays down, "" if nothing does. remedy: "" if nothing is known.
    """

    until: str
    remedy: str


class Player:
    """Simulates faults of one configuration. now: the time at which they happen."""

    def __init__(self, configuration: ProvedConfiguration, scheduler: Scheduler, now: int) -> None:
        self._configuration = configuration
        self._scheduler = scheduler
        self._simulation = Simulation(configuration, scheduler)
        self._now = now
        self._start: World | None = None
        # With a threshold of one or two, a single failure decides where the next one leads.
        self._every_count = any(each.threshold in (1, 2)
                                for each in configuration.resources.values())
        self._groups = {each.name: each.top for each in configuration.resources.values()
                        if not each.cloned and each.critical}

    @property
    def start(self) -> World:
        """The cluster with all nodes healthy, and at rest."""
        if self._start is None:
            world = new(self._configuration, self._now)
            self._simulation.settle(world)
            if any(each.failure for each in world.history.values()) \
                    and not verdict.idle(self._configuration, world):
                # All runs, and whoever has set it up has cleaned up what failed on the way.
                verdict.clean_up(world)
                self._simulation.settle(world)
            world.known, world.doubled = tuple(world.doubled), []
            self._start = world
        return self._start

    def begin(self) -> After:
        """Return the cluster before any fault."""
        idle = verdict.idle(self._configuration, self.start) \
            if self._configuration.can_start else []
        return After(self.start, self._mark(self.start), [Case((), flaw) for flaw in idle])

    def ignored(self) -> list[str]:
        """Return what Pacemaker passes over in the configuration."""
        return self._scheduler.ignored(cib(self._configuration, self.start))

    def _healthy(self) -> World:
        """Return the cluster before any fault, to be hit by one."""
        world = self.start.copy()
        world.reason = ""       # what does not start there has nothing to do with the fault
        return world

    def _mark(self, world: World) -> object:
        return world.mark(every_count=self._every_count, groups=self._groups)

    def single(self, fault: Fault) -> After:
        """Simulate one fault, then a day that passes, then the return of a dead node."""
        world = self._healthy()
        faults.strike(self._configuration, world, fault)
        self._simulation.settle(world)
        cases = [Case((fault,), flaw) for flaw in self._judge(world, (fault,))]
        if fault.kind == "power" and all(case.flaw.cause == verdict.ONE_NODE for case in cases):
            cases += self._return(world, fault)
        count_anew(self._configuration, world)
        return After(world, self._mark(world), cases)

    def doubles(self, first: Fault, world: World, seconds: Sequence[Fault]
                ) -> tuple[int, list[Case]]:
        """Simulate each second fault after the first one, and that of a node also midway.

        world: what the first one has left. Returns how many were simulated, and the flaws.
        """
        played, cases = 0, []
        halfway = self._healthy()
        faults.strike(self._configuration, halfway, first)
        changes_over = self._simulation.settle(halfway, interrupted=True)
        for second in seconds:
            if first.kind == "device" and second.kind == "power+bmc":
                continue        # a third thing that is broken: the second way to switch it off
            for midway in (False, True):
                if midway and not (changes_over and second.kind in faults.SUDDEN):
                    continue
                after = (halfway if midway else world).copy()
                if second == first or not faults.strike(self._configuration, after, second):
                    continue
                self._simulation.settle(after)
                played += 1
                struck = first, second._replace(midway=midway)
                cases += [Case(struck, flaw) for flaw in self._judge(after, struck)]
        return played, cases

    def _judge(self, world: World, struck: Sequence[Fault]) -> list[Flaw]:
        """Return what is wrong now, or what will be when the failures are forgotten."""
        found = verdict.judge(self._configuration, self.start, world, struck)
        # Only what runs on unknown to Pacemaker can then be started a second time.
        unseen = [node for node in world.lost() if world.powered[node]]
        stuck = [name for name, _ in world.no_stop if self._configuration.resource(name).single]
        if world.doubled or not self._configuration.forgets or not (unseen or stuck):
            return found
        later = world.copy()
        later.now += faults.DAY
        self._simulation.settle(later)
        if not later.doubled:
            return found
        return [flaw._replace(text=f"Once the failure has expired, {flaw.text}")
                for flaw in verdict.judge(self._configuration, self.start, later, struck)]

    def _return(self, world: World, fault: Fault) -> list[Case]:
        """Let the dead node come back, and see whether it takes anything from the other one."""
        moved, restarted = verdict.on_return(self._simulation, world, fault.what)
        if moved:
            return [Case((fault,), Flaw(verdict.HINT, verdict.FAILBACK,
                                        f"When {fault.what} is back, {listed(moved)} "
                                        f"{'move' if len(moved) > 1 else 'moves'} to it: "
                                        "a second outage"))]
        if restarted:
            hurts = any(each.holds_data for each in self._configuration.resources.values()
                        if {each.name, each.top} & set(restarted))
            severity = verdict.SERVICE if hurts else verdict.HINT
            return [Case((fault,), Flaw(severity, verdict.RESTARTS,
                                        f"When {fault.what} is back, {listed(restarted)} "
                                        f"{'restart' if len(restarted) > 1 else 'restarts'} on "
                                        "the healthy nodes: a second outage"))]
        return []

    def _replay(self, struck: Sequence[Fault]) -> World:
        """Return the world after faults."""
        return self._steps(struck)[-1][0]

    def _steps(self, struck: Sequence[Fault]) -> list[tuple[World, bool]]:
        """Return the world after each fault, and whether it could hit anything."""
        world, steps = self._healthy(), []
        for fault, following in zip(struck, [*struck[1:], None]):
            world = world.copy()
            hit = faults.strike(self._configuration, world, fault)
            midway = following is not None and following.midway
            self._simulation.settle(world, interrupted=midway)
            if following and not midway:
                count_anew(self._configuration, world)
            steps.append((world, hit))
        return steps

    def advise(self, case: Case) -> Advice:
        """Return what ends what a case leads to, and what prevents it."""
        world = self._replay(case.struck) if case.struck else self.start
        until = ""
        if case.struck and case.flaw.lost and case.flaw.severity == verdict.SERVICE \
                and not world.doubled:
            until = verdict.what_helps(self._simulation, world, case.flaw.lost)
        for change in remedies.candidates(self._configuration, case.flaw.cause, case.flaw.torn):
            altered = copy.deepcopy(self._configuration.cib)
            if not change.apply(altered, case.struck):
                continue
            other = Player(ProvedConfiguration(altered, self._configuration.quorum, limited=False),
                           self._scheduler, self._now)
            if not other.is_hurt(case, self.start.serving(self._configuration)):
                return Advice(until, change.words)
        return Advice(until, remedies.otherwise(self._configuration, case.flaw.cause))

    def is_hurt(self, case: Case, wanted: set[str]) -> bool:
        """Tell whether the faults of a case still do any harm. wanted: what has to run before."""
        if not wanted <= self.start.serving(self._configuration):
            return True
        if not case.struck:
            return not case.flaw.lost <= self.start.serving(self._configuration)
        world = self._replay(case.struck)
        if case.flaw.cause in (verdict.FAILBACK, verdict.RESTARTS):
            return any(verdict.on_return(self._simulation, world, case.struck[0].what))
        # What may run on one node alone is no better by any remedy, and none the worse.
        return any(flaw.severity != verdict.HINT and flaw.cause != verdict.ONE_NODE
                   or flaw.cause == case.flaw.cause for flaw in self._judge(world, case.struck))

    def trace(self, struck: Sequence[Fault]) -> list[tuple[str, list[str]]]:
        """Return for each fault what it is, what happens after it, and what runs where then."""
        self._simulation.forgives = False
        return [(fault.story, [*world.log, f"=> {self._standing(world)}"] if hit else
                 ["=> there is nothing there that it could hit"])
                for fault, (world, hit) in zip(struck, self._steps(struck))]

    def _standing(self, world: World) -> str:
        """Return what runs on each node, in one line."""
        nodes = []
        for node, powered in world.powered.items():
            runs = sorted(name + (" (promoted)" if role == PROMOTED else "")
                          for (name, where), role in world.active.items()
                          if where == node and not self._configuration.resource(name).internal)
            nodes.append(f"{node}: {', '.join(runs) or 'nothing' if powered else 'off'}")
        return "; ".join(nodes) + (f" ({world.reason})" if world.reason else "")
