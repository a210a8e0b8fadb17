# SPDX-License-Identifier: GPL-2.0-or-later
"""One thing that is wrong with a cluster, and how bad it is."""

from __future__ import annotations

from dataclasses import dataclass

CRITICAL = "critical"
"""Mail or its data are in danger now, or nobody gets mail."""

WARNING = "warning"
"""Mail may be disturbed, or the next failure will cost more than it should."""

NOTE = "note"
"""Advice. It makes no cluster unsafe."""

LEVELS = (CRITICAL, WARNING, NOTE)
"""The worst first."""


@dataclass(frozen=True)
class Finding:
    """What was found.

    check: the name of the rule, which does not change from release to release. found: one sentence
    with the names of what it is about. why: the damage. remedy: the command that mends it, or what
    to do. node: where that is to be done, "" for any node of the cluster. resource: the one that
    is degraded, else "".
    """

    check: str
    level: str
    found: str
    why: str
    remedy: str
    node: str = ""
    resource: str = ""
