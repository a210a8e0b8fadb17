# SPDX-License-Identifier: GPL-2.0-or-later
"""A problem found in a cluster, and its severity."""

from __future__ import annotations

from dataclasses import dataclass

CRITICAL = "critical"
"""The mail service or its data is at risk now, or all users are without mail."""

WARNING = "warning"
"""Mail may be disrupted, or the next failure will do more harm than necessary."""

NOTE = "note"
"""Advice. A note does not make the cluster unsafe."""

LEVELS = (CRITICAL, WARNING, NOTE)
"""The levels, most severe first."""


@dataclass(frozen=True)
class Finding:
    """A problem reported by a rule.

    check: the name of the rule, which is the same in all releases.
    found: one sentence that states the problem and what it affects.
    why: the harm that the problem can cause.
    remedy: the command that fixes the problem, or a description of what to do.
    node: where to apply the remedy, "" for any node.
    resource: the degraded resource, or "".
    """

    check: str
    level: str
    found: str
    why: str
    remedy: str
    node: str = ""
    resource: str = ""
