# SPDX-License-Identifier: GPL-2.0-or-later
"""Which watchdog a pair has, and what a node needs for it."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Sequence

from mailha.common import errors
from mailha.pair.node import Node
from mailha.site.model.model import DISK, WITNESS, Site
from mailha.steps import corosync, watchdog, witness
from mailha.steps.step import Step

NONE = "none"

KINDS = (NONE, WITNESS, DISK)


@dataclass
class WatchdogConfig:
    """The watchdog settings of a pair.

    kind: the tie-breaker, or NONE for no watchdog.
    witness: the address of the witness.
    authority: the witness's CA certificate.
    disk: the sbd disk.
    softdog: the nodes for which the administrator has accepted softdog.
    """

    kind: str = NONE
    witness: str = ""
    authority: str = ""
    disk: str = ""
    softdog: list[str] = field(default_factory=list)


def read_config(node: Node) -> WatchdogConfig:
    """Return the settings that setup has configured on a node, even if they are incomplete."""
    settings, host = watchdog.settings(node), witness.address(node)
    if settings and settings.disks:
        return WatchdogConfig(DISK, disk=settings.disks[0])
    return WatchdogConfig(WITNESS, host) if settings or host else WatchdogConfig()


def require_not_pausable(site: Site, nodes: Sequence[Node]) -> None:
    """Raise errors.Failed for virtual machines with a shared disk and no fence device.

    The watchdog would be their only fencing.
    """
    if site.mirror or site.fencing:
        return
    for node in nodes:
        if corosync.is_virtual(node):
            raise errors.Failed(
                f"{node.name} is a virtual machine on a shared disk. Its watchdog stops while it "
                "is paused, so it can destroy mail when it resumes",
                remedy="either fence it through the hypervisor, with the watchdog as the last "
                "resort, or use DRBD",
            )


def installation_steps(node: Node, planned: WatchdogConfig) -> list[Step]:
    """Return the steps that give a node the software for a watchdog."""
    names = ["sbd", witness.UNIT] if planned.kind == WITNESS else ["sbd"]
    steps: list[Step] = [watchdog.InstallSbd(node, names)]
    if node.name in planned.softdog:
        steps.append(watchdog.LoadSoftdog(node))
    else:
        steps.append(watchdog.ListDriver(node))
    return steps
