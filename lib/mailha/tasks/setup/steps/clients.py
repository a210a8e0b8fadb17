# SPDX-License-Identifier: GPL-2.0-or-later
"""Give a running pair the resources that hold and wake its clients."""

from __future__ import annotations

from mailha.check.clients import has_resources, holds_too_early
from mailha.cluster.cib import Cib, all_resources
from mailha.pair.cluster import Cluster
from mailha.services.clients import CLIENTS_AGENT
from mailha.services.contents import SERVICES
from mailha.site.inventory import missing_settings
from mailha.site.model import model
from mailha.site.model.model import Pair, Site
from mailha.site.render import render
from mailha.site.render.patch import Patch, order_name
from mailha.steps import cluster
from mailha.steps.step import Step


class AddClientResources(Step):
    """Add both resources and the order of the stops. None is in the group, so nothing restarts."""

    title = "configure the resources that bring mail programs through a failover"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._nodes = pair.nodes

    def done(self) -> bool:
        """Return True if the cluster has such a resource, and that order."""
        running = Cluster(self.node).configuration()
        return has_resources(running) and not holds_too_early(running)

    def apply(self) -> None:
        """Add them. Raises errors.Failed if a node lacks their agent."""
        cluster.require_agents(self._nodes, [CLIENTS_AGENT])
        patch = Patch(old=cluster.is_old_pacemaker(self.node))
        running = Cluster(self.node).configuration()
        site = model.read(self.node)  # an earlier step may have added the MTA
        if has_resources(running):
            render.put_clients_first(patch, site)
        else:
            render.add_clients(patch, site)
        if site.mta and not _has_own_filter(running, site):
            order = running.by_id(order_name(site.server[-1].name, site.mta.name))
            if order is not None and order.get("kind") == "Optional":  # as setup has made it
                render.order_mta(patch, site, missing_settings.postfix_runs_commands(self.node))
        cluster.ApplyPatch(self.node, self.title, lambda: patch).apply()


def _has_own_filter(running: Cib, site: Site) -> bool:
    """Return True if the administrator has put a resource between the services and the server.

    It may be a filter. Only the order with the mail server makes the MTA stop before it.
    """
    names = [resource.identifier for resource in all_resources(running)]
    services, server = site.contents.resource(SERVICES), [part.name for part in site.server]
    if services not in names:
        return False
    return not set(names[names.index(services) + 1 : names.index(server[-1])]) <= set(server)
