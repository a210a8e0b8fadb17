# SPDX-License-Identifier: GPL-2.0-or-later
"""Which units have failed, and why, in their own words."""

from __future__ import annotations

import os
import re
import shlex
from typing import Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import Node
from mailha.services import managers
from mailha.site.inventory import units

MAX_RESTARTS = 3
"""A unit that systemd restarts slowly never reaches the state "failed"."""

MAX_LINE = 240

_REMEDIES = (
    ("address already in use", "stop the program that uses the same port on {node}"),
    ("cannot assign requested", "configure the service to listen on all addresses"),
    ("no space left", "free some disk space on {node}"),
    ("permission denied", "give that path the same owner and mode on both machines"),
    ("no such file|not found|not exist",
     "create what is missing on {node}, or make its directory move (+PATH at the question about "
     "the machine, or 'move:' in the answers file)"),
    ("", "correct that, or answer that the service belongs to the machine"))


@remote
def not_loaded(machine: Machine, names: Sequence[str]) -> dict[str, str]:
    """Return the state of each unit that is missing, masked or invalid."""
    return {unit["Id"]: unit["LoadState"] for unit in units.show(machine, names, "Id,LoadState")
            if unit["LoadState"] != "loaded"}


@remote
def failed(machine: Machine, names: Sequence[str]) -> list[str]:
    """Return those of the units for which waiting is useless."""
    return [unit["Id"] for unit in units.show(machine, names, "Id,ActiveState,SubState,NRestarts")
            if unit["ActiveState"] == "failed" or unit["SubState"] == "auto-restart"
            and int(unit.get("NRestarts", 0)) >= MAX_RESTARTS]


@remote
def _log(machine: Machine, unit: str, since: int) -> list[str]:
    """Return what a unit has logged, or else what systemd has logged about it."""
    for match in (f"_SYSTEMD_UNIT={unit}", f"--unit={unit}"):
        output = machine.children.run(
            ["journalctl", "--quiet", "--no-pager", "--lines=500", "--output=cat",
             f"--since=@{since}" if since else "--since=-10min", match],
            timeout=units.TIMEOUT, accept=(0, 1)).stdout
        if output.strip():
            break
    return [" ".join(line.split()) for line in os.fsdecode(output).splitlines() if line.strip()]


def explain(node: Node, unit: str, problem: str, since: int) -> errors.Failed:
    """Return the error for a unit, with its first error, its last log line, and a remedy.

    since: the time before its start; 0 if that is unknown.
    """
    lines = node.call(_log, unit=unit, since=since)
    cause = managers.find_cause(lines)
    if cause:
        problem += f'; its first error: "{cause[:MAX_LINE]}"'
    if lines and lines[-1] != cause:
        problem += f'; its last log line: "{lines[-1][:MAX_LINE]}"'
    remedy = next(text for pattern, text in _REMEDIES if re.search(pattern, cause.lower()))
    return errors.Failed(problem, remedy=(
        f"{remedy.format(node=node.name)}, and run 'mailha setup' again; 'journalctl -u "
        f"{shlex.quote(unit)}' on {node.name} shows more"))
