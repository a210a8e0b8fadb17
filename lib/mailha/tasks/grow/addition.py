# SPDX-License-Identifier: GPL-2.0-or-later
"""The record that keeps `mailha grow +SIZE` from adding twice after an interruption.

It exists until the command has reported success, which may be long after the last step.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Sequence

from mailha.node import documents
from mailha.node.machine import Machine
from mailha.pair.node import Node
from mailha.tasks.grow.plan import find_mount

RECORD = "/var/lib/mailha/grow.json"


@dataclass
class Addition:
    """The file system at `place` had `base` bytes, and gets `amount` more."""

    place: str
    amount: int
    base: int


def resume_or_begin(machine: Machine, nodes: Sequence[Node], place: str, amount: int) -> Addition:
    """Return the recorded addition if it is the same one, or a new one. Raises errors.Failed."""
    recorded = documents.read(machine, RECORD, Addition)
    _, file_system = find_mount(nodes, place)
    if recorded and (recorded.place, recorded.amount) == (place, amount):
        return Addition(place, amount, min(recorded.base, file_system.size))
    return Addition(place, amount, file_system.size)
