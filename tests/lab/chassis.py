# SPDX-License-Identifier: GPL-2.0-or-later
"""Read the chassis log of a lab's nodes."""

from __future__ import annotations

from typing import Dict, List, Tuple

from twonode.lab import Lab


def orders(lab: Lab, node: str, since: float) -> List[Tuple[str, str]]:
    """Return sender and command of each power action on a node since a given time, without queries.

    A repeated command counts once. IPMI uses UDP, and a client resends after a third of a second
    without a reply, which happens on a busy machine.
    """
    commands: List[Tuple[str, str]] = []
    latest: Dict[str, str] = {}
    for entry in lab.chassis_log(node, since):
        if not entry.what.startswith("read") and latest.get(entry.who) != entry.what:
            latest[entry.who] = entry.what
            commands.append((entry.who, entry.what))
    return commands
