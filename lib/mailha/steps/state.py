# SPDX-License-Identifier: GPL-2.0-or-later
"""The progress of a site's move into the cluster, as marker files on the original node's disk."""

from __future__ import annotations

from mailha.site.model import Pair
from mailha.site.node import DIRECTORY, SiteNode
from mailha.steps.step import Step

PLAN = f"{DIRECTORY}/plan.json"
"""The site that is being moved. Exists as long as the move is under way."""

PAUSED = f"{DIRECTORY}/paused"
"""The units that were stopped in order to test the original node's fencing."""

BEGUN = f"{DIRECTORY}/begun"
"""The copy has begun. A move that is interrupted now is rolled back, not resumed."""

STOPPED = f"{DIRECTORY}/stopped"
"""The single server is being changed and stopped. Lists the units that a rollback starts."""

COMMITTED = f"{DIRECTORY}/committed"
"""The point of no return: from now on the data on the mail disk is the valid copy."""

REPLACED = f"{DIRECTORY}/replaced"
"""A directory with the configuration files as they were before the move changed them."""


class Uncommitted(Step):
    """A step before the point of no return. It is done only when the whole move is committed."""

    def __init__(self, node: SiteNode, pair: Pair) -> None:
        super().__init__(node)
        self.pair = pair
        self.site = pair.site

    def done(self) -> bool:
        """Return True if the move is committed."""
        return self.pair.active.exists(COMMITTED)
