# SPDX-License-Identifier: GPL-2.0-or-later
"""The progress of a site's move into the cluster, as marker files on the original node's disk."""

from __future__ import annotations

from mailha.pair.node import Node
from mailha.pair.paths import DIRECTORY
from mailha.site.model.model import Pair
from mailha.steps.step import Step

PLAN = f"{DIRECTORY}/plan.json"
"""The site that is being moved, as JSON. The file exists as long as the move is under way."""

PAUSED = f"{DIRECTORY}/paused"
"""Lists the units that were stopped in order to test the original node's fencing."""

BEGUN = f"{DIRECTORY}/begun"
"""Exists once the copy has begun. A move that is interrupted then is rolled back, not resumed."""

STOPPED = f"{DIRECTORY}/stopped"
"""Exists once setup begins to change and stop the single server.

It lists the units that a rollback must start.
"""

COMMITTED = f"{DIRECTORY}/committed"
"""Marks the point of no return: from then on the data on the mail disk is the valid copy."""

REPLACED = f"{DIRECTORY}/replaced"
"""A directory with the configuration files as they were before the move changed them."""

MOVED = ".mailha-moved"
"""The file that marks the mail on a disk as the valid copy. It contains the setup id."""


class Uncommitted(Step):
    """A step before the point of no return. It is done only when the whole move is committed."""

    def __init__(self, node: Node, pair: Pair) -> None:
        super().__init__(node)
        self.pair = pair
        self.site = pair.site

    def done(self) -> bool:
        """Return True if the move is committed."""
        return self.pair.active.exists(COMMITTED)
