# SPDX-License-Identifier: GPL-2.0-or-later
"""The labels of the temporary changes that `mailha update` makes.

An update labels the "standby" attribute by its id, and the pause of config-sync by its reason. So a
second run and the status can distinguish them from changes that the administrator has made, and
need no state file.
"""

from __future__ import annotations

from mailha.cluster.cib import Cib

PAUSE_REASON = "mailha update has not ended"

REMEDY = "mailha update"
"""The command that removes both changes."""

RELEASE_COMMAND = "mailha update --release"
RELEASE_MANUAL = "/usr/share/doc/mailha/docs/next-debian.md"
REJOIN_REMEDY = f"follow 'If the old node restarts' in {RELEASE_MANUAL}"

RELEASE_PIN = "mailha-release"
"""The constraint that keeps the site on one node during an upgrade to a new release."""

KNOWN_USERS = "/var/lib/mailha/release-users.json"
"""Exists on the upgraded node until the new release has found these users."""


def standby_attribute_id(node: str) -> str:
    """Return the id of the "standby" attribute when it is set by an update."""
    return f"mailha-update-{node}"


def is_taken_out(configuration: Cib, node: str) -> bool:
    """Return True if an update has taken a node out of service."""
    nvpair = configuration.by_id(standby_attribute_id(node))
    return nvpair is not None and nvpair.get("value") == "on"


def pinned_node(configuration: Cib) -> str:
    """Return the node that RELEASE_PIN allows; "" if no such upgrade is under way."""
    expression = configuration.by_id(f"{RELEASE_PIN}-test")
    return "" if expression is None else expression.get("value", "")


def remedy(configuration: Cib) -> str:
    """Return the command that continues an unfinished update."""
    return RELEASE_COMMAND if pinned_node(configuration) else REMEDY
