# SPDX-License-Identifier: GPL-2.0-or-later
"""Services that keep running after their resource has been deleted.

Pacemaker leaves them running in maintenance mode, or with stop-orphan-resources=false. The mail
then flows, and nothing else shows that no node would start them again.
"""

from __future__ import annotations

import shlex
from typing import Iterator

from mailha.check.cluster import Situation
from mailha.cluster.cib import Cib, all_resources, find
from mailha.common.errors import join_names
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node.machine import Machine
from mailha.services import contents, records


def collect(machine: Machine, cib: Cib) -> dict[str, list[str]]:
    """Return the running units of each deleted resource. Raises errors.Failed."""
    if machine.files.exists(contents.REHEARSAL):
        return {}
    # A renamed site-services resource keeps the record that has its name in the site list.
    of_site = tuple(
        contents.Contents().resource(resource.value("part") or contents.SERVICES)
        for resource in all_resources(cib)
        if resource.agent == contents.SERVICES_AGENT
    )
    units: dict[str, list[str]] = {}
    for name, service in records.services_of_others(machine, ""):
        is_deleted = find(cib, name) is None and not name.endswith(of_site)
        if is_deleted and records.is_running(machine, service):
            units.setdefault(name, []).append(service.unit)
    return units


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a finding for each deleted resource."""
    for node, facts in situation.facts.items():
        for name, units in facts.orphans.items():
            # The finding names no node, because a switchover away from it is no remedy.
            yield Finding(
                catalog.RUNS_OUTSIDE,
                WARNING,
                f"the cluster no longer has '{name}', but {node} still runs {join_names(units)}",
                "After a failover, these services are missing. A switchover unmounts their disk.",
                f"create the resource again; or on {node}: systemctl stop {shlex.join(units)}",
            )
