# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about a fenced node that comes back too early, without Pacemaker, or with old memory."""

from __future__ import annotations

import shlex
from typing import Iterator

from mailha.check import watchdog
from mailha.check.cluster import Situation
from mailha.cluster import boot, resuming
from mailha.cluster.devices import devices
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the problems that can occur when a fenced node is powered on again."""
    yield from _missing_boot_delay(situation)
    yield from _resuming_devices(situation)
    for node, facts in situation.facts.items():
        if facts.boot_cycle:
            yield Finding(catalog.BOOT_CYCLE, WARNING,
                          f"the boot of {node} has an ordering cycle: {' '.join(facts.boot_cycle)}",
                          "After a reboot Pacemaker may not start, and the node cannot take over.",
                          "mailha guards repair", node)


def _missing_boot_delay(situation: Situation) -> Iterator[Finding]:
    """Yield the nodes without a boot delay. Skip clusters without fencing.

    Without the delay, a fenced node may be back before its fencing has been reported, and Pacemaker
    then stops on that node. Normally this is only a note: most servers boot slowly enough, and the
    offline node would get a warning of its own. With diskless sbd it is a warning, because most
    servers finish booting while Pacemaker is still waiting for the watchdog timeout.
    """
    is_diskless = watchdog.is_diskless(situation.cib)
    if not devices(situation.cib) and not is_diskless:
        return
    for node, facts in situation.facts.items():
        if facts.boot_delay is False and is_diskless and situation.service:
            yield Finding(catalog.BOOT_DELAY, WARNING,
                          f"Corosync starts on {node} without a boot delay",
                          "If the node is up again while Pacemaker is still waiting for its "
                          "watchdog, it is reset again and delays the failover.",
                          f"systemctl enable {boot.UNIT}", node)
        elif facts.boot_delay is False:
            yield Finding(catalog.BOOT_DELAY, NOTE,
                          f"Corosync starts on {node} without a boot delay",
                          "If the node is up again before its fencing is reported, Pacemaker stops "
                          "there, and the node cannot take over.", f"systemctl enable {boot.UNIT}",
                          node)


def _resuming_devices(situation: Situation) -> Iterator[Finding]:
    """Yield the devices with which Pacemaker would resume a suspended virtual machine."""
    configured = devices(situation.cib)
    for device, parameters in resuming.missing_parameters(situation.cib).items():
        commands = [f"crm_resource --resource {shlex.quote(device)} --set-parameter {name} "
                    f"--parameter-value {value}" for name, value in parameters.items()]
        yield Finding(
            catalog.FENCE_RESUMES, WARNING,
            f"the fencing device '{device}' ({configured[device].agent}) can resume a suspended "
            "virtual machine, because it does not leave a fenced machine off",
            "That node still has the disk mounted, so two nodes write to it.", "; ".join(commands))
