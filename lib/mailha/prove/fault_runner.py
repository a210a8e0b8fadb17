# SPDX-License-Identifier: GPL-2.0-or-later
"""Simulate single and double faults of one configuration."""

from __future__ import annotations

import copy
from typing import NamedTuple, Sequence

from mailha.common.errors import join_names
from mailha.prove import faults, remedies, verdict
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.faults import Fault
from mailha.prove.scheduler import Scheduler
from mailha.prove.simulation import Simulation
from mailha.prove.verdict import Flaw
from mailha.prove.world import PROMOTED, World, cib, new, recalculate_votes


class Case(NamedTuple):
    """A sequence of faults, and a flaw that it leads to."""

    injected: tuple[Fault, ...]
    flaw: Flaw


class FaultResult(NamedTuple):
    """The result of a single fault.

    world: the state of the cluster after the fault.
    fingerprint: a value that is equal for worlds in which further faults have the same results.
    """

    world: World
    fingerprint: object
    cases: list[Case]


class Advice(NamedTuple):
    """How to recover from a case, and how to prevent it.

    until: a phrase that says how long a resource stays down, or "" if none stays down.
    remedy: how to prevent the case, or "" if no remedy is known.
    """

    until: str
    remedy: str


class FaultRunner:
    """Simulates faults in one configuration.

    now: the time at which the faults occur.
    """

    def __init__(self, configuration: ProvedConfiguration, scheduler: Scheduler, now: int) -> None:
        self._configuration = configuration
        self._scheduler = scheduler
        self._simulation = Simulation(configuration, scheduler)
        self._now = now
        self._start: World | None = None
        # With a migration-threshold of 1 or 2, one failure changes what the next failure leads to.
        self._single_failure_matters = any(resource.threshold in (1, 2)
                                           for resource in configuration.resources.values())
        self._groups = {resource.name: resource.top for resource in configuration.resources.values()
                        if not resource.cloned and resource.critical}

    @property
    def start(self) -> World:
        """The idle cluster with all nodes healthy."""
        if self._start is None:
            world = new(self._configuration, self._now)
            self._simulation.run_until_idle(world)
            if any(history.failure for history in world.history.values()) \
                    and not verdict.find_start_flaws(self._configuration, world):
                # All resources are running. Assume that earlier failures have been cleaned up.
                verdict.clean_up(world)
                self._simulation.run_until_idle(world)
            world.doubled_at_start, world.doubled = tuple(world.doubled), []
            self._start = world
        return self._start

    def begin(self) -> FaultResult:
        """Return the cluster before any fault, with a case if resources do not start."""
        start_flaws = verdict.find_start_flaws(self._configuration, self.start) \
            if self._configuration.can_start else []
        return FaultResult(self.start, self._fingerprint(self.start),
                           [Case((), flaw) for flaw in start_flaws])

    def ignored(self) -> list[str]:
        """Return the parts of the configuration that Pacemaker ignores."""
        return self._scheduler.ignored(cib(self._configuration, self.start))

    def _copy_healthy_world(self) -> World:
        """Return a copy of the healthy cluster, to inject a fault into."""
        world = self.start.copy()
        world.reason = ""       # why a resource never starts must not be blamed on the fault
        return world

    def _fingerprint(self, world: World) -> object:
        return world.fingerprint(every_count=self._single_failure_matters, groups=self._groups)

    def single(self, fault: Fault) -> FaultResult:
        """Simulate one fault.

        Also check what happens when the failures have expired, and when a node that lost power
        returns.
        """
        world = self._copy_healthy_world()
        faults.inject(self._configuration, world, fault)
        self._simulation.run_until_idle(world)
        cases = [Case((fault,), flaw) for flaw in self._judge(world, (fault,))]
        if fault.kind == "power" and all(case.flaw.cause == verdict.ONE_NODE for case in cases):
            cases += self._simulate_return(world, fault)
        recalculate_votes(self._configuration, world)
        return FaultResult(world, self._fingerprint(world), cases)

    def doubles(self, first: Fault, world: World, second_faults: Sequence[Fault]
                ) -> tuple[int, list[Case]]:
        """Simulate each of the second faults after the first fault.

        A sudden loss of a node is also injected midway through the failover that the first fault
        causes. Return the number of simulations, and the cases.

        world: the state after the first fault.
        """
        count, cases = 0, []
        halfway = self._copy_healthy_world()
        faults.inject(self._configuration, halfway, first)
        fails_over = self._simulation.run_until_idle(halfway, interrupted=True)
        for second in second_faults:
            if first.kind == "device" and second.kind == "power+bmc":
                continue        # a triple fault: the node, its BMC, and the second fence device
            for midway in (False, True):
                if midway and not (fails_over and second.kind in faults.SUDDEN_KINDS):
                    continue
                after = (halfway if midway else world).copy()
                if second == first or not faults.inject(self._configuration, after, second):
                    continue
                self._simulation.run_until_idle(after)
                count += 1
                injected = first, second._replace(midway=midway)
                cases += [Case(injected, flaw) for flaw in self._judge(after, injected)]
        return count, cases

    def _judge(self, world: World, injected: Sequence[Fault]) -> list[Flaw]:
        """Return the flaws that exist now, or that appear when the failures have expired."""
        flaws = verdict.judge(self._configuration, self.start, world, injected)
        # When a failure expires, Pacemaker may start a second instance. That needs a first instance
        # that still runs, on a lost node or after a failed stop; otherwise skip this simulation.
        lost_but_running = [node for node in world.lost() if world.powered[node]]
        unstoppable = [name
                       for name, _ in world.no_stop if self._configuration.resource(name).single]
        if world.doubled or not self._configuration.depends_on_time \
                or not (lost_but_running or unstoppable):
            return flaws
        later = world.copy()
        later.now += faults.DAY
        self._simulation.run_until_idle(later)
        if not later.doubled:
            return flaws
        return [flaw._replace(text=f"Once the failure has expired, {flaw.text}")
                for flaw in verdict.judge(self._configuration, self.start, later, injected)]

    def _simulate_return(self, world: World, fault: Fault) -> list[Case]:
        """Boot the failed node, and check if its return moves or restarts resources."""
        moved, restarted = verdict.simulate_return(self._simulation, world, fault.target)
        if moved:
            return [Case((fault,), Flaw(verdict.HINT, verdict.FAILBACK,
                                        f"When {fault.target} is back, {join_names(moved)} "
                                        f"{'move' if len(moved) > 1 else 'moves'} to it, "
                                        "which causes a second outage"))]
        if restarted:
            causes_outage = any(resource.holds_data
                                for resource in self._configuration.resources.values()
                                if {resource.name, resource.top} & set(restarted))
            severity = verdict.SERVICE if causes_outage else verdict.HINT
            return [Case((fault,), Flaw(severity, verdict.RESTARTS,
                                        f"When {fault.target} is back, {join_names(restarted)} "
                                        f"{'restart' if len(restarted) > 1 else 'restarts'} on "
                                        "the healthy nodes, which causes a second outage"))]
        return []

    def _replay(self, injected: Sequence[Fault]) -> World:
        """Return the world after the given faults."""
        return self._replay_each_fault(injected)[-1][0]

    def _replay_each_fault(self, injected: Sequence[Fault]) -> list[tuple[World, bool]]:
        """Return a pair for each fault: the world after it, and whether it had an effect."""
        world, steps = self._copy_healthy_world(), []
        for fault, following in zip(injected, [*injected[1:], None]):
            world = world.copy()
            had_effect = faults.inject(self._configuration, world, fault)
            midway = following is not None and following.midway
            self._simulation.run_until_idle(world, interrupted=midway)
            if following and not midway:
                recalculate_votes(self._configuration, world)
            steps.append((world, had_effect))
        return steps

    def advise(self, case: Case) -> Advice:
        """Return how to recover from a case, and the first remedy that prevents it."""
        if case.flaw.cause == verdict.NO_SPARE:     # a replay would have all nodes in service
            return Advice("", remedies.fallback(self._configuration, case.flaw.cause))
        world = self._replay(case.injected) if case.injected else self.start
        until = case.flaw.until
        if case.injected and case.flaw.lost and case.flaw.severity == verdict.SERVICE \
                and not world.doubled and not until:
            until = verdict.recovery_condition(self._simulation, world, case.flaw.lost)
        for change in remedies.candidates(self._configuration, case.flaw.cause, case.flaw.conflict):
            altered = copy.deepcopy(self._configuration.cib)
            if not change.apply(altered, case.injected):
                continue
            runner = FaultRunner(ProvedConfiguration(altered, self._configuration.quorum,
                                                     limited=False),
                                 self._scheduler, self._now)
            if not runner.is_affected(case, self.start.serving(self._configuration)):
                return Advice(until, change.text)
        return Advice(until, remedies.fallback(self._configuration, case.flaw.cause))

    def is_affected(self, case: Case, required: set[str]) -> bool:
        """Return True if the faults of a case also do harm in this (remedied) configuration.

        required: the resources that must run before the faults; a remedy may not stop any of them.
        """
        if not required <= self.start.serving(self._configuration):
            return True
        if not case.injected:
            return not case.flaw.lost <= self.start.serving(self._configuration)
        world = self._replay(case.injected)
        if case.flaw.cause in (verdict.FAILBACK, verdict.RESTARTS):
            return any(verdict.simulate_return(self._simulation, world, case.injected[0].target))
        # Skip ONE_NODE, because no remedy helps a resource that is restricted to one node.
        return any(flaw.severity != verdict.HINT and flaw.cause != verdict.ONE_NODE
                   or flaw.cause == case.flaw.cause for flaw in self._judge(world, case.injected))

    def trace(self, injected: Sequence[Fault]) -> list[tuple[str, list[str]]]:
        """Return each fault's description, the steps that follow it, and the resulting state."""
        self._simulation.clears_failures = False
        return [(fault.story, [*world.log, f"=> {self._format_state(world)}"] if had_effect else
                 ["=> this fault has no effect here"])
                for fault, (world, had_effect) in zip(injected, self._replay_each_fault(injected))]

    def _format_state(self, world: World) -> str:
        """Return a one-line summary of what is running on each node."""
        nodes = []
        for node, powered in world.powered.items():
            running = sorted(name + (" (promoted)" if role == PROMOTED else "")
                             for (name, host), role in world.active.items()
                             if host == node and not self._configuration.resource(name).internal)
            nodes.append(f"{node}: {', '.join(running) or 'nothing' if powered else 'off'}")
        return "; ".join(nodes) + (f" ({world.reason})" if world.reason else "")
