# SPDX-License-Identifier: GPL-2.0-or-later
"""Repair and test the folders of a backup whose files were in use; see products.mail_store.

Both need the running mail server. They lower no counter, and can be repeated.
"""

from __future__ import annotations

import os
import random
from typing import Iterable

from mailha.cluster.cib import all_resources
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.catalog import MAIL_SERVERS, mail_servers, of_resource
from mailha.products.mail_store import MailStore
from mailha.services.contents import MAILSERVER
from mailha.tasks.restore import counters
from mailha.tasks.restore.extracted import ExtractedBackup

TITLE = "repair the folders that changed during the backup"

NAME = "repair"
"""The key of the step in the record, and the value of --ignore that starts the jobs without it."""

SAMPLE_SIZE = 100
"""The number of unchanged folders that open_folders() chooses at random."""


class Incomplete(errors.Failed):
    """The repair has run, but has left some folders as they were."""


def is_needed(machine: Machine, backup: ExtractedBackup) -> bool:
    """Return False if repair() has nothing to do or to report. This needs no running server."""
    if backup.facts.is_stopped:
        return False
    may_have_changed = backup.facts.changed != []  # None means that it is unknown
    has_indexes = may_have_changed and any(counters.directories_in(backup))
    return has_indexes or bool(backup.facts.unsettled) or _has_unknown_server(backup)


def repair(machine: Machine, backup: ExtractedBackup) -> str:
    """Run the server's own repair on what has changed. Return the warnings.

    Raises Incomplete, or errors.Failed if the repair cannot run at all.
    """
    if not is_needed(machine, backup):
        return ""
    stores = _stores(machine, backup)
    failures: list[str] = []
    problems = []
    changed = _changed(backup)
    for store in stores:
        failures += store.repair(changed)
    if _has_unknown_server(backup):
        problems.append(
            "mailha cannot repair the folders of this mail server, whose files were in use during "
            "the backup; unless they are Maildirs, run its own repair, such as "
            "\"doveadm force-resync -A '*'\""
        )
    unsettled = set()
    for directory in _real(backup.facts.unsettled):
        names = [store.name(directory) for store in stores]
        known_names = [name for name in names if name]
        unsettled.add(known_names[0] if known_names else directory)
    for name in sorted(unsettled):
        problems.append(f"{name} kept changing during the copy, and may be incomplete")
    if failures:
        raise Incomplete(". ".join(map(errors.printable, [*failures, *problems])))
    return "\n".join(f"warning: {errors.printable(problem)}" for problem in problems)


def before_jobs(machine: Machine, backup: ExtractedBackup) -> str:
    """Repair, and return the warnings. Raises errors.Failed if the jobs must wait."""
    try:
        return repair(machine, backup)
    except (errors.Failed, OSError) as error:
        if NAME in backup.ignored:
            return warning(error)
        raise errors.Failed(
            f"the folders are not repaired: {error}. The mail runs, but the jobs wait, because a "
            "purge could delete mail",
            remedy=f"fix that, or start the jobs anyway with --ignore {NAME}",
        ) from None


def warning(error: Exception) -> str:
    """Return the warning for a repair that has failed."""
    return f"warning: the folders are not repaired: {error}"


def open_folders(machine: Machine, backup: ExtractedBackup) -> int | None:
    """Open the changed folders, and a sample of the others. Return how many have opened.

    Return None for a mail server without such tools. Raises errors.Failed if one is damaged.
    """
    stores = _stores(machine, backup)
    if not stores:
        return None
    chosen = _changed(backup)
    others = sorted(_real(counters.directories_in(backup)) - chosen)
    chosen.update(random.sample(others, min(SAMPLE_SIZE, len(others))))
    results = [store.open(chosen) for store in stores]
    for result in results:
        if result.damaged:
            names = errors.printable(errors.join_names(result.damaged))
            raise errors.Failed(
                f"the mail server cannot read {names}",
                remedy="if the pair has the same damage, repair it there",
            )
    return sum(result.number for result in results)


def _stores(machine: Machine, backup: ExtractedBackup) -> list[MailStore]:
    restored = _real(filter(backup.has, backup.facts.points))
    stores: list[MailStore] = []
    for product in MAIL_SERVERS:
        if resources := list(filter(product.runs, all_resources(backup.cib))):
            stores += product.mail_stores(machine, resources, restored)
    return stores


def _has_unknown_server(backup: ExtractedBackup) -> bool:
    """Courier has only Maildirs."""
    is_courier = any(unit.name.startswith("courier") for unit in backup.site.of_part(MAILSERVER))
    return not is_courier and not any(map(of_resource, mail_servers(backup.cib)))


def _changed(backup: ExtractedBackup) -> set[str]:
    """Return the directories that have changed during the backup; all if that is unknown."""
    if backup.facts.changed is None:
        return _real(counters.directories_in(backup))
    return _real(backup.facts.changed)


def _real(paths: Iterable[str]) -> set[str]:
    return {os.path.realpath(path) for path in paths}
