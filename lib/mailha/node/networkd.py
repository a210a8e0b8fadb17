# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether a restart of systemd-networkd removes a floating address.

networkd deletes each address that is not in its configuration. The package systemd restarts it at
each upgrade, whatever needrestart is told.
"""

from __future__ import annotations

import os
import re
import shlex
from typing import Iterable

from mailha.common import errors
from mailha.node import routes
from mailha.node.disks import read_sys_file
from mailha.node.machine import Machine

UNIT = "systemd-networkd.service"
LINKS = "/run/systemd/netif/links"

_DIRECTORIES = ("/usr/lib/systemd/network", "/run/systemd/network", "/etc/systemd/network")
"""A drop-in hides those with the same name in the directories before it."""


def networks_that_drop(machine: Machine, addresses: Iterable[str]) -> list[str]:
    """Return the names of the .network files that would remove one of the addresses."""
    if not machine.files.names(LINKS):
        return []
    names = set()
    for address in addresses:
        try:
            interface = routes.interface_for(machine, address)
        except (errors.Failed, ValueError):
            continue  # the finding address-interface reports this
        index = read_sys_file(machine, f"/sys/class/net/{interface}/ifindex")
        file = re.search(r"(?m)^NETWORK_FILE=(.+)", read_sys_file(machine, f"{LINKS}/{index}"))
        if file and not _keeps_addresses(machine, file[1]):
            names.add(os.path.basename(file[1]))
    return sorted(names)


def remedy(network: str) -> str:
    """Return the command for one .network file. networkd reads the result when it restarts."""
    directory = shlex.quote(f"{_DIRECTORIES[-1]}/{network}.d")
    text = r"[Network]\nKeepConfiguration=static\n"
    return f"mkdir -p {directory}; printf '{text}' >{directory}/zz-keep.conf"


def _keeps_addresses(machine: Machine, file: str) -> bool:
    drop_ins = {}
    for parent in _DIRECTORIES:
        directory = f"{parent}/{os.path.basename(file)}.d"
        for name in machine.files.names(directory):
            if name.endswith(".conf"):
                drop_ins[name] = f"{directory}/{name}"
    values: list[bytes] = []
    for path in (file, *(drop_ins[name] for name in sorted(drop_ins))):
        if machine.files.modified(path) is not None:
            # CriticalConnection is the old name, which netplan writes for "critical: true".
            setting = rb"(?m)^\s*(?:KeepConfiguration|CriticalConnection) *= *(\S*)"
            values += re.findall(setting, machine.files.read(path))
    return bool(values) and values[-1].lower() in (b"static", b"yes", b"true", b"on", b"1")
