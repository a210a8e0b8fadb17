# SPDX-License-Identifier: GPL-2.0-or-later
"""Do the fencing devices say "on" of nodes that run? One that does not is that of another machine.

Pacemaker's monitor only sees whether a device answers. A BMC that was replaced, an address, an
outlet or a virtual machine that was exchanged is found here, and not on the night it matters.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Iterator, NamedTuple, Sequence

from mailha.check.finding import CRITICAL, WARNING, Finding
from mailha.cluster import pacemaker, power
from mailha.cluster.cib import Cib
from mailha.cluster.devices import Device, devices
from mailha.cluster.fence_agents import PLUG
from mailha.cluster.pacemaker import Status
from mailha.common import errors
from mailha.node.machine import Machine

DOUBT = 8.0
"""Seconds until a node that reads "off" is looked at again: it may have died this moment, and
Corosync takes as long to notice."""


OWN = 3.0
"""Seconds for the device of this node, which may be out of its reach."""


class PowerReading(NamedTuple):
    """What a device says of a node that is online. failure: why it says nothing, else ""."""

    device: str
    node: str
    is_on: bool
    failure: str = ""


def read(machine: Machine, cib: Cib, here: str, status: Status, seconds: float
         ) -> list[PowerReading]:
    """Return what the devices say, all asked at once. seconds: for the answer of each."""
    asked = [(device, node) for device in devices(cib).values()
             if power.can_be_read(device) and not device.is_stopped
             for node in status.online if _is_for(device, node)]

    def ask(pair: tuple[Device, str]) -> PowerReading:
        device, node = pair
        try:
            is_on = power.is_on(machine, cib, device, node,
                                min(seconds, OWN) if node == here else seconds)
            if not is_on and node != here:
                machine.clock.sleep(DOUBT)
                is_on = node not in pacemaker.status(machine, seconds).online \
                    or power.is_on(machine, cib, device, node, seconds)
            return PowerReading(device.name, node, is_on)
        except errors.MailhaError as error:
            return PowerReading(device.name, node, True, error.reason)

    if not asked:
        return []
    with ThreadPoolExecutor(len(asked)) as executor:
        return list(executor.map(ask, asked))


def _is_for(device: Device, node: str) -> bool:
    """Tell whether a device is certainly for a node, by its list or by the plug of that name."""
    if device.nodes is None:
        return device.node == node.lower() or PLUG[0] in device.method.chosen_by
    return device.may_fence(node) and device.node in ("", node.lower())


def examine(readings: Sequence[PowerReading], here: str, status: Status) -> Iterator[Finding]:
    """Yield what is wrong with them.

    Silent where a device does not answer a node that does not use it: many a BMC cannot be reached
    from its own machine. Also where Pacemaker says that it has failed.
    """
    for each in readings:
        if not each.is_on:
            yield Finding(
                "fence-power", CRITICAL, f"'{each.device}' says that {each.node} is off, and it "
                "runs", "It switches off another machine, or none. When the nodes lose each other, "
                f"{each.node} goes on writing to the disk that the other one mounts.",
                "correct its address, or its outlet or virtual machine (plug, pcmk_host_map)")
        elif each.failure and here in status.places.get(each.device, ()) \
                and each.device not in status.failed:
            yield Finding(
                "fence-silent", WARNING,
                f"'{each.device}' does not say whether {each.node} is on: {each.failure}",
                f"When {each.node} dies it may not be switched off, and then nothing takes over.",
                "see whether it answers in a minute; if not, look at the device and at its cable")
