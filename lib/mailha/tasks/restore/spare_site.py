# SPDX-License-Identifier: GPL-2.0-or-later
"""A spare restores a newer copy every day, over the site of the day before.

That site has never left its isolation, so it has only what a copy has brought. Its data are
therefore updated, and not set aside: the disk does not fill up, and a restore copies only the
changes. What the pair has deleted meanwhile must not return on the day when the spare serves.
"""

from __future__ import annotations

import copy
import os

from mailha.pair.copying import COPY_TIMEOUT
from mailha.steps import configuration, units
from mailha.tasks.restore import directories, places
from mailha.tasks.restore.extracted import ExtractedBackup
from mailha.tasks.restore.record import EarlierSite, Restore, RestoreRecord


def left_by(last_restore: RestoreRecord | None) -> EarlierSite:
    """Return what the restores of a spare have brought so far. begun: the last one."""
    if last_restore is None or last_restore.earlier is None:
        return EarlierSite()
    site = copy.deepcopy(last_restore.earlier)
    if places.SET_ASIDE in last_restore.done:
        site.sources = sorted({*site.sources, *(place.source for place in last_restore.places)})
        site.own = []
    return site


def add_entries(site: EarlierSite, entries: set[str]) -> set[str]:
    """Note the backup's entries of a directory such as /home. Return all that the pair has had."""
    site.own += sorted(filter(os.path.lexists, entries.difference(site.paths)))
    site.paths = sorted(entries.union(site.paths))
    return set(site.paths)


def retire_units(restore: Restore, site: EarlierSite, present: set[str]) -> None:
    """Stop and disable the units that have left the site."""
    gone = sorted(set(site.units) - present)
    units.stop(restore.node, gone)
    units.disable(restore.node, gone)
    site.units = sorted(present)
    restore.save()


def discard_files(
    restore: Restore, site: EarlierSite, backup: ExtractedBackup, copied: list[str]
) -> None:
    """Move the files that the pair has deleted to OVERWRITTEN. copied: those that it has now."""
    gone = {path for path in site.paths if not os.path.lexists(backup.directory + path)}
    for path in sorted(gone):
        is_directory = os.path.isdir(path) and not os.path.islink(path)
        if os.path.lexists(path) and not is_directory:
            configuration.move_away(restore.machine, path)
    # A deleted home directory stays in the list until the data are replaced.
    site.paths = sorted({*filter(os.path.lexists, site.paths), *copied})


def reuse_data(restore: Restore, site: EarlierSite) -> None:
    """Move the earlier data to where the copy of the backup is made, which then updates them."""
    for number, place in enumerate(restore.record.places):
        if place.source in site.sources and os.path.isdir(place.source):
            places.move_to_work(restore, number, site.own)


def remove_empty_asides(restore: Restore) -> None:
    """Delete the directories for the previous data, as far as they are empty."""
    record = restore.record
    for disk in sorted({place.disk for place in record.places}):
        aside = os.path.join(disk, directories.aside(record, disk))
        if os.path.lexists(aside):
            command = ["find", aside, "-type", "d", "-empty", "-delete"]
            restore.node.run(command, timeout=COPY_TIMEOUT)
