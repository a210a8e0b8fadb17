# SPDX-License-Identifier: GPL-2.0-or-later
"""Defer the mail that the MTA would reject, while this node may have an old configuration.

mailha-deferral.service keeps the deferral up, and exits when mailha.sync.outdated has no record
any more and no user is missing. It changes nothing in /etc: a changed file would count as this
node's newer version, and would replace the peer's. Everything is in /run, so each start of the mail
requests it again. For an MTA outside the cluster, mailha.sync.standby decides too.

Postfix gets soft_bounce from mailha.products.postfix.soft_bounce. Exim's configuration tests FLAG.
"""

from __future__ import annotations

from typing import Callable

from mailha.common import errors
from mailha.node import deferral_unit
from mailha.node.files import resource_path
from mailha.node.machine import Machine
from mailha.sync.places import SyncPlaces

UNIT = deferral_unit.NAME

DIRECTORY = "/run/mailha/deferral"

FLAG = f"{DIRECTORY}/active"
"""Exists while mail is deferred. Exim's configuration names this path, so it must never change."""

REQUESTS = f"{DIRECTORY}/resources"
"""Has an empty file for each config-sync resource that has requested the deferral."""

MISSING_USERS = f"{DIRECTORY}/missing-users"
"""Exists while the site runs here without a user whom the other node has."""


def begin_if_outdated(machine: Machine, resource: str, warn: Callable[[str], None]) -> None:
    """Start the deferral if a resource has a record, and wait for it. A failure is a warning."""
    if machine.files.exists(SyncPlaces(resource).outdated):
        _begin(machine, resource_path(REQUESTS, resource), warn)


def begin_for_users(machine: Machine, warn: Callable[[str], None]) -> None:
    """Start the deferral because users are missing, and wait for it. A failure is a warning."""
    _begin(machine, MISSING_USERS, warn)


def end_for_users(machine: Machine) -> None:
    """End the request of begin_for_users(). Raises errors.Failed."""
    if machine.files.exists(MISSING_USERS):
        machine.files.remove(MISSING_USERS)


def _begin(machine: Machine, request: str, warn: Callable[[str], None]) -> None:
    try:
        if machine.files.exists(request) and deferral_unit.is_running(machine):
            return
        machine.files.make_directory(REQUESTS)
        machine.files.write_atomic(request, b"")
        deferral_unit.start(machine)
    except errors.Failed as error:
        warn(f"mail for newer users may bounce: {error.reason}; see 'journalctl -u {UNIT}'")


def is_requested(machine: Machine) -> bool:
    """Return True while the configuration or the accounts are a reason to defer."""
    return bool(requesters(machine)) or machine.files.exists(MISSING_USERS)


def requesters(machine: Machine) -> list[str]:
    """Return the resources that have requested the deferral, and still have their record."""
    names = [name for name in machine.files.names(REQUESTS) if not name.startswith(".")]
    return [name for name in names if machine.files.exists(SyncPlaces(name).outdated)]


def withdraw(machine: Machine, resource: str) -> None:
    """End the request of a resource. Raises errors.Failed."""
    machine.files.remove(resource_path(REQUESTS, resource))


def activate(machine: Machine) -> None:
    """Make Exim defer, and the reports say so. Raises errors.Failed."""
    machine.files.make_directory(DIRECTORY)
    machine.files.write_atomic(FLAG, b"")


def deactivate(machine: Machine) -> None:
    """Undo activate(). Raises errors.Failed."""
    machine.files.remove(FLAG)


def is_active(machine: Machine) -> bool:
    """Return True if this node defers the mail that it would reject."""
    return machine.files.exists(FLAG)
