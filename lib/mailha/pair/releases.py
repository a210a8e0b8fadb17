# SPDX-License-Identifier: GPL-2.0-or-later
"""A node's release of mailha, and whether a task can work with it.

Only tasks refuse an old release. The agents never do, so that a failover still works.
"""

from __future__ import annotations

from mailha.common import errors
from mailha.node.packages import Version, VersionUnreadable
from mailha.pair.node import Node

OLDEST = Version("1.5.0")


def release_of(node: Node) -> str:
    """Return a node's release of mailha, or "" if mailha is missing or does not start."""
    return node.attempt(["mailha", "--version"]).stdout.strip().rpartition(" ")[2]


def require_supported(name: str, release: str) -> None:
    """Raise errors.Failed if a node has a release before OLDEST. An unknown release passes."""
    try:
        version = Version(release)
    except VersionUnreadable:
        return
    if version.release < OLDEST.release:
        raise errors.Failed(
            f"{name} has mailha {version}, which is too old for this task",
            remedy=f"install mailha {OLDEST} there first",
        )
