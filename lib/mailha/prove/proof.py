# SPDX-License-Identifier: GPL-2.0-or-later
"""Prove a configuration: simulate every fault, on all processors, and report each cause once."""

from __future__ import annotations

import functools
import math
import os
import time
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from dataclasses import asdict, dataclass, field
from typing import Any, Callable, Sequence, TypeVar
from xml.etree.ElementTree import Element

from mailha.cluster.quorum import Quorum
from mailha.common import errors
from mailha.common.errors import join_names
from mailha.node.commands import Children
from mailha.prove import faults, rules, verdict
from mailha.prove.accepted import Accepted, BaselineFlaws, FindingSelection
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.fault_runner import Advice, Case, FaultResult, FaultRunner
from mailha.prove.faults import Fault
from mailha.prove.scheduler import OutOfTime, Scheduler, SchedulerFailed
from mailha.prove.world import World

DEFAULT_TIME_LIMIT = 300.0
"""The default time limit in seconds. No further fault is simulated after it."""

Progress = Callable[[str], None]
"""A callback that receives the current task and its progress, and "" when the task has ended."""

PROGRESS_INTERVAL = 0.5
"""The interval between progress reports, in seconds."""

Result = TypeVar("Result")

_SEVERITIES = (verdict.DATA, verdict.SERVICE, verdict.HINT)


@dataclass
class ProofFinding:
    """One finding. It is reported once, even if several faults lead to it.

    severity: "data", "service" or "hint".
    cause: the name of the finding, for scripts and --ignore.
    fault: the sequence of faults; empty if the configuration alone shows the problem.
    story: what happens.
    remedy: how to prevent it, or what to do. A configuration change is recommended only after it
        has been simulated.
    depends_on: a condition outside the configuration that must hold for the finding to apply.
    alike: other fault sequences with the same result.
    """

    severity: str
    cause: str
    fault: list[str]
    story: str
    remedy: str
    depends_on: str = ""
    alike: list[list[str]] = field(default_factory=list)


@dataclass
class Proof:
    """The result of a proof.

    single: the number of single faults that were simulated.
    double: the number of double faults that were simulated, or that are equivalent to one that was.
    simulated: the names of the single faults.
    starts: True if any resource runs in the healthy cluster.
    with_outage: the number of single faults that leave a service down.
    missed: why some faults were not simulated, or "".
    severities: the severities of all findings, including omitted ones.
    accepted: the --ignore values that matched a finding.
    unused: the --ignore values that did not match any finding.
    in_baseline: the number of findings that were omitted because they are in the baseline.
    """

    single: int = 0
    double: int = 0
    starts: bool = True
    with_outage: int = 0
    seconds: float = 0.0
    missed: str = ""
    findings: list[ProofFinding] = field(default_factory=list)
    assumed: list[str] = field(default_factory=list)
    simulated: list[str] = field(default_factory=list)
    severities: set[str] = field(default_factory=set)
    accepted: list[str] = field(default_factory=list)
    unused: list[str] = field(default_factory=list)
    in_baseline: int = 0

    @property
    def counter_examples(self) -> list[ProofFinding]:
        """All findings except the hints."""
        return [finding for finding in self.findings if finding.severity != verdict.HINT]

    def document(self, pacemaker: str) -> dict[str, Any]:
        """Return the report for --json."""
        return {"pacemaker": pacemaker, "faults": {"single": self.single, "double": self.double},
                "findings": [asdict(finding) for finding in self.findings], "assumed": self.assumed,
                "accepted": self.accepted, "unused": self.unused, "known": self.in_baseline,
                "missed": self.missed, "seconds": round(self.seconds, 1)}


