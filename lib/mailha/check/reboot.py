# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about a fenced node that comes back: too early, or with the memory that it had."""

from __future__ import annotations

import shlex
from typing import Iterator

from mailha.check import watchdog
from mailha.check.cluster import Situation
from mailha.check.finding import NOTE, WARNING, Finding
from mailha.cluster import boot
from mailha.cluster.cib import every, property_values
from mailha.cluster.devices import devices


def examine(found: Situation) -> Iterator[Finding]:
    """Yield what can go wrong when a fenced node is switched on again."""
    yield from _too_early(found)
    yield from _resumed(found)


def _too_early(found: Situation) -> Iterator[Finding]:
    """Yield the nodes without a delay at boot. Silent without fencing, and about older releases.

    It is a note: most servers boot slowly enough, and a node that stays out is a warning itself.
    But few servers need as long as the wait for a watchdog.
    """
    is_diskless = watchdog.is_diskless(found.cib)
    if not devices(found.cib) and not is_diskless:
        return
    for node, facts in found.facts.items():
        if facts.boot_delay is False and is_diskless and found.service:
            yield Finding("boot-delay", WARNING, f"Corosync starts on {node} at once after a boot",
                          "If the node is back before the wait for its watchdog is over, it is "
                          "reset again and delays the failover.", f"systemctl enable {boot.UNIT}",
                          node)
        elif facts.boot_delay is False:
            yield Finding("boot-delay", NOTE, f"Corosync starts on {node} at once after a boot",
                          "If the node is back before its fencing is reported, its Pacemaker "
                          "stops, and nothing can take over.", f"systemctl enable {boot.UNIT}",
                          node)


def _resumed(found: Situation) -> Iterator[Finding]:
    """Yield the devices that resume a suspended virtual machine. Silent if they leave it off."""
    known = devices(found.cib)
    is_left_off = any(action in ("off", "poweroff") for name in ("stonith-action", "fencing-action")
                      for action in property_values(found.cib, name))
    for resource in every(found.cib):
        device = known.get(resource.identifier)
        if device is None or not device.method.resumes or device.is_stopped or is_left_off \
                or resource.value("pcmk_reboot_action") == "off":
            continue
        remedy = f"crm_resource -r {shlex.quote(device.name)} --set-parameter pcmk_reboot_action " \
            "--parameter-value off; then start a fenced machine yourself, and never by resuming it"
        yield Finding(
            "fence-resumes", WARNING, f"the fencing device '{device.name}' ({device.agent}) treats "
            "a suspended virtual machine as off, and its reboot resumes it",
            "That node has the disk still mounted, and two nodes write to it.",
            "use fence_libvirt: man fence_libvirt" if device.agent == "fence_virsh" else remedy)
