# SPDX-License-Identifier: GPL-2.0-or-later
"""The packages that the site's servers use, but that have no unit and no file in /etc.

An administrator's tool, such as htop, is not among them.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Collection, Sequence

from mailha.node.machine import Machine
from mailha.node.open_files import of_memory
from mailha.site.inventory import units
from mailha.site.inventory.packages import SITE, PackageDatabase, matcher
from mailha.site.inventory.units import InventoryUnit

_is_loaded_on_demand = matcher(["libsasl2-modules*", "cyrus-sasl-*", "roundcube*"])
_is_unused = matcher(["*-doc", "*-docs", "*-dev", "*-devel", "*-dbg*", "*-debug*", "*-examples"])


def find(machine: Machine, database: PackageDatabase, site: Sequence[InventoryUnit]) -> list[str]:
    """Return the packages that belong to a server, or from which it has loaded a library."""
    servers = [unit for unit in site if unit.listens]
    # The names matter because a server such as Postfix loads a plugin only while it needs it.
    sources = {unit.source for unit in servers}
    names = set()
    for name, package in database.packages.items():
        # A library counts only if it is loaded: an upgrade may have left it behind.
        is_related = {package.source, name.partition("-")[0]} & sources and name[:3] != "lib"
        if is_related or _is_loaded_on_demand(name):
            names.add(name)
    for path in _loaded_files(machine, {unit.name for unit in servers}):
        names.update(database.owners.get(database.canonical(path), ()))
    plain = {name.partition(":")[0] for name in names if database.packages[name].kind == SITE}
    return sorted(name for name in plain if not _is_unused(name))


def _loaded_files(machine: Machine, unit_names: Collection[str]) -> set[str]:
    """Return the files that the units have mapped, by one process of each program."""
    seen = set()
    paths: set[str] = set()
    for pid, unit in units.processes(machine):
        if unit not in unit_names:
            continue
        with suppress(OSError):  # the process has ended
            program = (unit, os.readlink(f"{machine.root}/proc/{pid}/exe"))
            if program not in seen:
                seen.add(program)
                paths.update(file.path for file in of_memory(machine, pid) if file.is_code)
    return paths
