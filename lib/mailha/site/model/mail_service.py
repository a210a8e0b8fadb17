# SPDX-License-Identifier: GPL-2.0-or-later
"""The mail service of any cluster, including one that was configured by hand."""

from __future__ import annotations

from typing import NamedTuple

from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.cluster.constraints import on_same_node
from mailha.cluster.disks import filesystems
from mailha.cluster.pacemaker import DEGRADED, Failure, Status
from mailha.products.catalog import mail_servers, of_resource
from mailha.products.postfix.product import PRODUCT as POSTFIX
from mailha.services.clients import CLIENTS_AGENT
from mailha.site.addresses.addresses import ip_of, is_address, is_probed
from mailha.site.model.model import is_mta


class MailService(NamedTuple):
    """A mail server and the resources that move with it.

    server: the mail server's resource.
    title: the mail server's name.
    members: the resources on the same node.
    address: the floating address, or "".
    directories: the mount points of its disks.
    has_mta: True if the cluster runs an MTA.
    has_buddies: True if the cluster has other mail servers, which move separately.
    """

    server: str
    title: str
    members: list[Resource]
    address: str
    directories: list[str]
    has_mta: bool
    has_buddies: bool = False

    @property
    def addresses(self) -> list[str]:
        """All floating addresses, `address` first."""
        probed = [ip_of(member) for member in self.members if is_probed(member)]
        return list(dict.fromkeys(filter(None, [self.address, *probed])))

    @property
    def group(self) -> str:
        """The name of the mail server's group, or of its resource if that is in no group."""
        for member in self.members:
            if member.identifier == self.server and member.containers:
                return member.containers[0]
        return self.server

    @property
    def name(self) -> str:
        """The title, or the group if the title would not say which server is meant."""
        return self.group if self.has_buddies else self.title

    def node(self, status: Status) -> str | None:
        """Return the active node, or None if no online node is running the mail server."""
        return min(status.places.get(self.server, set()).intersection(status.online), default=None)

    def is_changing(self, status: Status) -> bool:
        """Return True if one of its resources is starting or stopping."""
        return any(member.identifier in status.changing for member in self.members)

    def failures(self, status: Status) -> list[Failure]:
        """Return the failed actions of its resources. A degraded resource has not failed."""
        names = {member.identifier for member in self.members}
        return [
            failure
            for failure in status.failures
            if failure.resource in names and failure.code not in DEGRADED
        ]

    def since(self, status: Status) -> float | None:
        """Return when the service started on the active node. A cleanup erases that time."""
        node = self.node(status) or ""
        # The hold for the clients starts while the other node is still serving.
        members = [member for member in self.members if member.agent != CLIENTS_AGENT]
        return min(
            (
                status.started[member.identifier, node]
                for member in members
                if (member.identifier, node) in status.started
            ),
            default=None,
        )


def find(cib: Cib, name: str = "") -> MailService | None:
    """Return the mail service, or None. Of several mail servers, use the named or the last one."""
    servers = [server for server in mail_servers(cib) if name in ("", server.identifier)]
    if not servers:
        return None
    server, colocated = servers[-1], on_same_node(cib, servers[-1].identifier)
    product = of_resource(server)
    members = [
        resource
        for resource in all_resources(cib)
        if resource.identifier in colocated and not resource.is_cloned
    ]
    # A database may have its own address, so put the mail server's group first.
    members.sort(key=lambda resource: resource.containers != server.containers)
    disks = [disk for disk in filesystems(cib) if disk.identifier in colocated]
    has_own_postfix = product is not None and POSTFIX.name in product.contains
    return MailService(
        server=server.identifier,
        title=product.name if product else "the mail server",
        members=members,
        address=next((ip_of(member) for member in members if is_address(member)), ""),
        directories=[disk.value("directory") for disk in disks],
        has_mta=has_own_postfix or any(map(is_mta, members)),
        has_buddies=any(other.identifier not in colocated for other in mail_servers(cib)),
    )


def find_all(cib: Cib) -> list[MailService]:
    """Return the mail services that move separately. Most clusters have one."""
    services: list[MailService] = []
    seen: set[str] = set()
    for server in reversed(mail_servers(cib)):
        if server.identifier not in seen and (found := find(cib, server.identifier)):
            services.insert(0, found)
            seen.update(member.identifier for member in found.members)
    return services
