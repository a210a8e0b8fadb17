# SPDX-License-Identifier: GPL-2.0-or-later
"""Let `mailha takeover` raise the counters in the real files of a fake machine."""

from __future__ import annotations

from fake_pair import isolation
from fake_pair.registry import replaces

from mailha.tasks.takeover.counters import has_other_uids, raise_folders


@replaces("mailha.tasks.takeover.counters.raise_folders")
def raise_folders_below_root(machine, *arguments):
    """The function opens the disks below machine.root, but then names them by /proc/self/fd."""
    isolation.current_pair().require_alive()
    with isolation.suspended():
        return raise_folders(machine, *arguments)


@replaces("mailha.tasks.takeover.counters.has_other_uids")
def has_other_uids_below_root(machine, *arguments):
    with isolation.suspended():
        return has_other_uids(machine, *arguments)