def prove(cib: Element, quorum: Quorum | None = None, *, double: bool = False, bmc_power: str = "",
          limit: float = DEFAULT_TIME_LIMIT, progress: Progress = lambda text: None,
          accepted: Sequence[Accepted] = (), baseline: Element | None = None,
          absent_nodes: bool = False) -> Proof:
    """Simulate every single fault of a configuration, and with `double` every pair of faults.

    cib: the CIB from mailha.prove.reading, which is modified in place.
    quorum: the quorum settings from mailha.cluster.quorum.
    bmc_power: "own" if a BMC keeps its power when its node loses power, "shared" if it does not,
        "" if unknown.
    limit: the time limit for simulating the faults, in seconds. The search for remedies then gets
        the same amount of time.
    accepted: the findings to omit.
    baseline: another configuration, whose findings are also omitted.
    absent_nodes: also report the faults that need a node which is out of service at present.

    Raises UnsupportedConfiguration or SchedulerFailed.
    Raises Invalid if an accepted entry names something that does not exist.
    """
    began = time.monotonic()
    quorum = quorum or Quorum()
    simulate = functools.partial(_simulate, limit=limit, double=double, bmc_power=bmc_power,
                                 absent_nodes=absent_nodes)
    # Validate all input before the first simulation.
    configuration = ProvedConfiguration(cib, quorum)
    selection = FindingSelection(configuration, accepted)
    if baseline is not None:
        old_configuration = ProvedConfiguration(baseline, quorum)
        with _Workers(old_configuration, int(time.time()), progress) as workers:
            _, cases, hazards = simulate(workers, old_configuration)
        selection.baseline = BaselineFlaws(old_configuration, [*cases, *hazards])
    with _Workers(configuration, int(time.time()), progress) as workers:
        report, cases, hazards = simulate(workers, configuration)
        report.findings = _build_findings(workers, time.monotonic() + limit,
                                          list(filter(selection.should_report, cases)),
                                          list(filter(selection.should_report, hazards)))
    report.accepted = sorted(map(str, selection.used))
    report.unused = sorted(map(str, {*accepted} - selection.used))
    report.in_baseline = selection.dropped
    report.seconds = time.monotonic() - began
    return report


def _simulate(workers: _Workers, configuration: ProvedConfiguration, *, limit: float, double: bool,
              bmc_power: str, absent_nodes: bool) -> tuple[Proof, list[Case], list[verdict.Hazard]]:
    """Simulate the faults. Return a report without findings, the cases and the hazards."""
    deadline = time.monotonic() + limit
    start = workers.run("starting the cluster", deadline, workers.runner.begin, [()])[0]
    if start is None:
        raise SchedulerFailed(f"timed out after {limit:g} s while simulating the cluster's start",
                              remedy="allow more time")
    singles = list(faults.single_faults(configuration, start.world, bmc_power))
    results = workers.run("single failures", deadline, workers.runner.single,
                          [(fault,) for fault in singles])
    by_fault: dict[Fault, FaultResult] = {fault: result
                                          for fault, result in zip(singles, results) if result}
    report = Proof(len(by_fault), starts=bool(start.world.serving(configuration)),
                   simulated=list(map(str, by_fault)))
    cases = [case for result in by_fault.values() for case in result.cases]
    for fault in by_fault if absent_nodes else ():
        cases += [Case((fault,), flaw)
                  for flaw in verdict.find_missing_spare(configuration, start.world, fault)]
    report.with_outage = len({case.injected for case in cases if case.flaw.causes_outage})
    if double:
        report.double, double_cases = _simulate_double_faults(workers, deadline, start, singles,
                                                              by_fault)
        cases += double_cases
    if workers.missed_deadline:
        report.missed = f"the time limit of {limit:.0f} s ended the simulation early"
    report.assumed = [*configuration.assumed, *_assumptions(configuration, start.world)]
    hazards = list(rules.check(configuration, start.world, workers.runner.ignored()))
    # A missing fence device already explains why a node cannot be fenced.
    if any(hazard.cause == verdict.NO_DEVICE for hazard in hazards):
        cases = [case for case in cases
                 if case.flaw.cause not in (verdict.UNFENCED, verdict.HOSTAGE)]
    cases += start.cases
    report.severities = {case.flaw.severity for case in cases} \
        | {hazard.severity for hazard in hazards}
    return report, cases, hazards


