# SPDX-License-Identifier: GPL-2.0-or-later
"""Ask config-sync's sender for its present problems.

Pacemaker keeps the first reason of a degraded resource until the exit code changes, and notices a
repair only at the next monitor.
"""

from __future__ import annotations

from contextlib import suppress

from mailha.cluster.cib import Cib, all_resources
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.site.model.model import SYNC
from mailha.sync import control, outdated
from mailha.sync.outdated import Outdated
from mailha.sync.settings import SyncPlaces

REPLY_TIMEOUT = 1.0
"""The sender replies from its memory, within milliseconds."""

COMPARE_TIMEOUT = 5.0
"""How long to wait for a new comparison, in seconds. The sender finishes it in any case."""


def collect(machine: Machine, cib: Cib) -> dict[str, str]:
    """Return the problems of each resource that sends from this node; "" if it has none.

    A sender that does not reply, or whose reply has no reason, is left out.
    """
    reasons = {}
    for resource in all_resources(cib):
        if resource.agent == SYNC:
            with suppress(errors.Failed, KeyError):
                reasons[resource.identifier] = control.query(
                    machine, resource.identifier, {"do": "status"}, REPLY_TIMEOUT)["reason"]
    return reasons


def collect_outdated(machine: Machine, cib: Cib) -> dict[str, Outdated]:
    """Return the record of each resource for which this node may have an old configuration."""
    records = {}
    for resource in all_resources(cib):
        if resource.agent == SYNC:
            if record := outdated.read(machine, SyncPlaces(resource.identifier)):
                records[resource.identifier] = record
    return records


def confirm(machine: Machine, reasons: dict[str, str]) -> None:
    """Update the result of collect(): a sender with a problem makes its next comparison now."""
    for resource, reason in reasons.items():
        if reason:
            with suppress(errors.Failed):
                reasons[resource] = control.query(
                    machine, resource, {"do": "push", "timeout": COMPARE_TIMEOUT},
                    COMPARE_TIMEOUT + REPLY_TIMEOUT)["reason"]
