# SPDX-License-Identifier: GPL-2.0-or-later
"""The instances of Postfix that run in containers."""

from __future__ import annotations

import os
import re

from mailha.node.machine import Machine
from mailha.products.postfix import instances
from mailha.site.docker import engine


def running(machine: Machine) -> list[instances.PostfixInstance]:
    """Return the instances with their settings. Raises errors.Failed or OSError."""
    names = {container.id: container.name for container in engine.containers(machine)}
    found = []
    for identifier, pid in engine.postfix_masters(machine):
        environment = os.fsdecode(machine.files.read(f"/proc/{pid}/environ"))
        setting = re.search(r"\bMAIL_CONFIG=([\w./-]+)", environment)
        container = instances.PostfixContainer(
            engine.COMMAND, names.get(identifier, identifier), pid
        )
        found.append(instances.read(machine, setting[1] if setting else "/etc/postfix", container))
    return found
