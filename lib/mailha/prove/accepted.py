# SPDX-License-Identifier: GPL-2.0-or-later
"""Which findings are left out: those that are accepted, and those that are no news."""

from __future__ import annotations

from typing import AbstractSet, Collection, Iterable, NamedTuple

from mailha.agent.values import Invalid
from mailha.prove import faults, verdict
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.fault_runner import Case
from mailha.prove.verdict import Hazard


class Accepted(NamedTuple):
    """A cause that somebody accepts, everywhere or for one node or resource only."""

    cause: str
    about: str = ""

    def __str__(self) -> str:
        return f"{self.cause}:{self.about}" if self.about else self.cause


def parse(text: str) -> Accepted:
    """Return what is written so ("unwatched", "unwatched:address"). Raises Invalid."""
    cause, _, about = text.partition(":")
    if cause not in verdict.CAUSES:
        raise Invalid(f"--ignore: '{cause}' is not one of {', '.join(verdict.CAUSES)}")
    kind, _, rest = about.partition(":")
    if cause == verdict.AWAY and kind in faults.KINDS:
        return Accepted(f"{cause}:{kind}", rest)
    return Accepted(cause, about)


class FindingSelection:
    """What is to be told of a configuration.

    accepted: what is left out. known: the flaws of another configuration, which are no news here.
    used: what has left anything out. dropped: how much was no news. Raises Invalid for the name of
    something that is not in the configuration.
    """

    def __init__(self, configuration: ProvedConfiguration, accepted: Collection[Accepted]) -> None:
        self._tops = {each.name: each.top for each in configuration.resources.values()}
        names = {*configuration.places, *self._tops, *self._tops.values()}
        for each in accepted:
            if each.about and each.about not in names:
                raise Invalid(f"--ignore {each}: there is no {each.about} in the configuration")
        self._accepted = accepted
        self.known: KnownFlaws | None = None
        self.used: set[Accepted] = set()
        self.dropped = 0

    def tells(self, finding: Case | Hazard) -> bool:
        """Return whether a finding is to be told, and note why if it is not."""
        cause, subjects = _subjects(finding)
        fitting = {each for each in self._accepted
                   if cause == each.cause or cause.startswith(f"{each.cause}:")}
        for about in subjects:
            names = [{"", name, self._tops.get(name, "")} for name in about] or [{""}]
            by = {each for each in fitting if any(each.about in known for known in names)}
            if all({each.about for each in by} & known for known in names):
                self.used |= by
                return False
        if self.known is not None and self.known.has(finding):
            self.dropped += 1
            return False
        return True


class KnownFlaws:
    """The flaws of another configuration, with which a new one is compared."""

    def __init__(self, configuration: ProvedConfiguration, findings: Iterable[Case | Hazard]
                 ) -> None:
        self._names = set(configuration.resources)
        self._about: dict[object, set[str]] = {}
        for each in findings:
            kind, about = _flaw(each)
            self._about.setdefault(kind, set()).update(about)

    def has(self, finding: Case | Hazard) -> bool:
        """Tell whether the other configuration has the same flaw.

        What is new there may share it; it is worse where something else suffers that was there.
        """
        kind, about = _flaw(finding)
        old = about & self._names
        return kind in self._about and old <= self._about[kind] and bool(old or not about)


def _flaw(finding: Case | Hazard) -> tuple[object, AbstractSet[str]]:
    """Return what two configurations have in common that have the same flaw, and what it is about.

    The node does not count: which of them has the service before the fault is chance.
    """
    if isinstance(finding, Hazard):
        return (finding.severity, finding.cause, finding.about or finding.story), finding.about
    struck = tuple((fault.kind, fault.what if fault.node else "") for fault in finding.struck)
    return (finding.flaw.severity, finding.flaw.cause, struck), finding.flaw.about


def _subjects(finding: Case | Hazard) -> tuple[str, list[Collection[str]]]:
    """Return the cause of a finding, and what it is about: what was hit, and what is lost by it."""
    if isinstance(finding, Hazard):
        return finding.cause, [finding.about]
    hit = {fault.what.partition(":")[0] for fault in finding.struck[-1:]}
    return finding.flaw.cause, [hit, finding.flaw.about]
