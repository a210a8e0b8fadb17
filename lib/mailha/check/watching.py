# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about the timer's settings: would an alert leave from either node?"""

from __future__ import annotations

import hashlib
import os
from dataclasses import dataclass, field
from typing import Iterator, Mapping

from mailha import errors
from mailha.alerts import delivery
from mailha.check.finding import WARNING, Finding
from mailha.node.machine import Machine
from mailha.site import history, watching
from mailha.site.history import Failover

SETTINGS = "watch-settings"


@dataclass
class WatchFacts:
    """What a node says about its timer.

    faults: reason and remedy of each setting that cannot work. digest: of the settings that must
    be equal on both nodes, without the secrets; "" from a release without them. drill, failover:
    see mailha.site.history.
    """

    faults: list[list[str]] = field(default_factory=list)
    digest: str = ""
    drill: float | None = None
    failover: Failover | None = None


def collect(machine: Machine) -> WatchFacts:
    """Return what this node says."""
    settings, faults = watching.read(machine)
    directory = os.path.dirname(settings.prometheus_file)
    if settings.prometheus_file and not (os.path.isabs(directory)
                                         and machine.files.exists(directory)):
        faults.append(errors.Failed(f"prometheus-file in {watching.FILE} is in no directory that "
                                    "exists", remedy="name the one that node_exporter reads"))
    public = f"{delivery.describe(settings)} {settings.test_mailbox} {sorted(settings.ignored)}"
    return WatchFacts([[fault.reason, fault.remedy]
                       for fault in (*faults, *delivery.problems(settings))],
                      hashlib.sha256(public.encode()).hexdigest()[:16],
                      history.last_drill(machine), history.last_failover(machine))


def examine(facts: Mapping[str, WatchFacts]) -> Iterator[Finding]:
    """Yield settings that cannot work, or that differ. facts: by node."""
    for node, said in facts.items():
        for reason, remedy in said.faults:
            yield Finding(SETTINGS, WARNING, reason, "The timer cannot use this setting.",
                          remedy or f"correct {watching.FILE}", node)
    if len({said.digest for said in facts.values() if said.digest}) > 1:
        yield Finding("watch-differs", WARNING, f"{watching.FILE} differs between "
                      f"{' and '.join(facts)}", "After a failover, alerts may not be sent.",
                      "copy the right one to the other node; then: mailha alert test")
