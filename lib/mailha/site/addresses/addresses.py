# SPDX-License-Identifier: GPL-2.0-or-later
"""The floating addresses of a site, and the agents that run them.

Two lower packages have longer lists of agents, because they work in any cluster:
mailha.prove.agent_traits and mailha.sync.cluster.
"""

from __future__ import annotations

from typing import NamedTuple, Sequence

from mailha.cluster.cib import Resource
from mailha.products.product import Primitive

_IPADDR2 = "ocf:heartbeat:IPaddr2"

LINK_CHECK = "check_link_status"
"""A parameter of IPaddr2 that must be false; see mailha.check.link_check. Old agents ignore it."""


class AddressKind(NamedTuple):
    """How mailha treats the addresses of one agent.

    parameter: the agent's parameter that holds the address.
    is_supported: it can be an address of a Site, which the tasks wait for and change.
    is_probed: the mail flow probe tests its ports.
    stays_during_backup: a backup does not stop it with the services.
    """

    parameter: str
    is_supported: bool = False
    is_probed: bool = False
    stays_during_backup: bool = False


KINDS = {
    _IPADDR2: AddressKind("ip", is_supported=True, is_probed=True, stays_during_backup=True),
    "ocf:heartbeat:IPaddr": AddressKind("ip", stays_during_backup=True),
    "ocf:heartbeat:IPv6addr": AddressKind("ipv6addr", is_probed=True),
}
"""The agents that put an address on a network interface."""


class FloatingAddress(NamedTuple):
    """A floating address of a site.

    is_required: True if the mail services depend on it, so that its failure moves the mail.
    """

    resource: Primitive
    is_required: bool

    @property
    def name(self) -> str:
        """The name of the resource."""
        return self.resource.name

    @property
    def ip(self) -> str:
        """The address, as the resource spells it."""
        return self.resource.parameters[KINDS[self.resource.agent].parameter]

    def parameters_for(self, ip: str, prefix: int, card: str) -> dict[str, str]:
        """Return the parameters to set for a change of the address; see new_ipv4()."""
        values = {"ip": ip, "cidr_netmask": str(prefix)}
        if card or "nic" in self.resource.parameters:
            values["nic"] = card
        return values


def new_ipv4(group: str, ip: str, prefix: int, card: str) -> FloatingAddress:
    """Return the main address of a new site.

    card: the interface, or "" if its name differs between the nodes.
    """
    return FloatingAddress(_new_resource(f"{group}_ip", ip, prefix, card), is_required=True)


def new_additional(name: str, ip: str, prefix: int, card: str) -> FloatingAddress:
    """Return an address in addition to the main one.

    An IPv6 address is marked as deprecated. Otherwise the kernel would use it as the source address
    for all of the node's connections, and a switchover would cut them.
    """
    resource = _new_resource(name, ip, prefix, card)
    if ":" in ip:
        resource.parameters["preferred_lft"] = "0"
    return FloatingAddress(resource, is_required=False)


def additional_name(main: FloatingAddress, ip: str, *, is_counterpart: bool) -> str:
    """Return a name for the resource. is_counterpart: True for Site.address6."""
    suffix = "6" if is_counterpart else f"_{ip}".replace(".", "_").replace(":", "_")
    return main.name + suffix


def _new_resource(name: str, ip: str, prefix: int, card: str) -> Primitive:
    parameters = {"cidr_netmask": str(prefix), "ip": ip, LINK_CHECK: "false"}
    if card:
        parameters["nic"] = card
    operations = ["start timeout=20s", "stop timeout=20s", "monitor interval=10s timeout=20s"]
    return Primitive(name, _IPADDR2, operations, parameters)


def is_address(resource: Resource) -> bool:
    """Return True if a resource runs a floating address of a supported kind."""
    return resource.agent in KINDS and KINDS[resource.agent].is_supported


def is_probed(resource: Resource) -> bool:
    """Return True if a resource runs an address that the mail flow probe tests."""
    return resource.agent in KINDS and KINDS[resource.agent].is_probed


def stays_during_backup(resource: Resource) -> bool:
    """Return True if a resource runs an address that a backup does not stop."""
    return resource.agent in KINDS and KINDS[resource.agent].stays_during_backup


def ip_of(resource: Resource) -> str:
    """Return the address that a resource runs, or "" if its agent is not in KINDS."""
    return resource.value(KINDS[resource.agent].parameter) if resource.agent in KINDS else ""


def of_site(members: Sequence[Resource]) -> list[Resource]:
    """Return a site's addresses. The first is the main one, which is IPv4 if possible.

    members: the resources that move with the mail server, those of its own group first.
    """
    return sorted(filter(is_address, members), key=_is_ipv6)


def _is_ipv6(resource: Resource) -> bool:
    return ":" in ip_of(resource)
