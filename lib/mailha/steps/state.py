# SPDX-License-Identifier: GPL-2.0-or-later
"""How far the move of a site is. The marks are on the original node's own disk."""

from __future__ import annotations

from mailha.site.model import Pair
from mailha.site.node import DIRECTORY, SiteNode
from mailha.steps.step import Step

PLAN = f"{DIRECTORY}/plan.json"
"""The site that is being moved. Exists as long as the move is under way."""

PAUSED = f"{DIRECTORY}/paused"
"""The units that were stopped for the test of the original node's fencing."""

BEGUN = f"{DIRECTORY}/begun"
"""The move has begun to copy. If it ends now, it is not resumed but taken back."""

STOPPED = f"{DIRECTORY}/stopped"
"""The single server is being changed and stopped. Has the units to start on the way back."""

COMMITTED = f"{DIRECTORY}/committed"
"""The point of no return: from now on the data on the mail disk count."""

REPLACED = f"{DIRECTORY}/replaced"
"""A directory with the configuration files as they were before the move changed them."""


class Uncommitted(Step):
    """A step before the point of no return. It counts only together with all the others."""

    def __init__(self, node: SiteNode, pair: Pair) -> None:
        super().__init__(node)
        self.pair = pair
        self.site = pair.site

    def done(self) -> bool:
        """Return whether the move is committed."""
        return self.pair.active.exists(COMMITTED)
