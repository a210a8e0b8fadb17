# SPDX-License-Identifier: GPL-2.0-or-later
"""The facts about sbd and the watchdog on a node. The rules are in mailha.check.watchdog."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, field

from mailha.cluster import watchdog
from mailha.cluster.watchdog import SbdSettings
from mailha.common import errors
from mailha.node.disks import read_sys_file
from mailha.node.machine import Machine

UNIT = "sbd.service"

SOFTDOG = "Software Watchdog"
"""The identity string of the softdog kernel module."""

TIMEOUT = 5.0


@dataclass
class SbdFacts:
    """The state of sbd on one node.

    timeout: the watchdog timeout in seconds. If sbd uses a disk, it is read from the disk's header.
    message_wait: the msgwait value in that header; 0 if there is no disk or it does not respond.
    is_virtual: True in a virtual machine.
    """

    is_enabled: bool = False
    is_running: bool = False
    timeout: int = 0
    disks: list[str] = field(default_factory=list)
    delays_start: bool = False
    message_wait: int = 0
    is_softdog: bool = False
    is_virtual: bool = False

    @property
    def settings(self) -> SbdSettings:
        """The settings, in the form that the timeout rules need."""
        return SbdSettings(timeout=self.timeout, disks=tuple(self.disks))


def collect(machine: Machine) -> SbdFacts:
    """Return the facts of this node. Without sbd, no command is run. Raises errors.Failed."""
    settings, is_enabled = watchdog.read(machine), machine.files.exists(watchdog.LINK)
    if settings is None and not is_enabled:
        return SbdFacts()
    settings = settings or SbdSettings()
    facts = SbdFacts(is_enabled, is_running(machine), settings.timeout, list(settings.disks),
                     settings.delays_start)
    if facts.is_running:
        name = os.path.basename(settings.device)
        # /dev/watchdog is an alias of the first watchdog.
        identity = f"/sys/class/watchdog/{name}{'0' * (name == 'watchdog')}/identity"
        facts.is_softdog = read_sys_file(machine, identity) == SOFTDOG
        facts.is_virtual = machine.children.run(["systemd-detect-virt", "--vm", "--quiet"],
                                                timeout=TIMEOUT, accept=(0, 1)).code == 0
        if facts.disks:
            _read_header(machine, facts)
    return facts


def is_running(machine: Machine) -> bool:
    """Return True if sbd is running. Raises errors.Failed."""
    return machine.systemd.units([UNIT], timeout=TIMEOUT)[UNIT].active == "active"


def _read_header(machine: Machine, facts: SbdFacts) -> None:
    """Add the timeouts from the first disk. One is enough: sbd refuses disks that differ."""
    dump = machine.children.run(["sbd", "-d", facts.disks[0], "dump"], timeout=TIMEOUT).stdout
    timeouts = dict(re.findall(r"Timeout \((\w+)\) *: (\d+)", os.fsdecode(dump)))
    if "watchdog" not in timeouts or "msgwait" not in timeouts:
        raise errors.Failed(f"'sbd -d {facts.disks[0]} dump' does not show the timeouts")
    facts.timeout, facts.message_wait = int(timeouts["watchdog"]), int(timeouts["msgwait"])
