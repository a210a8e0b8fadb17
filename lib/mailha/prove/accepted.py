# SPDX-License-Identifier: GPL-2.0-or-later
"""Select the findings to report.

A finding is omitted if the administrator accepts it with --ignore, or if the baseline (an older
configuration, given with --baseline) has it too.
"""

from __future__ import annotations

from typing import AbstractSet, Collection, Iterable, NamedTuple

from mailha.agent.values import Invalid
from mailha.prove import faults, verdict
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.fault_runner import Case
from mailha.prove.verdict import Hazard


class Accepted(NamedTuple):
    """A cause that the administrator accepts, everywhere or only for one node or resource."""

    cause: str
    about: str = ""

    def __str__(self) -> str:
        return f"{self.cause}:{self.about}" if self.about else self.cause


def parse(text: str) -> Accepted:
    """Parse an --ignore value ("unwatched", "unwatched:address"). Raises Invalid."""
    cause, _, about = text.partition(":")
    if cause not in verdict.CAUSES:
        raise Invalid(f"--ignore: '{cause}' is not one of {', '.join(verdict.CAUSES)}")
    kind, _, rest = about.partition(":")
    if cause == verdict.AWAY and kind in faults.KINDS:
        return Accepted(f"{cause}:{kind}", rest)
    return Accepted(cause, about)


class FindingSelection:
    """Decides which of a configuration's findings are reported.

    accepted: the findings to omit.
    baseline: the flaws of another configuration, which are also omitted.
    used: the accepted entries that matched a finding.
    dropped: the number of findings that were omitted because they are in the baseline.

    Raises Invalid if an accepted entry names something that is not in the configuration.
    """

    def __init__(self, configuration: ProvedConfiguration, accepted: Collection[Accepted]) -> None:
        self._top_by_resource = {resource.name: resource.top
                                 for resource in configuration.resources.values()}
        names = {*configuration.all_nodes, *self._top_by_resource, *self._top_by_resource.values()}
        for entry in accepted:
            if entry.about and entry.about not in names:
                raise Invalid(f"--ignore {entry}: there is no {entry.about} in the configuration")
        self._accepted = accepted
        self.baseline: BaselineFlaws | None = None
        self.used: set[Accepted] = set()
        self.dropped = 0

    def should_report(self, finding: Case | Hazard) -> bool:
        """Return True if a finding must be reported. Otherwise record why it is omitted."""
        cause, subjects = _subjects(finding)
        same_cause = {entry for entry in self._accepted
                      if cause == entry.cause or cause.startswith(f"{entry.cause}:")}
        for about in subjects:
            names = [{"", name, self._top_by_resource.get(name, "")} for name in about] or [{""}]
            matching = {entry for entry in same_cause
                        if any(entry.about in aliases for aliases in names)}
            if all({entry.about for entry in matching} & aliases for aliases in names):
                self.used |= matching
                return False
        if self.baseline is not None and self.baseline.has(finding):
            self.dropped += 1
            return False
        return True


class BaselineFlaws:
    """The flaws of the baseline, the configuration that a new one is compared with."""

    def __init__(self, configuration: ProvedConfiguration, findings: Iterable[Case | Hazard]
                 ) -> None:
        self._resource_names = set(configuration.resources)
        self._affected_by_key: dict[object, set[str]] = {}
        for finding in findings:
            key, affected = _comparison_key(finding)
            self._affected_by_key.setdefault(key, set()).update(affected)

    def has(self, finding: Case | Hazard) -> bool:
        """Return True if the baseline has the same flaw.

        A flaw that also affects newly added resources is still the same flaw. It counts as new if
        it affects only new resources, or a resource that it did not affect in the baseline.
        """
        key, affected = _comparison_key(finding)
        affected_in_both = affected & self._resource_names
        return key in self._affected_by_key and affected_in_both <= self._affected_by_key[key] \
            and bool(affected_in_both or not affected)


def _comparison_key(finding: Case | Hazard) -> tuple[object, AbstractSet[str]]:
    """Return a key that identifies a flaw across configurations, and the affected resources.

    The key omits the node, because it is arbitrary which node is active before the fault.
    """
    if isinstance(finding, Hazard):
        return (finding.severity, finding.cause, finding.about or finding.story), finding.about
    injected = tuple((fault.kind, fault.target if fault.node else "") for fault in finding.injected)
    return (finding.flaw.severity, finding.flaw.cause, injected), finding.flaw.about


def _subjects(finding: Case | Hazard) -> tuple[str, list[Collection[str]]]:
    """Return the cause of a finding, and the sets of names by which --ignore can accept it.

    One set holds the target of the last fault, the other the affected resources. The finding is
    accepted if --ignore covers all names of either set.
    """
    if isinstance(finding, Hazard):
        return finding.cause, [finding.about]
    targets = {fault.target.partition(":")[0] for fault in finding.injected[-1:]}
    return finding.flaw.cause, [targets, finding.flaw.about]
