# SPDX-License-Identifier: GPL-2.0-or-later
"""Give a running pair the resources that hold and wake its clients."""

from __future__ import annotations

from mailha.check.clients import has_resources
from mailha.common import errors
from mailha.pair.cluster import Cluster
from mailha.services.clients import CLIENTS_AGENT
from mailha.site import model, render
from mailha.site.model import Pair
from mailha.site.patch import Patch
from mailha.steps import cluster
from mailha.steps.step import Step


class AddClientResources(Step):
    """Add both resources. They are outside the group, so nothing restarts."""

    title = "add the resources that bring mail programs through a failover"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._nodes = pair.nodes

    def done(self) -> bool:
        """Return True if the cluster has such a resource."""
        return has_resources(Cluster(self.node).configuration())

    def apply(self) -> str:
        """Add them. If a node has an earlier release, warn, so that other repairs continue."""
        try:
            cluster.require_agents(self._nodes, [CLIENTS_AGENT])
        except errors.Failed as error:
            return f"warning: {error.reason}; upgrade mailha there, and run 'mailha setup' again"
        patch = Patch(old=cluster.is_old_pacemaker(self.node))
        render.add_clients(patch, model.read(self.node))  # an earlier step may have added the MTA
        cluster.ApplyPatch(self.node, self.title, lambda: patch).apply()
        return ""
