# SPDX-License-Identifier: GPL-2.0-or-later
"""Make the MTA of a running pair stop before the mail server."""

from __future__ import annotations

from typing import Mapping

from mailha.check.deliveries import unsafe_orders
from mailha.pair.cluster import Cluster
from mailha.site.inventory import missing_settings
from mailha.site.render.patch import Patch
from mailha.steps import cluster
from mailha.steps.step import Step


class StopMtaFirst(Step):
    """Make the order of the starts apply to the stops too. Nothing restarts."""

    title = "make the MTA stop before the mail server"

    def done(self) -> bool:
        """Return True if the order is safe for the way in which the MTA delivers."""
        return not self._orders()

    def apply(self) -> None:
        """Change the constraints."""
        patch = Patch(old=cluster.is_old_pacemaker(self.node))
        for order in self._orders():
            patch.add("constraints", "rsc_order", order["id"], symmetrical="true")
        cluster.ApplyPatch(self.node, self.title, lambda: patch).apply()

    def _orders(self) -> list[Mapping[str, str]]:
        running = Cluster(self.node).configuration()
        return unsafe_orders(running, missing_settings.postfix_runs_commands(self.node))
