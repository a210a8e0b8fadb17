# SPDX-License-Identifier: GPL-2.0-or-later
"""Ask systemd whether the next boot has an ordering cycle that can keep the cluster from starting.

systemd breaks a cycle by dropping the start of any one of its units. A cycle among other units
does not concern the cluster, and is not reported.
"""

from __future__ import annotations

import os
import re

from mailha.common import errors
from mailha.node.commands import ENVIRONMENT, ChildMissing
from mailha.node.machine import Machine

TIMEOUT = 120.0

_CLUSTER = {"pacemaker.service", "pacemaker_remote.service", "corosync.service"}
_UNIT_PATH = "/etc/systemd/system:/run/systemd/generator:/run/systemd/generator.late:"
"""systemd-analyze runs no generators, so it gets their results. The last colon adds the default."""


def cycle(machine: Machine) -> list[str]:
    """Return the units of such a cycle, or [] if there is none. Raises errors.Failed."""
    try:
        result = machine.children.run(
            ["systemd-analyze", "verify", "--man=no", "default.target"], timeout=TIMEOUT,
            environment={**ENVIRONMENT, "SYSTEMD_UNIT_PATH": _UNIT_PATH}, accept=range(256))
    except ChildMissing:
        return []
    output = os.fsdecode(result.stdout + result.stderr)
    cycles = [set(re.findall(r"(\S+)/(?:start|stop|verify-active)\b", report))
              for report in output.split("Found ordering cycle")[1:]]
    # The exit code shows neither a cycle nor that no unit was read.
    unknown = re.search(r".*(Failed to initialize manager|ordering cycle).*", output)
    if unknown and not any(cycles):
        raise errors.Failed(f"cannot check the boot order: {errors.one_line(unknown[0])}",
                            remedy="run 'systemd-analyze verify default.target'")
    for units in cycles:
        if units & _CLUSTER:
            return sorted(units)
    return []


def require_no_cycle(machine: Machine) -> None:
    """Raise errors.Failed if the next boot has such a cycle."""
    if units := cycle(machine):
        raise errors.Failed(
            f"the boot has an ordering cycle, so Pacemaker may not start: {' '.join(units)}",
            remedy="remove an After= or Before= from one of these units, and repeat the command")
