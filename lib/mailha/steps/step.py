# SPDX-License-Identifier: GPL-2.0-or-later
"""A step: one change on one node, which can report whether it is already done."""

from __future__ import annotations

from mailha.pair.node import Node


class Step:
    """One change.

    node: where it takes effect.
    title: what it does, as an imperative without the node's name.

    The methods can raise errors.Failed. They raise mailha.pair.node.NodeUnreachable if a node
    does not respond.
    """

    title = ""

    interruptible = True
    """False if Ctrl-C must wait for the end of apply(), because a service is stopped meanwhile."""

    def __init__(self, node: Node) -> None:
        self.node = node

    def done(self) -> bool:
        """Return True if the node is already in the state apply() produces. Changes nothing."""
        raise NotImplementedError

    def apply(self) -> str | None:
        """Make the change. An earlier run may have been interrupted at any point.

        Returns a remark for the administrator, if there is one.
        """
        raise NotImplementedError

    def progress(self) -> str:
        """Return how far apply() is, "" if that is unknown. Another thread calls this meanwhile."""
        return ""
