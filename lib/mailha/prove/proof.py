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
from mailha.common.errors import listed
from mailha.node.commands import Children
from mailha.prove import faults, rules, verdict
from mailha.prove.accepted import Accepted, FindingSelection, KnownFlaws
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.fault_runner import Advice, After, Case, Player
from mailha.prove.faults import Fault
from mailha.prove.scheduler import OutOfTime, Scheduler, SchedulerFailed
from mailha.prove.world import World

LIMIT = 300.0
"""Seconds after which no further fault is simulated."""

Progress = Callable[[str], None]
"""Called with the work that is under way and how far it is; with "" when that has ended."""

TICK = 0.5
"""Seconds between two reports of progress."""

Result = TypeVar("Result")

_SEVERITIES = (verdict.DATA, verdict.SERVICE, verdict.HINT)


@dataclass
class ProofFinding:
    """One thing that was found, told once however many faults lead to it.

    severity: "data", "service" or "hint". cause: a word for scripts. fault: the faults one after
    the other, empty for what the configuration alone shows. story: what happens. remedy: what
    prevents it, or what to do; played, where it is a change of the configuration. depends_on: a
    fact outside the configuration without which it is no flaw. alike: what else leads to the same.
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
    """What a proof has found.

    single, double: how many faults were simulated; of double ones those count that are equal to a
    simulated one. played: the single ones. starts: whether anything runs as long as all is well.
    hurt: how many single faults end without something that users had. missed: why some were not
    simulated, "" if all were. severities: of all that was found, also of what is left out.
    accepted, unused: the names that have left something out, and those that have not. known: how
    much was left out because another configuration has it, too.
    """

    single: int = 0
    double: int = 0
    starts: bool = True
    hurt: int = 0
    seconds: float = 0.0
    missed: str = ""
    findings: list[ProofFinding] = field(default_factory=list)
    assumed: list[str] = field(default_factory=list)
    played: list[str] = field(default_factory=list)
    severities: set[str] = field(default_factory=set)
    accepted: list[str] = field(default_factory=list)
    unused: list[str] = field(default_factory=list)
    known: int = 0

    @property
    def counter_examples(self) -> list[ProofFinding]:
        """All but the hints."""
        return [each for each in self.findings if each.severity != verdict.HINT]

    def document(self, pacemaker: str) -> dict[str, Any]:
        """Return the report for JSON."""
        return {"pacemaker": pacemaker, "faults": {"single": self.single, "double": self.double},
                "findings": [asdict(each) for each in self.findings], "assumed": self.assumed,
                "accepted": self.accepted, "unused": self.unused, "known": self.known,
                "missed": self.missed, "seconds": round(self.seconds, 1)}


def prove(cib: Element, quorum: Quorum | None = None, *, double: bool = False, bmc_power: str = "",
          limit: float = LIMIT, progress: Progress = lambda text: None,
          accepted: Sequence[Accepted] = (), than: Element | None = None) -> Proof:
    """Simulate every single fault of a configuration, and with `double` every pair of them.

    cib: from mailha.prove.reading; it is changed. quorum: from mailha.cluster.quorum. bmc_power:
    whether controllers keep their power when their nodes lose it: "own", "shared", "" if unknown.
    limit: seconds for the faults; to look for remedies may take as long again. accepted: what is
    left out. than: another configuration, whose flaws are left out, too. Raises CannotBePlayed and
    SchedulerFailed, Invalid for accepted names that there are not.
    """
    began = time.monotonic()
    quorum = quorum or Quorum()
    examine = functools.partial(_examine, limit=limit, double=double, bmc_power=bmc_power)
    # All that can be refused is refused before the first simulation.
    configuration = ProvedConfiguration(cib, quorum)
    selection = FindingSelection(configuration, accepted)
    if than is not None:
        older = ProvedConfiguration(than, quorum)
        with _Workers(older, int(time.time()), progress) as workers:
            _, cases, hazards = examine(workers, older)
        selection.known = KnownFlaws(older, [*cases, *hazards])
    with _Workers(configuration, int(time.time()), progress) as workers:
        report, cases, hazards = examine(workers, configuration)
        report.findings = _findings(workers, time.monotonic() + limit,
                                    list(filter(selection.tells, cases)),
                                    list(filter(selection.tells, hazards)))
    report.accepted = sorted(map(str, selection.used))
    report.unused = sorted(map(str, {*accepted} - selection.used))
    report.known = selection.dropped
    report.seconds = time.monotonic() - began
    return report


def _examine(workers: _Workers, configuration: ProvedConfiguration, *, limit: float, double: bool,
             bmc_power: str) -> tuple[Proof, list[Case], list[verdict.Hazard]]:
    """Simulate the faults, and return a report without findings, and what was found."""
    deadline = time.monotonic() + limit
    start = workers.run("starting the cluster", deadline, workers.player.begin, [()])[0]
    if start is None:
        raise SchedulerFailed(f"{limit:g} s are not even enough to start everything",
                              remedy="give it more time")
    singles = list(faults.singles(configuration, start.world, bmc_power))
    after = workers.run("single failures", deadline, workers.player.single,
                        [(fault,) for fault in singles])
    known: dict[Fault, After] = {fault: each for fault, each in zip(singles, after) if each}
    report = Proof(len(known), starts=bool(start.world.serving(configuration)),
                   played=list(map(str, known)))
    cases = [case for each in known.values() for case in each.cases]
    report.hurt = len({case.struck for case in cases if case.flaw.hurts})
    if double:
        report.double, more = _doubles(workers, deadline, start, singles, known)
        cases += more
    if workers.late:
        report.missed = f"after {limit:.0f} s not all failures had been simulated"
    report.assumed = [*configuration.assumed, *_assumed(configuration, start.world)]
    hazards = list(rules.check(configuration, start.world, workers.player.ignored()))
    if any(each.cause == verdict.NO_DEVICE for each in hazards):    # that is why
        cases = [each for each in cases
                 if each.flaw.cause not in (verdict.UNFENCED, verdict.HOSTAGE)]
    cases += start.cases
    report.severities = {case.flaw.severity for case in cases} | {each.severity for each in hazards}
    return report, cases, hazards


def trace(cib: Element, quorum: Quorum, struck: Sequence[Fault],
          progress: Progress = lambda text: None) -> list[tuple[str, list[str]]]:
    """Return for each of these faults what it is, and step by step what happens after it.

    Raises CannotBePlayed and SchedulerFailed, errors.Failed for what is not in the configuration.
    """
    configuration = ProvedConfiguration(cib, quorum)
    for fault in struck:
        known = configuration.places if fault.kind in faults.NODES \
            else [*configuration.resources]
        if fault.what and fault.what.partition(":")[0] not in known \
                or fault.node and fault.node not in configuration.places:
            raise errors.Failed(f"{fault}: there is no such node or resource",
                                remedy=f"there are {', '.join(known)}")
    with _Workers(configuration, int(time.time()), progress) as workers:
        return workers.run("tracing", math.inf, workers.player.trace, [(struck,)])[0] or []


def _doubles(workers: _Workers, deadline: float, start: After, singles: Sequence[Fault],
             known: dict[Fault, After]) -> tuple[int, list[Case]]:
    """Return how many double faults are proved, and those that lead to what neither half does.

    Of first faults that leave the same behind only one is simulated.
    """
    firsts: dict[object, Fault] = {}
    singles = [fault for fault in singles if fault.kind != "blackout"]      # which ends all others
    for fault, after in known.items():
        if fault in singles and after.mark != start.mark and not after.world.doubled:
            firsts[after.mark] = fault      # of a group the last member, before which most starts
    results = workers.run("double failures", deadline, workers.player.doubles, [
        (fault, known[fault].world, singles) for fault in firsts.values()])
    played = {mark: result for mark, result in zip(firsts, results) if result}
    played[start.mark] = len(singles), []
    causes = {fault: {_kind(case.flaw.cause) for case in after.cases}
              for fault, after in known.items()}
    new = [case for _, cases in played.values() for case in cases if _kind(case.flaw.cause)
           not in causes[case.struck[0]] | causes[case.struck[1]._replace(midway=False)]]
    return sum(played[after.mark][0] for after in known.values() if after.mark in played), new


def _kind(cause: str) -> str:
    return cause.partition(":")[0]


def _findings(workers: _Workers, deadline: float, cases: Sequence[Case],
              looked: Sequence[verdict.Hazard]) -> list[ProofFinding]:
    """Return each cause once, with the first of its cases and what helps, the worst first."""
    groups: dict[tuple[str, str, str], list[Case]] = {}
    for case in cases:
        groups.setdefault((case.flaw.severity, case.flaw.cause, case.flaw.only), []).append(case)
    advice = workers.run("remedies", deadline, workers.player.advise,
                         [(group[0],) for group in groups.values()])
    found = [ProofFinding(each.severity, each.cause, [], each.story, each.remedy, each.depends_on)
             for each in looked]
    for (severity, cause, _), group, found_help in zip(groups, groups.values(), advice):
        case, help_ = group[0], found_help or Advice("", "")
        found.append(ProofFinding(severity, cause, [str(fault) for fault in case.struck],
                                  _opening(case) + case.flaw.text
                                  + (f" {help_.until}" if help_.until else ""), help_.remedy,
                                  _depends_on(case), [[str(fault) for fault in other.struck]
                                                      for other in group[1:]]))
    return sorted(found, key=lambda each: (_SEVERITIES.index(each.severity), len(each.fault)))


def _opening(case: Case) -> str:
    """Return what happens, as the beginning of a story."""
    if not case.struck:
        return ""
    first, name = case.struck[0].story, case.struck[0].what
    if not name or not first.startswith(name):      # names are written as they are
        first = first[0].upper() + first[1:]
    if len(case.struck) == 1:
        return f"{first}. "
    return f"{first}; {'in the middle of the changeover' if case.struck[1].midway else 'later'} " \
        f"{case.struck[1].story}. "


def _depends_on(case: Case) -> str:
    """Return the fact outside the configuration on which a case rests."""
    return "the BMCs have no power of their own" \
        if any(fault.kind == "power+bmc" for fault in case.struck) else case.flaw.depends_on


def _assumed(configuration: ProvedConfiguration, start: World) -> list[str]:
    """Return what every proof takes for granted. start: before the faults."""
    has: dict[str, set[str]] = {}
    for name, node in start.active:
        resource = configuration.resource(name)
        if not resource.cloned and not resource.internal:
            has.setdefault(node, set()).add(resource.top)
    found = [f"before each fault {node} has {listed(sorted(names))}"
             for node, names in sorted(has.items())]
    if not configuration.quorum.known and len(configuration.nodes) == 2:
        votes = "has a quorum device" if configuration.quorum.device_votes else "says two_node: 1"
        found.append(f"corosync.conf {votes} (--corosync FILE reads it)")
    if configuration.watched or configuration.sbd_disks:
        found.append("each watchdog resets its node in time, which that of a paused virtual "
                     "machine does not")
    if configuration.devices:
        found.append("each fence device kills the node that it names: only firing it shows that")
    cycling = [each.name for each in configuration.devices
               if each.parameters.get("method") == "cycle"]
    if cycling:
        found.append(f"a node is off as soon as {listed(cycling)} "
                     f"{'report' if len(cycling) > 1 else 'reports'} success, which method=cycle "
                     "does not check, unlike method=onoff")
    if any(each.holds_data for each in configuration.resources.values()):
        found.append("all nodes reach the same data, and each replica is up to date")
    return found


class _Workers:
    """Threads that simulate. Most of their time they wait for Pacemaker's scheduler.

    late: whether there was no time for some task.
    """

    def __init__(self, configuration: ProvedConfiguration, now: int, progress: Progress) -> None:
        self._scheduler = Scheduler(Children())
        self.player = Player(configuration, self._scheduler, now)
        self._progress = progress
        self._pool = ThreadPoolExecutor(len(os.sched_getaffinity(0)))
        self.late = False

    def __enter__(self) -> _Workers:
        return self

    def __exit__(self, *_: object) -> None:
        self._scheduler.deadline = 0.0      # whoever was interrupted does not want to wait
        self._pool.shutdown(wait=True, cancel_futures=True)

    def run(self, title: str, deadline: float, function: Callable[..., Result],
            tasks: Sequence[Sequence[Any]]) -> list[Result | None]:
        """Return the result of the function for the arguments of each task.

        It is None for those that had no time until the deadline. title: for the progress.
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
                done, pending = wait(pending, TICK, FIRST_EXCEPTION)
                for future in done:
                    future.result()
        finally:
            self._progress("")
        results = [future.result() for future in futures]
        self.late = self.late or None in results
        return results
