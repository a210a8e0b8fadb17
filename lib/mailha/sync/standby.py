# SPDX-License-Identifier: GPL-2.0-or-later
"""Decide whether the standby may have an old configuration, for an MTA that runs on both nodes.

In a cluster made by hand, such an MTA accepts and rejects mail without any start by the cluster.
So mailha-deferral.service runs as long as the node has one, and keeps asking. Only a recent
comparison, or the mark of a running sender, proves that the node has missed nothing.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Callable

from mailha.cluster import boot, cib, pacemaker
from mailha.cluster.stonith import COROSYNC
from mailha.common import errors
from mailha.node.cgroups import default_path
from mailha.node.deliveries import EXIM_UNITS
from mailha.node.machine import Machine
from mailha.services import contents, guards
from mailha.sync import cluster, deferral, freshness, sent_mark
from mailha.sync.hooks import RELOAD
from mailha.sync.manifest import Manifest
from mailha.sync.places import STATE_DIRECTORY, SyncPlaces

MTA_UNITS = ("postfix.service", "postfix@-.service", *EXIM_UNITS)

POLL_INTERVAL = 1.0
"""Seconds between two checks. The pause is longer after a check that had to ask Pacemaker more."""

SLOW_POLL_INTERVAL = 5.0

TIMEOUT = 5.0


def start_watch(machine: Machine, warn: Callable[[str], None]) -> None:
    """Start the unit if an MTA runs outside the cluster. A failure is a warning."""
    try:
        if not _is_made_by_hand(machine) or not _is_mta_running(machine):
            return
        if not machine.cgroups.populated(default_path(deferral.UNIT)):
            machine.systemd.start(deferral.UNIT, timeout=TIMEOUT)
    except errors.MailhaError as error:
        warn(f"the standby may reject mail for newer users: {error.reason}")


def _is_made_by_hand(machine: Machine) -> bool:
    """Return True if this node is in a cluster that runs neither a whole site nor the MTA."""
    if machine.files.exists(contents.FILE) or not machine.files.exists(COROSYNC):
        return False
    return not any(machine.files.exists(guards.path_of(unit)) for unit in MTA_UNITS)


def _is_mta_running(machine: Machine) -> bool:
    return any(machine.cgroups.populated(default_path(unit)) for unit in MTA_UNITS)


class StandbyWatch:
    """What this node knows about the resources that it receives.

    is_needed: True while an MTA runs outside the cluster, or starts at boot.
    is_in_doubt: True while that MTA may have an old configuration.
    """

    def __init__(self, machine: Machine) -> None:
        self.is_needed = False
        self.is_in_doubt = False
        self._machine = machine
        self._node = ""
        self._next_poll = 0.0
        self._sent_last: set[str] = set()
        self._removed: set[str] = set()

    def poll(self) -> None:
        """Update the attributes, if that is due. Raises errors.Failed."""
        if self._machine.clock.monotonic() < self._next_poll:
            return
        self._pause(POLL_INTERVAL)
        resources = self._resources()
        has_mta = bool(resources) and self._has_own_mta()
        self._removed.clear()
        self.is_in_doubt = has_mta and any(map(self._may_be_old, resources))
        self.is_needed = has_mta and not self._removed.issuperset(resources)

    def _pause(self, seconds: float) -> None:
        self._next_poll = self._machine.clock.monotonic() + seconds

    def _resources(self) -> list[str]:
        """Return the resources that this node has ever sent or received."""
        files = self._machine.files
        names = [name for name in files.names(STATE_DIRECTORY) if not name.startswith(".")]
        return [name for name in names if files.exists(SyncPlaces(name).state)]

    def _has_own_mta(self) -> bool:
        if not _is_made_by_hand(self._machine):
            return False
        if _is_mta_running(self._machine):
            return True
        self._pause(SLOW_POLL_INTERVAL)
        units = self._machine.systemd.units(MTA_UNITS, timeout=TIMEOUT)
        return any(unit.enabled == "enabled" for unit in units.values())

    def _may_be_old(self, resource: str) -> bool:
        places = SyncPlaces(resource)
        if self._machine.files.exists(places.settings):
            self._sent_last.add(resource)
            return False  # the start of the sender has decided; see mailha.sync.outdated
        age = freshness.stamp_age(self._machine, resource)
        if age <= freshness.MAX_AGE:
            self._sent_last.discard(resource)
            is_current = not self._is_overdue()
        else:
            self._pause(SLOW_POLL_INTERVAL)
            if not self._is_configured(resource):
                return False
            is_current = self._has_missed_nothing(resource, age)
        if is_current and self.is_in_doubt:
            return self._lacks_tables(places)
        return not is_current

    def _is_overdue(self) -> bool:
        """Return True if the sender cannot give a change to this node."""
        if not self._node:
            with suppress(errors.Failed):
                self._node = pacemaker.own_name(self._machine, TIMEOUT)
        if not self._node:
            return False  # Pacemaker is stopped here, so only the age of the comparison counts
        return freshness.backlog(self._machine, self._node) == freshness.OVERDUE

    def _is_configured(self, resource: str) -> bool:
        """Return False if the administrator has removed or disabled a resource."""
        try:
            configuration = boot.current_or_stored_cib(self._machine, TIMEOUT)
        except errors.Failed:
            return True
        if cib.find(configuration, resource) is None:
            self._removed.add(resource)
        return resource in [other.identifier for other in cluster.product_resources(configuration)]

    def _has_missed_nothing(self, resource: str, age: float) -> bool:
        """Return True if the cluster proves that. age: the seconds since the last comparison."""
        try:
            status = pacemaker.status(self._machine, TIMEOUT)
            self._node = self._node or pacemaker.own_name(self._machine, TIMEOUT)
        except errors.Failed:
            return False
        senders = [node for node in status.places.get(resource, ()) if node != self._node]
        if senders and senders[0] in status.online:
            self._sent_last.discard(resource)
            return sent_mark.sender_proves_current(self._machine, resource, senders[0])
        if resource in self._sent_last:
            return True
        is_failover = len(status.online) < len(status.nodes)
        return is_failover and age <= freshness.MAX_FAILOVER_TIME and not self._is_overdue()

    def _lacks_tables(self, places: SyncPlaces) -> bool:
        """Return True if a command such as postmap has yet to run for a received file."""
        return any(not hook.startswith(RELOAD) for hook in Manifest(self._machine, places).hooks)