def trace(cib: Element, quorum: Quorum, injected: Sequence[Fault],
          progress: Progress = lambda text: None) -> list[tuple[str, list[str]]]:
    """Return the description of each fault, and the steps that follow it.

    Raises UnsupportedConfiguration or SchedulerFailed.
    Raises errors.Failed for an unknown node or resource.
    """
    configuration = ProvedConfiguration(cib, quorum)
    for fault in injected:
        names = configuration.all_nodes if fault.kind in faults.NODE_KINDS \
            else [*configuration.resources]
        if fault.target and fault.target.partition(":")[0] not in names \
                or fault.node and fault.node not in configuration.all_nodes:
            raise errors.Failed(f"{fault}: there is no such node or resource",
                                remedy=f"valid names: {', '.join(names)}")
    with _Workers(configuration, int(time.time()), progress) as workers:
        return workers.run("tracing", math.inf, workers.runner.trace, [(injected,)])[0] or []


def _simulate_double_faults(workers: _Workers, deadline: float, start: FaultResult,
                            singles: Sequence[Fault],
                            by_fault: dict[Fault, FaultResult]) -> tuple[int, list[Case]]:
    """Return the number of proved double faults, and the cases that neither fault causes alone.

    If several first faults lead to the same state, only one of them is simulated.
    """
    first_fault_by_state: dict[object, Fault] = {}
    # A blackout powers off all nodes, which hides any other fault, so it is not paired with one.
    singles = [fault for fault in singles if fault.kind != "blackout"]
    for fault, result in by_fault.items():
        if fault in singles and result.fingerprint != start.fingerprint \
                and not result.world.doubled:
            # Members of a group lead to the same state. Keep the last one's fault, because the most
            # resources start before that member.
            first_fault_by_state[result.fingerprint] = fault
    results = workers.run("double failures", deadline, workers.runner.doubles, [
        (fault, by_fault[fault].world, singles) for fault in first_fault_by_state.values()])
    simulated = {fingerprint: result
                 for fingerprint, result in zip(first_fault_by_state, results) if result}
    simulated[start.fingerprint] = len(singles), []
    causes = {fault: {_base_cause(case.flaw.cause) for case in result.cases}
              for fault, result in by_fault.items()}
    new_cases = [case for _, cases in simulated.values()
                 for case in cases if _base_cause(case.flaw.cause)
                 not in causes[case.injected[0]] | causes[case.injected[1]._replace(midway=False)]]
    return sum(simulated[result.fingerprint][0]
               for result in by_fault.values() if result.fingerprint in simulated), new_cases


def _base_cause(cause: str) -> str:
    return cause.partition(":")[0]


def _build_findings(workers: _Workers, deadline: float, cases: Sequence[Case],
                    hazards: Sequence[verdict.Hazard]) -> list[ProofFinding]:
    """Return one finding for each cause, the worst first. Its first case serves as the example."""
    groups: dict[tuple[str, str, str], list[Case]] = {}
    for case in cases:
        groups.setdefault((case.flaw.severity, case.flaw.cause, case.flaw.only), []).append(case)
    all_advice = workers.run("remedies", deadline, workers.runner.advise,
                             [(group[0],) for group in groups.values()])
    findings = [ProofFinding(hazard.severity, hazard.cause, [], hazard.story, hazard.remedy,
                             hazard.depends_on) for hazard in hazards]
    for (severity, cause, _), group, case_advice in zip(groups, groups.values(), all_advice):
        case, advice = group[0], case_advice or Advice("", "")
        story = _describe_faults(case) + case.flaw.text + (f" {advice.until}" if advice.until
                                                           else "")
        first, *alike = [[str(fault) for fault in member.injected] for member in group]
        findings.append(ProofFinding(severity, cause, first, story, advice.remedy,
                                     _depends_on(case), alike))
    return sorted(findings,
                  key=lambda finding: (_SEVERITIES.index(finding.severity), len(finding.fault)))


