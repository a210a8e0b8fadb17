# SPDX-License-Identifier: GPL-2.0-or-later
"""The sender's interface to Pacemaker: parameters, nodes, floating addresses, node attributes."""

from __future__ import annotations

import os
from typing import Mapping

from mailha.agent.declaration import Call
from mailha.agent.values import Paths, Words
from mailha.cluster.cib import Cib, Resource, all_resources, boolean
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.sync.profiles import SITE
from mailha.sync.settings import SyncSettings

NONE = "none"
"""The value of the "profile" parameter that replicates only the paths in "include"."""

ADDRESS_AGENTS = {"ocf:heartbeat:IPaddr2": "ip", "ocf:heartbeat:IPaddr": "ip",
                  "ocf:heartbeat:IPv6addr": "ipv6addr", "ocf:heartbeat:IPsrcaddr": "ipaddress",
                  "ocf:heartbeat:aws-vpc-move-ip": "ip",
                  "ocf:heartbeat:awsvip": "secondary_private_ip",
                  "ocf:heartbeat:gcp-vpc-move-vip": "alias_ip"}
"""The agents for floating addresses, each with the parameter that holds the address."""

ATTRIBUTES = ("state", "lag", "differing", "conflicts")
"""The values of NAME in the node attributes mailha-sync-RESOURCE-NAME, which crm_mon -A shows."""

UPDATE_TIMEOUT = 5.0
"""Timeout for updating one attribute, in seconds. The sender carries on after a timeout."""


def settings_of(call: Call, cib: Cib | None, *, generation: int) -> SyncSettings:
    """Return the sender's settings.

    In a cluster, the peers default to all other nodes, and the floating addresses come from the
    CIB.

    cib: None outside a cluster.
    """
    values = call.parameters
    peers: tuple[str, ...] = values["peers"]
    floating: tuple[str, ...] = ()
    if cib is not None:
        floating = addresses(cib)
        peers = peers or tuple(node.name for node in cib.members() if node.name != call.node)
    return SyncSettings(call.resource, call.node or os.uname().nodename, generation,
                        profile="" if values["profile"] == NONE else values["profile"],
                        include=values["include"], exclude=values["exclude"], floating=floating,
                        peers=peers, apply_sysctl=values["apply_sysctl"],
                        in_cluster=call.in_cluster)


def site_resource(cib: Cib) -> Resource | None:
    """Return the config-sync resource that has profile=site, unless it is disabled."""
    for resource in all_resources(cib):
        if resource.agent == "ocf:mailha:config-sync" and resource.value("profile") == SITE \
                and not resource.is_stopped:
            return resource
    return None


def product_resources(cib: Cib) -> list[Resource]:
    """Return the enabled config-sync resources that have any other profile."""
    enabled = [resource for resource in all_resources(cib) if not resource.is_stopped]
    return [resource for resource in enabled
            if resource.agent == "ocf:mailha:config-sync" and resource.value("profile") != SITE]


def peers_of(cib: Cib, resource: Resource, node: str) -> list[str]:
    """Return the nodes to which a resource sends from a node. Raises Invalid."""
    peers = resource.value("peers")
    names = Words().parse(peers) if peers else [member.name for member in cib.members()]
    return [name for name in names if name != node]


def configured_settings(cib: Cib, resource: Resource, node: str) -> SyncSettings:
    """Return the settings of site_resource() on a node where it is not started. Raises Invalid."""
    include, exclude = map(resource.value, ("include", "exclude"))
    return SyncSettings(resource.identifier, node, 0, profile=SITE,
                        include=Paths(slash=True).parse(include) if include else (),
                        exclude=Words(unique=False).parse(exclude) if exclude else (),
                        peers=peers_of(cib, resource, node),
                        apply_sysctl=bool(boolean(resource.value("apply_sysctl"))))


def addresses(cib: Cib) -> tuple[str, ...]:
    """Return all floating addresses in the CIB, including those that depend on a rule."""
    floating: set[str] = set()
    for resource in all_resources(cib):
        parameter = ADDRESS_AGENTS.get(resource.agent)
        if parameter:
            floating.update(value.split("/")[0] for value in resource.values(parameter) if value)
    return tuple(sorted(floating))


def set_attributes(machine: Machine, resource: str, attributes: Mapping[str, str]) -> None:
    """Set the attributes of a resource. Stop at the first error.

    Unchanged values are sent too, because Pacemaker may have lost them, as at its restart. With -U
    they do not make it run its scheduler; with -B they would.
    """
    for name, value in attributes.items():
        if not _run_attrd_updater(machine, resource, name, "-U", value, "-d", "2s"):
            return


def delete_attributes(machine: Machine, resource: str) -> None:
    """Delete the attributes of a resource. Stop at the first error."""
    for name in ATTRIBUTES:
        if not _run_attrd_updater(machine, resource, name, "-D"):
            return


def _run_attrd_updater(machine: Machine, resource: str, name: str, *options: str) -> bool:
    try:
        machine.children.run(["/usr/sbin/attrd_updater", "-n", f"mailha-sync-{resource}-{name}",
                              *options], timeout=UPDATE_TIMEOUT)
        return True
    except errors.MailhaError:
        return False
