# SPDX-License-Identifier: GPL-2.0-or-later
"""The switchover: flush config-sync, move the mail services, and wait until config-sync is back.

`mailha switchover` consists of these steps. Maintenance, update, schedule and setup use them, too.
The move itself, and the way back after a failed start, is MailPlacement.move().
"""

from __future__ import annotations

from typing import Collection

from mailha.cluster import cib
from mailha.cluster.cib import all_resources
from mailha.cluster.pacemaker import DEGRADED, Failure
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.waiting import wait_until
from mailha.peering import ssh
from mailha.site.addresses import address_move
from mailha.site.model.mail_service import MailService
from mailha.site.model.model import SYNC
from mailha.status import routed
from mailha.status.gather import View
from mailha.steps.mail_flow import FlowStopped
from mailha.steps.placement import MailPlacement, MovedBack, describe, pending_switchover
from mailha.steps.roles import QUERY_TIMEOUT, ClusterStep
from mailha.steps.step import Step

PUSH_TIMEOUT = 120.0
"""Timeout for a config-sync comparison of the nodes, in seconds."""

SYNC_MONITOR_TIMEOUT = 90.0
"""How long to wait for the next monitor of config-sync, in seconds."""

CONFIG_SYNC = "config-sync"
"""The value of --ignore that lets a command start although the nodes' configurations differ."""


def switchover_steps(
    machine: Machine, view: View, target: str, ignored: Collection[str]
) -> list[Step]:
    """Return the steps of a switchover to the target node."""
    move = SwitchOverTo(machine, view.service, target)
    places = view.situation.status.places
    syncs = []
    for resource in all_resources(view.situation.cib):
        if resource.agent == SYNC and view.active in places.get(resource.identifier, ()):
            syncs.append(resource.identifier)
    if not syncs or view.active == target or CONFIG_SYNC in ignored:
        return [move]
    flush = FinishSync(machine, view.active or "", view.situation.here)
    # On a busy node, config-sync may still be connecting at its first monitor.
    waits = [WaitForSync(machine, sync) for sync in syncs]
    return [flush, move, *waits]


class FinishSync(ClusterStep):
    """Make config-sync on the active node send all pending changes to the standby."""

    title = "compare the configuration of the nodes with config-sync"

    def __init__(self, machine: Machine, active: str, local_name: str) -> None:
        super().__init__(machine)
        self._active = "" if active == local_name else active

    def done(self) -> bool:
        """Return False: the comparison always runs."""
        return False

    def apply(self) -> None:
        """Compare and send. Raises errors.Failed if the standby still lacks something."""
        try:
            if self._active:
                next(ssh.run_remote(self._machine, self._active, ssh.PUSH, PUSH_TIMEOUT), None)
            else:
                self.node.run(ssh.PUSH.split(), timeout=PUSH_TIMEOUT)
        except errors.Failed as error:
            raise errors.Failed(
                f"config-sync is behind: {error}",
                remedy=f"--ignore {CONFIG_SYNC} continues without it",
            ) from None


class SwitchOverTo(ClusterStep):
    """Switch over to a node. If the mail services cannot start there, they move back.

    They also move back if the provider does not route the address there.
    is_update: the old node may have older software, so the Safeguard decides on that return.
    """

    def __init__(
        self, machine: Machine, service: MailService, target: str, *, is_update: bool = False
    ) -> None:
        super().__init__(machine)
        self._is_update = is_update
        self.title = f"switch over to {target}"
        if service.has_buddies:
            self.title = f"switch {service.group} over to {target}"
        self._service = service
        self._target = target

    def done(self) -> bool:
        """Return True if the target is the active node, and the switchover left no constraint."""
        if self._service.node(self._status()) != self._target:
            return False
        return not pending_switchover(cib.read(self._machine, QUERY_TIMEOUT), self._service)

    def apply(self) -> str:
        """Switch over, and wait. Raises errors.Failed with the cause if the start fails."""
        placement = MailPlacement(self.node, self._service.server)
        if not any(member.agent == address_move.AGENT for member in self._service.members):
            return placement.move(self._target)
        origin = self._service.node(self._status())
        was_unreachable = any(address.is_unreachable for address in routed.read(self._machine))
        remark = placement.move(self._target)
        late = routed.wait_for_arrival(self._machine)
        if late is None:
            return remark
        reason = f"after {late.timeout:g} s, {late.problem}"
        remedy = f"see {address_move.output_file(late.resource)} on {self._target}"
        if was_unreachable or not origin or origin == self._target:
            raise errors.Failed(reason, remedy=remedy)
        if self._is_update:
            raise FlowStopped(reason, remedy=remedy)
        placement.move(origin)
        reason += f"; the mail services are running on {origin} again"
        if late := routed.wait_for_arrival(self._machine):
            reason += f", but {late.problem}"
        raise MovedBack(reason, remedy=remedy)


class WaitForSync(ClusterStep):
    """Wait for config-sync's next monitor, so that the status no longer shows an old warning."""

    title = "wait for the config-sync monitor"

    def __init__(self, machine: Machine, resource: str) -> None:
        super().__init__(machine)
        self._resource = resource

    def done(self) -> bool:
        """Return True if Pacemaker does not show config-sync as degraded."""
        return not self._degraded()

    def _degraded(self) -> list[Failure]:
        return [
            failure
            for failure in self._status().failures
            if failure.resource == self._resource and failure.code in DEGRADED
        ]

    def apply(self) -> str:
        """Wait. If config-sync stays degraded, there is another cause, which is returned."""
        wait_until(SYNC_MONITOR_TIMEOUT, self.done)
        return "\n".join(map(describe, self._degraded()))
