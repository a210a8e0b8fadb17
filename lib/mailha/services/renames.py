# SPDX-License-Identifier: GPL-2.0-or-later
"""Take over the running services of a resource that has been renamed or deleted.

Their record and their guards still have the old name (see mailha.cluster.renames). The services go
to the resource that now lists them, so a resource can also be split, or several be joined.
"""

from __future__ import annotations

from typing import Callable

from mailha.agent.declaration import Call
from mailha.cluster import renames
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import guards, records
from mailha.services.service import Group, Service


def inherit(call: Call, machine: Machine, own_group: Callable[[], Group]) -> None:
    """Move this resource's services from the records of removed resources to its own record.

    A failure is only logged, because a stop does not depend on the records of removed resources.
    """
    try:
        if not call.in_cluster or (call.is_recurring and records.is_active(machine, call.resource)):
            return
        recorded = records.services_of_others(machine, call.resource)
        if not recorded:
            return
        wanted = own_group()
        owners = [owner for owner, service in recorded if _is_in(wanted, service)]
        for owner in renames.orphans(call, machine, owners):
            _inherit_from(call, machine, owner, wanted)
    except errors.MailhaError as error:
        call.log.warning(f"cannot take over the services of a renamed resource: {error}")


def _is_in(group: Group, recorded: Service) -> bool:
    """Return True if a group has a service. A Cyrus instance's unit is named after its resource."""
    for service in group.services:
        is_same_instance = (service.name, service.configuration) == (
            recorded.name,
            recorded.configuration,
        )
        if service.unit == recorded.unit or (service.configuration and is_same_instance):
            return True
    return False


def _inherit_from(call: Call, machine: Machine, owner: str, wanted: Group) -> None:
    # Nothing else would stop a service that the administrator has also taken off the list.
    takes_all = "services" in call.parameters and renames.is_only_one_of_its_agent(call, machine)
    # The lock keeps out a stop under the old name, and the probe of another heir.
    with records.lock(machine, owner, call.time_left() / 4):
        former = records.read(machine, owner)
        if former is None:
            return
        inherited = [service for service in former.services if takes_all or _is_in(wanted, service)]
        if any(records.is_running(machine, service) for service in inherited):
            _add_to_own_record(call, machine, former._replace(services=inherited))
            units = [service.unit for service in inherited]
            guards.hand_over(machine, units, owner, call.resource, call.time_left() / 4)
            call.log.info(f"this resource was started under the name '{owner}'")
        remaining = [service for service in former.services if service not in inherited]
        if remaining:
            records.write(machine, former._replace(services=remaining))
        else:
            records.remove(machine, owner)


def _add_to_own_record(call: Call, machine: Machine, inherited: Group) -> None:
    own = records.read(machine, call.resource) or inherited._replace(services=[])
    names = {service.name for service in own.services}
    added = [service for service in inherited.services if service.name not in names]
    records.write(
        machine,
        own._replace(
            resource=call.resource,
            services=[*own.services, *added],
            mount_points=list(dict.fromkeys([*own.mount_points, *inherited.mount_points])),
            processes={**inherited.processes, **own.processes},
        ),
    )
