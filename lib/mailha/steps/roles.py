# SPDX-License-Identifier: GPL-2.0-or-later
"""Switch over, and take a node out of service. These steps need only the local Pacemaker."""

from __future__ import annotations

import shlex

from mailha.cluster import cib, pacemaker
from mailha.cluster.pacemaker import DEGRADED, Failure, Status
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.pair.waiting import wait_until
from mailha.site.service import MailService
from mailha.steps import transitions
from mailha.steps.placement import MailPlacement, describe, pending_switchover
from mailha.steps.step import Step
from mailha.sync import ssh

QUERY_TIMEOUT = 30.0
"""Timeout for a Pacemaker query, in seconds."""

PUSH_TIMEOUT = 120.0
"""Timeout for a config-sync comparison of the nodes, in seconds."""

SYNC_MONITOR_TIMEOUT = 90.0
"""How long to wait for the next monitor of config-sync, in seconds."""

CONFIG_SYNC = "config-sync"
"""The value of --ignore that lets a command start although the nodes' configurations differ."""


class ClusterStep(Step):
    """A step that sends commands to Pacemaker on this node."""

    def __init__(self, machine: Machine) -> None:
        super().__init__(local(machine))
        self._machine = machine

    def _status(self) -> Status:
        return pacemaker.status(self._machine, QUERY_TIMEOUT)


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
                self.node.run(ssh.PUSH, timeout=PUSH_TIMEOUT)
        except errors.Failed as error:
            raise errors.Failed(
                f"config-sync is behind: {error}",
                remedy=f"--ignore {CONFIG_SYNC} continues without it",
            ) from None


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


class SwitchOverTo(ClusterStep):
    """Switch over to a node. If the mail services cannot start there, they move back."""

    def __init__(self, machine: Machine, service: MailService, target: str) -> None:
        super().__init__(machine)
        self.title = f"switch over to {target}"
        self._service = service
        self._target = target

    def done(self) -> bool:
        """Return True if the target is the active node, and the switchover left no constraint."""
        return self._service.node(self._status()) == self._target and not pending_switchover(
            cib.read(self._machine, QUERY_TIMEOUT), self._service
        )

    def apply(self) -> str:
        """Switch over, and wait. Raises errors.Failed with the cause if the start fails."""
        return MailPlacement(self.node, self._service.server).move(self._target)


class SetService(ClusterStep):
    """Take a node out of service, or put it back, with Pacemaker's "standby" attribute.

    leaves_spare_node: True if the node goes out of service, and could serve again at any time.
    """

    def __init__(self, machine: Machine, name: str, *, in_service: bool) -> None:
        super().__init__(machine)
        self.title = (
            f"allow {name} to run resources again"
            if in_service
            else f"stop all resources on {name}, and start none there"
        )
        self.name = name
        self._in_service = in_service
        self.leaves_spare_node = not in_service

    def done(self) -> bool:
        """Return True if Pacemaker shows the node in that state."""
        return (self.name not in self._status().standby) == self._in_service

    def apply(self) -> None:
        """Set or delete the attribute, and wait for Pacemaker."""
        command = f"crm_attribute --quiet --node {shlex.quote(self.name)} --name standby"
        self.node.run(
            f"{command} --delete; {command} --lifetime reboot --delete || :"
            if self._in_service
            else f"{command} --update on"
        )
        transitions.wait_for_node(self.node, self.name)
