# SPDX-License-Identifier: GPL-2.0-or-later
"""The paths on a node's own disks that need no comparison, and how a path becomes one of them."""

from __future__ import annotations

import itertools
from contextlib import suppress

from mailha.check import companions
from mailha.cluster.cib import Cib, all_resources
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.services import contents
from mailha.site.model.model import SYNC
from mailha.sync import selection, settings
from mailha.sync.selection import NOT_SELECTED, Selection


class SettledPaths:
    """What config-sync copies, and what its rules or the administrator leave to each node.

    Only the active node knows what config-sync copies. Raises errors.Failed.
    """

    def __init__(self, machine: Machine, cib: Cib) -> None:
        listed = companions.read_one_node_list(machine)
        if machine.files.exists(contents.FILE):
            site = contents.read(machine)
            listed += itertools.chain(site.machine, site.files, *site.local.values())
        self._listed = [path for path in listed if path.startswith("/")]
        selections = []
        for name in _senders(cib):
            with suppress(errors.MailhaError):  # it does not run here, so it copies nothing
                selections.append(selection.select(machine, settings.read(machine, name)))
        self._selections = selections or [Selection([])]

    def __contains__(self, path: str) -> bool:
        has_rule = any(rules.why_not(path) != NOT_SELECTED for rules in self._selections)
        return has_rule or is_within(path, self._listed)


def how_to_copy(cib: Cib, source: str) -> str:
    """Return the remedy for a file that a node lacks, or has in another version."""
    senders = _senders(cib)
    copy = f"add it to 'include' of {senders[0]}" if senders else f"copy it from {source}"
    return f"{copy}; {how_to_keep(cib)}"


def how_to_keep(cib: Cib) -> str:
    """Return the remedy for a file that may differ between the nodes."""
    senders = _senders(cib)
    place = f"'exclude' of {senders[0]}" if senders else f"{companions.ONE_NODE_FILE} on both nodes"
    return f"if each node may have its own, add it to {place}"


def _senders(cib: Cib) -> list[str]:
    return [resource.identifier for resource in all_resources(cib) if resource.agent == SYNC]
