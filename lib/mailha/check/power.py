# SPDX-License-Identifier: GPL-2.0-or-later
"""Check that each fencing device reports its running node as on.

A device that reports "off" is controlling some other machine. Pacemaker's monitor only tests
whether a device answers. This rule detects a replaced BMC, or a mixed-up address, outlet or virtual
machine, before a real failure exposes it.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Iterator

from mailha.check.cluster import Situation
from mailha.check.fact_types import PowerReading
from mailha.cluster import pacemaker, power
from mailha.cluster.cib import Cib
from mailha.cluster.device_parameters import ValueUnknown
from mailha.cluster.devices import Device, devices
from mailha.cluster.fence_agents import PLUG
from mailha.cluster.pacemaker import Status
from mailha.cluster.secrets import SecretUnusable
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, WARNING, Finding
from mailha.node.machine import Machine

RECHECK_DELAY = 8.0
"""Delay before a node that is reported as "off" is checked again, in seconds. The node may have
just died, and Corosync needs this long to notice.
"""


OWN_DEVICE_TIMEOUT = 3.0
"""Timeout for the device that fences this node, in seconds. It is short because a node often cannot
reach its own BMC.
"""


def read(machine: Machine, cib: Cib, here: str, status: Status, seconds: float
         ) -> list[PowerReading]:
    """Query all devices in parallel for the power states.

    seconds: the timeout for each device.
    """
    queries = [(device, node) for device in devices(cib).values()
               if power.can_be_read(device) and not device.is_stopped
               for node in status.online if _is_for(device, node)]

    def query(pair: tuple[Device, str]) -> PowerReading | None:
        device, node = pair
        try:
            is_on = power.is_on(machine, cib, device, node,
                                min(seconds, OWN_DEVICE_TIMEOUT) if node == here else seconds)
            if not is_on and node != here:
                machine.clock.sleep(RECHECK_DELAY)
                is_on = node not in pacemaker.status(machine, seconds).online \
                    or power.is_on(machine, cib, device, node, seconds)
            return PowerReading(device.name, node, is_on)
        except (ValueUnknown, SecretUnusable, errors.NotRoot):
            return None         # the device was not asked, and check/fencing.py reports why
        except errors.MailhaError as error:
            return PowerReading(device.name, node, True, error.reason)

    if not queries:
        return []
    with ThreadPoolExecutor(len(queries)) as executor:
        return [reading for reading in executor.map(query, queries) if reading]


def _is_for(device: Device, node: str) -> bool:
    """Return True if a device definitely fences a node, judging by its host list or plug name."""
    if device.nodes is None:
        return device.node == node.lower() or PLUG[0] in device.method.chosen_by
    return device.may_fence(node) and device.node in ("", node.lower())


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the devices that report a running node as off, or that do not answer.

    A missing answer is ignored on a node that does not run the device, because many BMCs cannot be
    reached from their own machine. It is also ignored if Pacemaker already shows the device as
    failed.
    """
    status = situation.status
    for reading in situation.power:
        if not reading.is_on:
            yield Finding(
                catalog.FENCE_POWER, CRITICAL,
                f"'{reading.device}' reports {reading.node} as off, but "
                "the node is running", "The device controls a different machine, or none at all. "
                f"If the nodes lose contact, {reading.node} keeps writing to the disk that the "
                "other node mounts.",
                "correct its address, or its outlet or virtual machine (plug, pcmk_host_map)")
        elif reading.failure and situation.here in status.places.get(reading.device, ()) \
                and reading.device not in status.failed:
            yield Finding(
                catalog.FENCE_SILENT, WARNING,
                f"'{reading.device}' cannot read the power state of {reading.node}: "
                f"{reading.failure}",
                f"If {reading.node} fails, fencing may fail, and then no node takes over.",
                "try again in a minute; if it still does not answer, check the device and its "
                "cable")
