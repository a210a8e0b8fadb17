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
    """Return what the restores of a spare have brought so far."""
    if last_restore is None or last_restore.earlier is None:
        return EarlierSite()
    site = copy.deepcopy(last_restore.earlier)
    has_set_own_data_aside = places.SET_ASIDE in last_restore.done
    if has_set_own_data_aside:
        sources = [place.source for place in last_restore.places]
        site.sources = sorted({*site.sources, *sources})
        site.own = []
    return site


def add_entries(site: EarlierSite, entries: set[str]) -> set[str]:
    """Note the backup's entries of a directory such as /home. Return all that the pair has had."""
    new_entries = entries.difference(site.paths)
    site.own += sorted(path for path in new_entries if os.path.lexists(path))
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
    deleted_on_pair = {path for path in site.paths if not os.path.lexists(backup.directory + path)}
    for path in sorted(deleted_on_pair):
        is_directory = os.path.isdir(path) and not os.path.islink(path)
        if os.path.lexists(path) and not is_directory:
            configuration.move_away(restore.machine, path)
    # A deleted home directory stays in the list until the data are replaced.
    remaining = [path for path in site.paths if os.path.lexists(path)]
    site.paths = sorted({*remaining, *copied})


def reuse_data(restore: Restore, site: EarlierSite) -> None:
    """Move the earlier data to where the copy of the backup is made, which then updates them."""
    for number, place in enumerate(restore.record.places):
        has_come_from_copy = place.source in site.sources
        if has_come_from_copy and os.path.isdir(place.source):
            places.move_to_work(restore, number, site.own)


def remove_empty_asides(restore: Restore) -> None:
    """Delete the directories for the previous data, as far as they are empty."""
    record = restore.record
    for disk in record.disks:
        aside = os.path.join(disk, directories.aside(record, disk))
        if os.path.lexists(aside):
            command = ["find", aside, "-type", "d", "-empty", "-delete"]
            restore.node.run(command, timeout=COPY_TIMEOUT)
