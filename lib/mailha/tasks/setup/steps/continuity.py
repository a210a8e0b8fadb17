# SPDX-License-Identifier: GPL-2.0-or-later
"""Verify that each unit that ran on the single server also runs in the cluster.

The rehearsal fails if an agent leaves out a unit that its product has claimed. Jobs and services
without a socket first run after the commit, so a missing one only causes a warning then.
"""

from __future__ import annotations

import shlex
from typing import Collection, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import Node
from mailha.pair.waiting import wait_until
from mailha.products.catalog import PRODUCTS
from mailha.services import records
from mailha.services.contents import Contents, SiteUnit
from mailha.site.model.model import Pair
from mailha.site.observe import observation
from mailha.steps import cluster, units
from mailha.steps.step import Step

START_TIMEOUT = 90.0
"""Seconds to wait for the last units. The cluster starts the jobs after the mail services."""

_STOPPED_WITH = ("RequiredBy", "BoundBy", "ConsistsOf")
"""The properties of a unit that name the units which systemd stops together with it."""


def running_units(node: Node, listed: Contents) -> list[str]:
    """Return the running units that the stop of the site will stop, and that must come back."""
    names = [unit.name for unit in listed.units]
    dependents: set[str] = set()
    for values in units.properties(node, names, *_STOPPED_WITH).values():
        for relation in _STOPPED_WITH:
            dependents.update(values.get(relation, "").split())
    candidates = [unit.name for unit in listed.units if not _is_wrapper(unit)]
    candidates += [name for name in sorted(dependents - set(names)) if name.endswith(".service")]
    running = []
    wanted = ("ActiveState", "TriggeredBy", "Transient")
    for name, values in units.properties(node, candidates, *wanted).items():
        # A job that is at work is "activating", or has a timer. A service with a socket unit may
        # exit when it is idle. The timer and the socket are verified instead.
        is_temporary = values.get("TriggeredBy") or values.get("Transient") == "yes"
        if values.get("ActiveState") in ("active", "reloading") and not is_temporary:
            running.append(name)
    return running


def _is_wrapper(unit: SiteUnit) -> bool:
    """Return True for a unit without a process, whose service an agent runs in another unit."""
    if unit.part or unit.daemon:
        return False
    return any(unit.name in product.service_units for product in PRODUCTS)


@remote
def _recorded_units(machine: Machine, resources: Sequence[str]) -> list[str]:
    """Return the units that these resources run. An optional one may have failed."""
    names = []
    for resource in resources:
        if group := records.read(machine, resource):
            names += [service.unit for service in group.services]
    return names


def _stopped(node: Node, names: Collection[str]) -> dict[str, dict[str, str]]:
    """Return the state of those units that are neither running nor starting."""
    return {
        name: values
        for name, values in units.properties(node, names, "ActiveState", "SubState").items()
        if values["ActiveState"] in ("inactive", "failed") or "auto-restart" in values["SubState"]
    }


def require_started_by_agents(node: Node, listed: Contents, ran: Collection[str]) -> None:
    """Raise errors.Failed if a product's agent has left out a unit in the rehearsal.

    ran: the result of running_units(). Units that listen have a test of their own.
    """
    names = []
    for unit in listed.units:
        is_prepared = any(unit.name in product.prepares for product in PRODUCTS)
        if unit.name in ran and not unit.listens and (is_prepared or not unit.part):
            names.append(unit.name)
    for name in _stopped(node, names):
        if name not in node.call(_recorded_units, resources=sorted({*listed.guarded.values()})):
            raise errors.Failed(
                f"{name} ran on the single server, but is not running on {node.name}",
                remedy=f"'systemctl status {shlex.quote(name)}' there shows why; correct that, or "
                "stop and disable the unit if the site does not need it",
            )


class VerifyUnits(Step):
    """Name each unit that ran before, and that the cluster has not brought back.

    ran: the result of running_units(). It is empty if the migration was resumed after the commit.
    """

    title = "verify that each service and job is running again"

    def __init__(self, pair: Pair, ran: Sequence[str]) -> None:
        super().__init__(pair.active)
        self._pair = pair
        self._ran = ran

    def done(self) -> bool:
        """Return False: the step can be repeated."""
        return False

    def apply(self) -> str:
        """Start the machine's services that have stopped with the site, and return warnings."""
        pair, listed = self._pair, self._pair.site.contents
        ran = self._ran or [unit.name for unit in listed.units if unit.daemon]
        own = [name for name in ran if name not in listed.guarded]
        node = pair.active
        if cluster.serving_node(node, pair.site) == pair.standby.name:
            node = pair.standby
        else:
            units.start(node, own)

        def is_decided() -> bool:
            return all(state == "failed" for state in _missing(node, listed, ran).values())

        wait_until(START_TIMEOUT, is_decided)
        remarks = [
            f"warning: {name} ran before setup, but is not running on {node.name}; see "
            f"'systemctl status {shlex.quote(name)}' there"
            for name in _missing(node, listed, ran)
        ]
        remarks += [
            f"warning: {name} belongs to the machine, but systemd stops it whenever the site "
            "stops; remove its dependency on the site's units"
            for name in own
        ]
        return "\n".join(remarks)


def _missing(node: Node, listed: Contents, ran: Collection[str]) -> dict[str, str]:
    """Return the state of each stopped unit, unless another unit serves its sockets now."""
    missing = {name: values["ActiveState"] for name, values in _stopped(node, ran).items()}
    if missing:
        sockets = set().union(*node.call(observation.listeners).values())
        for unit in listed.units:
            if sockets.intersection(unit.listens):
                missing.pop(unit.name, None)
    return missing


class StartUnits(Step):
    """Start units of the site on the active node of a running pair."""

    def __init__(self, node: Node, names: Sequence[str]) -> None:
        super().__init__(node)
        self._names = names
        self.title = f"start {errors.join_names(list(names))}"

    def done(self) -> bool:
        """Return True if each unit is active."""
        return not _stopped(self.node, self._names)

    def apply(self) -> str:
        """Start the units, and return a warning for each one that fails."""
        return "\n".join(
            f"warning: {name} failed to start; see 'journalctl -u {shlex.quote(name)}'"
            for name in self._names
            if units.start(self.node, [name])
        )
