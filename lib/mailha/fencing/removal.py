# SPDX-License-Identifier: GPL-2.0-or-later
"""Refuse the removal of the fence agents while the cluster on this node uses them.

A node without its fence agent cannot fence the other node, which goes unnoticed until a failover.
The package of the fence agents runs this module as a program, because it has no `mailha` command.
"""

from __future__ import annotations

import sys
from typing import Iterator

from mailha.agent.loading import FENCE_AGENTS
from mailha.cluster import cib, devices
from mailha.common import errors
from mailha.node.machine import Machine

CIB_TIMEOUT = 5.0
"""Timeout for reading the CIB, in seconds.

It is short, because every removal on a node without a cluster waits this long: a stopped cluster
cannot be told apart from one that is still starting.
"""


def obstacles(machine: Machine) -> Iterator[errors.Failed]:
    """Yield an error for each reason why the fence agents must not be removed now."""
    try:
        configuration = cib.read(machine, CIB_TIMEOUT)
    except errors.MailhaError:
        return  # no cluster is running here, so this node does not fence
    configured = devices.devices(configuration)
    names = sorted(name for name, device in configured.items() if device.agent in FENCE_AGENTS)
    if names:
        yield errors.Failed(
            f"the cluster uses mailha's fence agents ({', '.join(names)}), so this node could no "
            "longer fence",
            remedy="stop the cluster on this node first ('crm cluster stop', 'pcs cluster stop'), "
            "or replace these devices",
        )


if __name__ == "__main__":
    for obstacle in obstacles(Machine()):
        sys.exit(f"fence-agents-mailha: {obstacle}")
