# SPDX-License-Identifier: GPL-2.0-or-later
"""The receiver's record of a full comparison that has found nothing to do.

While neither node changes, each further comparison would find the same. So the sender, whose own
stamp still holds, sends no list of files, and the receiver only checks the stamp in this record.
"""

from __future__ import annotations

import json
from contextlib import suppress

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.sync import manifest, stamps
from mailha.sync.link import SyncRequest
from mailha.sync.scanning import Scanner
from mailha.sync.selection import with_local_rules
from mailha.sync.settings import RUN_DIRECTORY, SyncPlaces
from mailha.sync.stamps import Stamp


def write(machine: Machine, places: SyncPlaces, stamp: Stamp) -> bool:
    """Record the stamp of the comparison's scan. Return False if /run is full."""
    with suppress(errors.Failed):
        machine.files.make_directory(RUN_DIRECTORY)
        record = json.dumps([_agreement(machine, places), stamp])
        machine.files.write_atomic(places.settled, record.encode(), 0o600)
        return True
    return False


def holds(machine: Machine, places: SyncPlaces, request: SyncRequest) -> bool:
    """Return True if nothing has changed here since write(). Raises errors.Failed."""
    try:
        agreement, members = json.loads(machine.files.read(places.settled, manifest.LARGEST))
        stamp = Stamp(*members)
    except (OSError, ValueError, TypeError):
        return False
    scanner = Scanner(machine, with_local_rules(machine, request.selection))
    return agreement == _agreement(machine, places) and scanner.is_unchanged(stamp)


def _agreement(machine: Machine, places: SyncPlaces) -> list[str]:
    """Return what changes with the manifest, the sender or its session."""
    return [manifest.digest(machine, places), stamps.version_of(machine.root + places.state)]