def _describe_faults(case: Case) -> str:
    """Return the first sentence of a finding, which describes the faults."""
    if not case.injected:
        return ""
    first, name = case.injected[0].story, case.injected[0].target
    if not name or not first.startswith(name):      # do not capitalize a name
        first = first[0].upper() + first[1:]
    if len(case.injected) == 1:
        return f"{first}. "
    return f"{first}; {'during the failover' if case.injected[1].midway else 'later'} " \
        f"{case.injected[1].story}. "


def _depends_on(case: Case) -> str:
    """Return the condition outside the configuration that a case depends on, or ""."""
    return "the BMCs have no separate power supply" \
        if any(fault.kind == "power+bmc" for fault in case.injected) else case.flaw.depends_on


def _assumptions(configuration: ProvedConfiguration, start: World) -> list[str]:
    """Return the assumptions that the proof makes.

    start: the cluster before the faults.
    """
    running: dict[str, set[str]] = {}
    for name, node in start.active:
        resource = configuration.resource(name)
        if not resource.cloned and not resource.internal:
            running.setdefault(node, set()).add(resource.top)
    assumptions = [f"before each fault {node} runs {join_names(sorted(names))}"
                   for node, names in sorted(running.items())]
    if not configuration.quorum.known and len(configuration.nodes) == 2:
        votes = "has a quorum device" if configuration.quorum.device_votes else "sets two_node: 1"
        assumptions.append(f"corosync.conf {votes} (--corosync FILE reads it)")
    if configuration.watchdog_nodes or configuration.sbd_disks:
        assumptions.append("each watchdog resets its node in time (the watchdog of a paused "
                           "virtual machine does not)")
    if configuration.devices:
        assumptions.append("each fence device powers off the right node (only a real fencing "
                           "test shows that)")
    cycling = [device.name for device in configuration.devices
               if device.parameters.get("method") == "cycle"]
    if cycling:
        assumptions.append(f"a node is off as soon as {join_names(cycling)} "
                           f"{'report' if len(cycling) > 1 else 'reports'} success, which "
                           "method=cycle does not check, unlike method=onoff")
    if any(resource.holds_data for resource in configuration.resources.values()):
        assumptions.append("all nodes reach the same data, and each replica is up to date")
    return assumptions


class _Workers:
    """A pool of simulation threads. They spend most of their time waiting for the scheduler.

    missed_deadline: True if a task missed the deadline.
    """

    def __init__(self, configuration: ProvedConfiguration, now: int, progress: Progress) -> None:
        self._scheduler = Scheduler(Children())
        self.runner = FaultRunner(configuration, self._scheduler, now)
        self._progress = progress
        self._pool = ThreadPoolExecutor(len(os.sched_getaffinity(0)))
        self.missed_deadline = False

    def __enter__(self) -> _Workers:
        return self

    def __exit__(self, *_: object) -> None:
        self._scheduler.deadline = 0.0      # after an interruption, end the running tasks quickly
        self._pool.shutdown(wait=True, cancel_futures=True)

    def run(self, title: str, deadline: float, function: Callable[..., Result],
            tasks: Sequence[Sequence[Any]]) -> list[Result | None]:
        """Call the function with the arguments of each task, and return the results.

        The result of a task that missed the deadline is None.

        title: the text for the progress line.

        Raises SchedulerFailed.
        """
        self._scheduler.deadline = deadline

        def call(arguments: Sequence[Any]) -> Result | None:
            try:
                return function(*arguments)
            except OutOfTime:
                return None

        futures = [self._pool.submit(call, task) for task in tasks]
        pending = set(futures)
        try:
            while pending:
                self._progress(f"{title}: {len(tasks) - len(pending)} of {len(tasks)}")
                done, pending = wait(pending, PROGRESS_INTERVAL, FIRST_EXCEPTION)
                for future in done:
                    future.result()
        finally:
            self._progress("")
        results = [future.result() for future in futures]
        self.missed_deadline = self.missed_deadline or None in results
        return results
