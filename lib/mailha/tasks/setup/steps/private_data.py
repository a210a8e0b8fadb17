# SPDX-License-Identifier: GPL-2.0-or-later
"""In a running pair, close the parents of the site's directories as the active node has them."""

from __future__ import annotations

from mailha.common import errors
from mailha.site.directories import disk_parents
from mailha.site.model.model import Pair
from mailha.steps import skeleton
from mailha.steps.step import Step


class CloseParents(Step):
    """Close the parents on the standby and on the mail disk. No service uses these paths."""

    title = "close the parent directories of private data on the mail disk and on the standby"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._standby, self._sources = pair.standby, dict(pair.site.contents.mounts)

    def done(self) -> bool:
        """Return True if no parent on the mail disk is too open."""
        return not self.node.call(disk_parents.find, sources=self._sources)

    def apply(self) -> None:
        """Change the mail disk last, so that the finding stays until both are closed."""
        copies = self.node.call(skeleton.closed_parents, paths=list(self._sources))
        if failures := self._standby.call(skeleton.create, copies=copies):
            raise errors.Failed(
                f"on {self._standby.name}: cannot close {errors.join_names(failures)}",
                remedy="fix that, and run 'mailha setup' again",
            )
        self.node.call(disk_parents.close, sources=self._sources)
