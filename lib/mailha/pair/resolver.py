# SPDX-License-Identifier: GPL-2.0-or-later
"""Resolve a host name as a node does."""

from __future__ import annotations

from mailha.pair.node import Node

_NOT_FOUND = 2


def resolve(node: Node, name: str, database: str = "ahosts") -> list[str]:
    """Return the addresses of a name, the preferred one first. An unknown name has none."""
    output = node.run(["getent", database, "--", name], accept=(0, _NOT_FOUND))
    return [line.split()[0] for line in output.splitlines()]
