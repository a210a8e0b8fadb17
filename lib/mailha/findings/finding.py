# SPDX-License-Identifier: GPL-2.0-or-later
"""A problem found in a cluster, and its severity."""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from typing import Any, Mapping

from mailha.findings import catalog, effects
from mailha.findings.catalog import Kind

CRITICAL = "critical"
"""The mail service or its data is at risk now, or all users are without mail."""

WARNING = "warning"
"""Mail may be disrupted, or the next failure will do more harm than necessary."""

NOTE = "note"
"""Advice. A note does not make the cluster unsafe."""

LEVELS = (CRITICAL, WARNING, NOTE)
"""The levels, most severe first."""

_TEXTS = ("level", "found", "why", "remedy", "node", "resource")

_KIND_BY_LEVEL = {(catalog.FENCING_UNRELIABLE.name, WARNING): catalog.FENCING_UNRELIABLE,
                  (catalog.FIREWALL_DIFFERS.name, NOTE): catalog.FIREWALL_DIFFERS,
                  (catalog.PROGRAM_MISSING.name, NOTE): catalog.JOB_PROGRAM_MISSING,
                  (catalog.ACCOUNT_MISSING.name, NOTE): catalog.JOB_ACCOUNT_MISSING,
                  (catalog.PATH_MISSING.name, NOTE): catalog.MINOR_PATH_MISSING,
                  (catalog.SITE_SETTING.name, NOTE): catalog.SITE_SETTING,
                  (catalog.SMTP_UNREACHABLE.name, CRITICAL): catalog.SMTP_UNREACHABLE,
                  (catalog.POSTFIX_QUEUE_STAYS.name, NOTE): catalog.POSTFIX_QUEUE_STAYS}
"""The rows that their level distinguishes from a worse row with the same name."""


@dataclass(frozen=True)
class Finding:
    """A problem reported by a rule.

    kind: its row of the catalog.
    check: the name of that row.
    found: one sentence that states the problem and what it affects.
    why: the harm that the problem can cause.
    remedy: the command that fixes the problem, or a description of what to do.
    node: where to apply the remedy, "" for any node.
    resource: the degraded resource, or "".
    """

    kind: Kind
    check: str = field(init=False)
    level: str
    found: str
    why: str
    remedy: str
    node: str = ""
    resource: str = ""

    def __post_init__(self) -> None:
        object.__setattr__(self, "check", self.kind.name)

    def public_members(self) -> dict[str, str]:
        """Return the object that --json prints."""
        return {name: getattr(self, name) for name in ("check", *_TEXTS)}

    @classmethod
    def from_members(cls, members: Mapping[str, Any]) -> Finding:
        """Read a finding that any release has printed or stored. Raises TypeError."""
        name = members.get("check")
        texts = {key: members[key] for key in _TEXTS if key in members}
        if not isinstance(name, str) or texts.get("level") not in LEVELS \
                or not all(isinstance(text, str) for text in texts.values()):
            raise TypeError(f"{members!r} is not a finding")
        return cls(_find_kind(name, texts["level"], members.get("kind")), **texts)


def _find_kind(name: str, level: str, stored_row: object) -> Kind:
    """Return the stored row, or else the worst row that fits. An unknown problem casts doubt."""
    rows = [kind for kind in catalog.KINDS if kind.name == name]
    for kind in rows:
        if asdict(kind) == stored_row:
            return kind
    if not rows:
        return Kind(name, catalog.OWN,
                    effects.NO_EFFECT if level == NOTE else effects.MAY_NOT_SERVE)
    worst = max(rows, key=lambda kind: (kind.effect.takeover, kind.effect.stops_switchover))
    return _KIND_BY_LEVEL.get((name, level), worst)
