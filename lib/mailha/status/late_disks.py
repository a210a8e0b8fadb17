# SPDX-License-Identifier: GPL-2.0-or-later
"""Let a node start a disk again that was missing at its last attempt, such as a late LUN.

Pacemaker would keep the node banned until failure-timeout, even if no other node can run the mail.
"""

from __future__ import annotations

from typing import Callable

from mailha.check import disk_access
from mailha.check.cluster import Situation
from mailha.check.node import shared_disks
from mailha.cluster import disks, pacemaker
from mailha.node.machine import Machine

NO_DEVICE = "Couldn't find device"
"""How ocf:heartbeat:Filesystem begins its exit reason."""

TIMEOUT = 60.0


def clear_failures(machine: Machine, situation: Situation, log: Callable[[str], None]) -> None:
    """Clean up each such failure on this node if the disk can be read now. Raises errors.Failed."""
    failed = set()
    for failure in situation.status.failures:
        if failure.node == situation.here and failure.reason.startswith(NO_DEVICE):
            failed.add(failure.resource)
    for resource in shared_disks(situation.cib) if failed else ():
        name, device = resource.identifier, resource.value("device")
        number = disks.device_number(machine, device) if name in failed else ""
        if number and not disk_access.collect(machine, number, device, []).problem:
            log(f"{device} has appeared; cleaning up the failed start of '{name}'")
            command = ["crm_resource", "--cleanup", "--force", "-r", name, "-N", situation.here]
            pacemaker.run_tool(machine, command, TIMEOUT)
