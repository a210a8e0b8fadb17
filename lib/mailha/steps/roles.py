# SPDX-License-Identifier: GPL-2.0-or-later
"""Take a node out of service, or put it back. This needs only the local Pacemaker."""

from __future__ import annotations

from mailha.cluster.pacemaker import Status
from mailha.node.machine import Machine
from mailha.pair.cluster import Cluster
from mailha.pair.node import local
from mailha.steps import transitions
from mailha.steps.step import Step

QUERY_TIMEOUT = 30.0
"""Timeout for a Pacemaker query, in seconds."""


class ClusterStep(Step):
    """A step that sends commands to Pacemaker on this node."""

    def __init__(self, machine: Machine) -> None:
        super().__init__(local(machine))
        self._machine = machine
        self._cluster = Cluster(self.node)

    def _status(self) -> Status:
        return self._cluster.status()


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
        if self._in_service:
            self._cluster.clear_standby(self.name)
        else:
            self._cluster.set_standby(self.name)
        transitions.wait_for_node(self.node, self.name)
