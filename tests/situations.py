# SPDX-License-Identifier: GPL-2.0-or-later
"""The input for a rule of `mailha check` that reads only one fact of each node."""

from __future__ import annotations

from mailha.check import cluster
from mailha.check.node import Facts


def with_fact(key, by_node, cib=None):
    """Return a situation in which each node has its value for one field of Facts."""
    nodes = [Facts(node, 0.0, **{key: value}) for node, value in by_node.items()]
    situation = cluster.without_cluster(nodes)
    if cib is not None:
        situation.cib = cib
    return situation
