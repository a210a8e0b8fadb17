# SPDX-License-Identifier: GPL-2.0-or-later
"""What the cluster says to a sender, and what it is told: parameters, nodes, attributes."""

from __future__ import annotations

import os
from typing import Mapping

from mailha.agent.declaration import Call
from mailha.cluster.cib import Cib, every
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.sync.settings import SyncSettings

NONE = "none"
"""The profile that names nothing."""

ADDRESS_AGENTS = {"ocf:heartbeat:IPaddr2": "ip", "ocf:heartbeat:IPaddr": "ip",
                  "ocf:heartbeat:IPv6addr": "ipv6addr", "ocf:heartbeat:IPsrcaddr": "ipaddress",
                  "ocf:heartbeat:aws-vpc-move-ip": "ip",
                  "ocf:heartbeat:awsvip": "secondary_private_ip",
                  "ocf:heartbeat:gcp-vpc-move-vip": "alias_ip"}
"""Agents that move an address, and the parameter that names it."""

ATTRIBUTES = ("state", "lag", "differing", "conflicts")
"""How a sender is, as crm_mon -A shows it for its node: mailha-sync-RESOURCE-NAME."""

LONGEST_UPDATE = 5.0
"""Seconds for one of them. That the cluster does not answer is no trouble of the sender's."""


def settings_of(call: Call, cib: Cib | None, *, generation: int) -> SyncSettings:
    """Return the settings of the sender. cib: the cluster's configuration, if there is one.

    In a cluster, the peers are its other nodes unless they are named, and the addresses that it
    moves are nobody's own.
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


def addresses(cib: Cib) -> tuple[str, ...]:
    """Return the addresses that the cluster moves, whatever rule decides on them."""
    found: set[str] = set()
    for resource in every(cib):
        parameter = ADDRESS_AGENTS.get(resource.agent)
        if parameter:
            found.update(value.split("/")[0] for value in resource.values(parameter) if value)
    return tuple(sorted(found))


def show(machine: Machine, resource: str, attributes: Mapping[str, str], shown: dict[str, str]
         ) -> None:
    """Set those attributes that have changed. shown: what they are now, kept for the next time."""
    for name, value in attributes.items():
        # Each change makes the cluster think again about where everything should run.
        if shown.get(name) != value:
            if not _update(machine, resource, name, "-B", value, "-d", "2s"):
                return
            shown[name] = value


def withdraw(machine: Machine, resource: str) -> None:
    """Take the attributes of a resource away, as far as the cluster answers."""
    for name in ATTRIBUTES:
        if not _update(machine, resource, name, "-D"):
            return


def _update(machine: Machine, resource: str, name: str, *change: str) -> bool:
    try:
        machine.children.run(["/usr/sbin/attrd_updater", "-n", f"mailha-sync-{resource}-{name}",
                              *change], timeout=LONGEST_UPDATE)
        return True
    except errors.MailhaError:
        return False
