# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep the mail services stopped until the counters of a copy that may lack mail are raised.

Pacemaker starts the mail as soon as it may promote the copy. So a ban, "the hold", keeps the
services stopped, while the disks and the databases start. The hold does not expire. It is also the
record that the counters are still to be raised, after an interruption and after a reboot.

The functions that take a machine raise errors.Failed.
"""

from __future__ import annotations

import contextlib
from typing import Collection

from mailha.check.outages import TAKEOVER_HOLD, held_for_takeover
from mailha.cluster import constraints, mirrors
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.cluster.disks import filesystems
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.cluster import Cluster
from mailha.pair.node import local
from mailha.products import dumps
from mailha.products.mariadb.product import PRODUCT as MARIADB
from mailha.site.backup import layout
from mailha.site.model import mail_service
from mailha.status.gather import View
from mailha.tasks import unfinished

RELEASE_COMMAND = f"cibadmin --delete --xml-text '<rsc_location id=\"{TAKEOVER_HOLD}\"/>'"

LOST_AT = "takeover"
"""The entry of tasks.unfinished with the time of the lost contact, by the wall clock."""

UNKNOWN_AGE = 30 * 86400.0
"""The age that is assumed for a copy if that time is unknown, in seconds."""


def services_to_hold(cib: Cib, copies: Collection[str]) -> list[str]:
    """Return the resources that could use the counters on some DRBD resources.

    A mail server is left out if the cluster cannot mount its disks without starting it.
    """
    held: list[str] = []
    for server in _servers_on(cib, copies):
        with contextlib.suppress(errors.Failed):
            resources = layout.resources(cib, server)
            # MariaDB's agent recovers the database, and refuses software that is too old for it.
            servers = [member.identifier for member in resources.members if is_mariadb(member)]
            running = constraints.needed_by(cib, servers)
            names = [name for name in (*resources.services, *resources.jobs) if name not in running]
            if server in names:
                held += names
    return held


def covers_all_servers(cib: Cib, copies: Collection[str]) -> bool:
    """Return False if a mail server may start on some DRBD resources despite the hold."""
    held = services_to_hold(cib, copies)
    return bool(held) and all(server in held for server in _servers_on(cib, copies))


def _servers_on(cib: Cib, copies: Collection[str]) -> list[str]:
    """Return the mail servers that start after some DRBD resources."""
    primitives = set()
    for resource in all_resources(cib):
        if resource.agent == mirrors.AGENT and resource.value("drbd_resource") in copies:
            primitives.add(resource.identifier)
    servers = [mail.server for mail in mail_service.find_all(cib)]
    return [name for name in servers if primitives & constraints.needed_by(cib, [name])]


def is_mariadb(resource: Resource) -> bool:
    """Return True if a resource runs MariaDB or MySQL, with any agent."""
    kind = dumps.kind_of("mariadb")
    assert kind is not None
    return MARIADB.runs(resource) or resource.type in kind.agents


def place(machine: Machine, services: Collection[str], lost_at: float | None) -> None:
    """Keep resources stopped on both nodes until release()."""
    node = local(machine)
    unfinished.note(node, LOST_AT, "unknown" if lost_at is None else f"{lost_at:.0f}")
    Cluster(node).add_constraint(layout.restore_ban(services, TAKEOVER_HOLD))


def release(machine: Machine) -> None:
    """Let Pacemaker start the services."""
    node = local(machine)
    Cluster(node).delete("rsc_location", TAKEOVER_HOLD)
    unfinished.forget(node, LOST_AT)


def age(machine: Machine) -> float:
    """Return for how many seconds the other node may have served alone."""
    lost_at = unfinished.read(local(machine), LOST_AT)
    return machine.clock.wall() - int(lost_at) if lost_at.isdecimal() else UNKNOWN_AGE


def is_last_obstacle(view: View) -> bool:
    """Return True if only the hold of an earlier takeover keeps the mail stopped.

    That is the case if the disks are mounted, or if the other node has returned.
    """
    cib, status = view.situation.cib, view.situation.status
    held = held_for_takeover(cib)
    if not held or status.lost:
        return False
    needed = constraints.needed_by(cib, held)
    disks = [disk.identifier for disk in filesystems(cib) if disk.identifier in needed]
    return len(status.online) > 1 or all(status.places.get(name) for name in disks)
