# SPDX-License-Identifier: GPL-2.0-or-later
"""A problem of a cluster, and its severity."""

from __future__ import annotations

from dataclasses import dataclass

CRITICAL = "critical"
"""The mail or its data are in danger now, or no user gets mail."""

WARNING = "warning"
"""Mail may be disrupted, or the next failure will cost more than necessary."""

NOTE = "note"
"""Advice. A note does not make the cluster unsafe."""

LEVELS = (CRITICAL, WARNING, NOTE)
"""The worst first."""


@dataclass(frozen=True)
class Finding:
    """One result of a rule.

    check: the name of the rule, which is the same in all releases.
    found: one sentence that names the problem and its objects.
    why: the damage.
    remedy: the command that repairs it, or what to do.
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
