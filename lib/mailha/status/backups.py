# SPDX-License-Identifier: GPL-2.0-or-later
"""The line "Last backup".

A failed or old backup is a warning, because it is otherwise noticed only when a restore is needed.
A missing backup is none: the site may make its backups without `mailha backup`.
"""

from __future__ import annotations

import math
from typing import Collection, Iterable, Iterator

from mailha.check.cluster import Situation
from mailha.common.times import when
from mailha.findings import catalog, finding
from mailha.flow.result import OK, UNKNOWN, WARNING
from mailha.site.model.mail_service import MailService
from mailha.site.records import watch_settings
from mailha.site.records.history import BackupResult, latest_backup
from mailha.status.comparison import Comparison
from mailha.status.report import BackupPart, neutral

MAX_AGE_DAYS = 8
"""A backup is old after this time, which allows for a weekly one."""


def known_since(situation: Situation, service: MailService, compared: Comparison | None) -> float:
    """Return the time from which this node knows of all backups.

    A node that was off has missed the other node's backups. Its last one may have failed months
    ago, while the other node has succeeded every night since.
    """
    status = situation.status
    if compared and set(status.nodes) <= set(compared.nodes):
        return 0.0
    if service.node(status) != situation.here:
        return math.inf
    return service.since(status) or math.inf


def part(recorded: Iterable[BackupResult | None], since: float, ignored: Collection[str],
         now: float) -> BackupPart:
    """Return the line for the results that the nodes have recorded.

    since: the result of known_since().
    ignored: the names of the findings that the administrator ignores.
    """
    last = latest_backup(recorded)
    if last is None:
        return neutral(BackupPart(OK, "none recorded; 'mailha backup' makes one"))
    if not last.failure:
        is_old = now - max(last.time, since) > MAX_AGE_DAYS * 86400
        is_watched = {catalog.BACKUP_OLD.name, catalog.BACKUP_FAILED.name}.isdisjoint(ignored)
        line = BackupPart(WARNING if is_old and is_watched else OK, when(last.time, now),
                          last.time, False)
        return neutral(line) if is_old else line
    text = f"failed at {when(last.time, now)}: {last.failure}"
    if last.time < since:
        return BackupPart(UNKNOWN, f"{text}; the other node may have made a later one",
                          last.last_success)
    if last.last_success:
        text += f"; the last success was at {when(last.last_success, now)}"
    state = OK if catalog.BACKUP_FAILED.name in ignored else WARNING
    return neutral(BackupPart(state, text, last.last_success, True))


def findings(line: BackupPart) -> Iterator[finding.Finding]:
    """Yield a warning if the last backup has failed, or is old."""
    if line.has_failed:
        yield finding.Finding(
            catalog.BACKUP_FAILED, finding.WARNING, "the last backup has failed",
            "Newer mail cannot be restored. If you no longer use 'mailha backup', add "
            f"{catalog.BACKUP_FAILED.name} to 'ignore' in {watch_settings.FILE}.",
            "fix the cause, and run your 'mailha backup' command again on the active node")
    elif line.state == WARNING:
        yield finding.Finding(
            catalog.BACKUP_OLD, finding.WARNING,
            f"the last backup is more than {MAX_AGE_DAYS} days old",
            "Newer mail cannot be restored.",
            "run your 'mailha backup' command on the active node, and check its job; if you back "
            f"up in another way, add {catalog.BACKUP_OLD.name} to 'ignore' in "
            f"{watch_settings.FILE}")
