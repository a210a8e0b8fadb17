# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the files that give a machine a floating address when it boots.

Such a machine takes the clients from the active node, until Pacemaker has started on it.
"""

from __future__ import annotations

import glob
import os
import re
from typing import Collection

from mailha.node.machine import Machine
from mailha.site.inventory.places import read_text
from mailha.sync.node_identity import Identity

FILES = (
    "/etc/network/interfaces",
    "/etc/network/interfaces.d/*",
    "/etc/network/if-up.d/*",
    "/etc/netplan/*.yaml",
    "/etc/systemd/network/*.network",
    "/etc/systemd/network/*.network.d/*.conf",
    "/etc/NetworkManager/system-connections/*",
    "/etc/sysconfig/network*/ifcfg-*",
    "/etc/cloud/cloud.cfg.d/*.cfg",
    "/etc/dhcpcd.conf",
    "/etc/rc.local",
    "/etc/rc.d/rc.local",
    "/etc/systemd/system/*.service",
    "/etc/crontab",
    "/etc/cron.d/*",
)

_BACKUP = re.compile(r"(~|\.(bak|old|orig|save|rpm\w+|dpkg-\w+))$")

_ASSIGNMENT = re.compile(
    r"^\s*(?:-\s*|static\s+ip6?_)?address\d*\s*[\s=:]\s*([^\s,]+)"  # a gateway follows the comma
    r"|^\s*IP(?:V6)?ADDR\w*=(.*)"
    r"|^\s*(?:-\s*(?=\S+\s*$)|addresses:)(.*/\d.*)"  # netplan; a name server has no prefix length
    r"|\b(?:ip\s+(?:-\S+\s+)*a\w*\s+(?:a|add|replace)|ifconfig)\s([^;&|]*)",
    re.IGNORECASE,
)
"""A line that assigns an address. A route, a name server or a firewall rule only mentions one."""


def find(machine: Machine, addresses: Collection[str]) -> dict[str, str]:
    """Return the files that assign one of the addresses, each with that address."""
    wanted, assigning = Identity("", addresses), {}
    for pattern in FILES:
        for file in sorted(glob.glob(glob.escape(machine.root) + pattern)):
            if _BACKUP.search(file) or not os.path.isfile(file):
                continue
            path = file.removeprefix(machine.root)
            if address := wanted.found_in(_assigned(read_text(machine, path))):
                assigning[path] = address
    return assigning


def _assigned(text: str) -> bytes:
    values: list[str] = []
    for line in text.splitlines():
        for groups in _ASSIGNMENT.findall(line.partition("#")[0]):
            values += groups
    return os.fsencode(" ".join(values))
