# SPDX-License-Identifier: GPL-2.0-or-later
"""The record of an unfinished `mailha replace`. While it exists, the new node must not serve."""

from __future__ import annotations

from dataclasses import dataclass, field

from mailha.node import documents
from mailha.node.machine import Machine
from mailha.pair.paths import DIRECTORY

RECORD = f"{DIRECTORY}/replace.json"


@dataclass
class Replacement:
    """The replacement that the administrator has confirmed.

    node: the node's name in the cluster.
    address: the address of the new machine's SSH server.
    host_keys: the host keys of that server.
    secrets: the hashes of the old Corosync key and DRBD secret, to tell whether they were changed.
    bmc, plug, disks: the values of the command-line options.
    fencing: the new parameters of the node's fencing device.
    conflicts: the new machine's own units that listen on one of the site's ports.
    softdog: True if the new machine uses softdog.
    """

    node: str
    address: str
    host_keys: list[str]
    secrets: list[str] = field(default_factory=list)
    bmc: str = ""
    plug: str = ""
    disks: list[str] = field(default_factory=list)
    fencing: dict[str, str] = field(default_factory=dict)
    conflicts: list[str] = field(default_factory=list)
    softdog: bool = False


def unfinished_replacement(machine: Machine) -> Replacement | None:
    """Return the unfinished replacement that is recorded on this node, if there is one."""
    return documents.read(machine, RECORD, Replacement)
