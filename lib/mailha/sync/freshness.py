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

BEHIND = "mailha-sync-behind"
"""The private node attribute of a node that the sender could not give all changes.

It travels by Corosync when SSH fails. It belongs to the receiver, so it outlives the sender.
"""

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
    try:
        compared_at = float(machine.files.read(stamp(resource)))
    except (OSError, ValueError, errors.Failed):
        return math.inf
    try:
        query = [*ATTRIBUTE_COMMAND, "--node", node, "--query"]
        if b'value="true"' in machine.children.run(query, timeout=ATTRIBUTE_TIMEOUT).stdout:
            return math.inf
    except ChildTimedOut:
        return math.inf
    except errors.Failed:
        pass  # the attribute was never set
    return machine.clock.monotonic() - compared_at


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


def announce(machine: Machine, node: str, *, is_behind: bool) -> None:
    """Tell a peer, through the cluster, whether it lacks changes."""
    update = ["--node", node, "--private", "--update", "true" if is_behind else "false"]
    with suppress(errors.Failed):  # the peer's stamp expires in any case
        machine.children.run([*ATTRIBUTE_COMMAND, *update], timeout=ATTRIBUTE_TIMEOUT)
