# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about addresses that a provider moves, by a command or by one of the agents for clouds."""

from __future__ import annotations

from typing import Iterator

from mailha.check.cluster import Situation
from mailha.cluster import cloud_agents
from mailha.cluster.cib import all_resources
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, NOTE, WARNING, Finding
from mailha.site.addresses.address_move import output_file, unit
from mailha.site.observe.routed import RoutedAddress


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the addresses that have not arrived, and the agents that a dead API makes fence."""
    service, status = situation.service, situation.status
    for address in situation.routed:
        if address.since:
            yield from _arrival(address)
        elif not address.node and service and service.node(status) and not status.changing:
            yield Finding(
                catalog.ADDRESS_COMMAND,
                WARNING,
                f"'{address.resource}', which moves {address.ip}, is not running",
                "The address does not follow the mail.",
                "start the resource; 'crm_mon -1rf' shows why it is stopped",
            )
    for resource in all_resources(situation.cib):
        if cloud_agents.can_fence(resource):
            yield Finding(
                catalog.ADDRESS_API,
                NOTE,
                f"'{resource.identifier}' ({resource.agent}) can fence a node when the provider's "
                "API is down",
                "Its stop calls the API, and Pacemaker fences a node after a failed stop.",
                "move the address with ocf:mailha:address-command, whose stop needs no API",
            )


def _arrival(address: RoutedAddress) -> Iterator[Finding]:
    remedy = (
        f"see {output_file(address.resource)}, and the provider's status; retry with "
        f"'systemctl restart {unit(address.resource)}'"
    )
    if address.is_unreachable:
        yield Finding(
            catalog.ADDRESS_UNREACHABLE,
            CRITICAL,
            address.problem,
            "Clients cannot reach the mail server. This does not trigger a failover.",
            f"{remedy}; or route the address to {address.node} in the provider's console",
            address.node,
        )
    elif not address.has_arrived and not address.is_overdue:
        yield Finding(
            catalog.STARTING,
            WARNING,
            f"{address.ip} has not arrived at {address.node} yet",
            "Clients cannot reach the mail server until the provider has moved the address.",
            f"wait for up to {address.timeout:g} s",
            address.node,
        )
    elif address.is_failing or (address.is_overdue and not address.has_succeeded):
        yield Finding(
            catalog.ADDRESS_COMMAND,
            WARNING,
            f"{address.ip} has arrived, but the address command keeps failing on {address.node}",
            "The address may not follow a failover.",
            remedy,
            address.node,
        )
