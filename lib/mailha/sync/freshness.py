# SPDX-License-Identifier: GPL-2.0-or-later
"""Decide within milliseconds that a standby has the current configuration.

An ordinary failover or switchover then starts the mail without asking the other node; see
mailha.sync.catching_up. Several agents load this module, so it must stay quick to import.
"""

from __future__ import annotations

import math
import os
from contextlib import suppress
from typing import Callable

from mailha.common import errors
from mailha.node.commands import ChildTimedOut
from mailha.node.machine import Machine
from mailha.services import contents
from mailha.sync.places import STATE_DIRECTORY, SyncPlaces

STAMP = "/run/mailha/sync/.compared"
"""The monotonic time of the last full comparison that this node has received since its boot."""

MAX_AGE = 90.0
"""How long a comparison counts as current, in seconds: its interval, plus a failover."""

MAX_FAILOVER_TIME = 600.0
"""If the peer is lost, a comparison within this many seconds shows that nothing is missing."""

BEHIND = "mailha-sync-behind"
"""The private node attribute that tells a node whether the sender has changes for it.

It travels by Corosync when SSH fails. It belongs to the receiver, so it outlives the sender.
"""

NO_BACKLOG, IN_TRANSIT, OVERDUE = "false", "sending", "true"
"""The values of BEHIND. IN_TRANSIT lasts from a change until its acknowledgement."""

ATTRIBUTE_COMMAND = ("/usr/sbin/attrd_updater", "--name", BEHIND)
ATTRIBUTE_TIMEOUT = 2.0


def stamp(resource: str = "") -> str:
    """Return the path of a resource's STAMP. Here and below, "" stands for profile=site."""
    return f"{STAMP}-{resource}" if resource else STAMP


def record_comparison(machine: Machine, resource: str = "") -> None:
    """Record that this node has just received everything."""
    with suppress(errors.Failed):  # without the stamp, a start asks the other node
        machine.files.make_directory(os.path.dirname(STAMP))
        machine.files.write_atomic(stamp(resource), str(machine.clock.monotonic()).encode(), 0o600)


def age(machine: Machine, node: str, resource: str = "") -> float:
    """Return the seconds since the last comparison; infinity if a change may be missing."""
    seconds = stamp_age(machine, resource)
    if seconds < math.inf and backlog(machine, node) == NO_BACKLOG:
        return seconds
    return math.inf


def stamp_age(machine: Machine, resource: str) -> float:
    """Return the seconds since the last comparison; infinity if there was none since the boot."""
    try:
        compared_at = float(machine.files.read(stamp(resource)))
    except (OSError, ValueError, errors.Failed):
        return math.inf
    return machine.clock.monotonic() - compared_at


def backlog(machine: Machine, node: str) -> str:
    """Return the value of BEHIND that the sender has last announced for a node."""
    query = [*ATTRIBUTE_COMMAND, "--node", node, "--query"]
    try:
        output = os.fsdecode(machine.children.run(query, timeout=ATTRIBUTE_TIMEOUT).stdout)
    except ChildTimedOut:
        return OVERDUE
    except errors.Failed:
        return NO_BACKLOG  # the attribute was never set
    for value in (OVERDUE, IN_TRANSIT):
        if f'value="{value}"' in output:
            return value
    return NO_BACKLOG


def assess_before_start(
    machine: Machine, node: str, warn: Callable[[str], None], timeout: float
) -> None:
    """In a cluster made by hand, begin any deferral before the MTA starts. Never raises an error.

    Setup's pairs need no call, because site-mounts has decided.
    """
    try:
        if machine.files.exists(contents.FILE):
            return
        resources = [
            name for name in machine.files.names(STATE_DIRECTORY) if _is_received(machine, name)
        ]
        if any(age(machine, node, resource) > MAX_AGE for resource in resources):
            result = machine.children.run(["mailha", "sync", "assess", node], timeout=timeout)
            for line in os.fsdecode(result.stdout).splitlines():
                warn(line)
    except errors.Failed as error:
        warn(f"the configuration may be out of date: {error.reason}")


def _is_received(machine: Machine, resource: str) -> bool:
    """Return True if this node has a state for a resource, and is not its sender."""
    if resource.startswith("."):
        return False
    places = SyncPlaces(resource)
    return machine.files.exists(places.state) and not machine.files.exists(places.settings)
