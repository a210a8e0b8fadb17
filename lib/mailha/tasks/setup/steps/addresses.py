# SPDX-License-Identifier: GPL-2.0-or-later
"""Change the floating address of a running pair, or add an address."""

from __future__ import annotations

import contextlib
import ipaddress
from typing import NamedTuple, Sequence, Union

from mailha.cluster.cib import all_resources
from mailha.cluster.constraints import on_same_node
from mailha.common import errors
from mailha.node import editing
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.pair.calls import remote
from mailha.pair.cluster import Cluster
from mailha.pair.node import Node
from mailha.pair.paths import DIRECTORY
from mailha.products import programs
from mailha.products.catalog import of_resource
from mailha.products.postfix.settings import MAIN_CF
from mailha.services import contents
from mailha.site.addresses import address_files, closed_ports
from mailha.site.addresses.addresses import (
    FloatingAddress,
    additional_name,
    ip_of,
    is_address,
    new_additional,
)
from mailha.site.inventory import survey
from mailha.site.model.model import Pair
from mailha.site.render import render
from mailha.site.render.patch import Patch
from mailha.steps import cluster, transitions, units
from mailha.steps.configuration import files_with_address
from mailha.steps.step import Step

CHANGED = f"{DIRECTORY}/addresses-changed"
"""Marker file: the files on this node have changed, and the MTA has not reloaded them yet."""

MAIL_PORTS = (25, 110, 143, 465, 587, 993, 995, 4190)

_RELAY_UNIT = "mailha-postfix"

CardAddress = tuple[str, Union[ipaddress.IPv4Interface, ipaddress.IPv6Interface]]
"""The name of an interface, and one of its addresses."""


class AddressNetwork(NamedTuple):
    """The network that contains an address.

    card: the interface, or "" if its name differs between the nodes.
    """

    prefix: int
    card: str


def all_addresses(node: Node, *, only_static: bool = False) -> list[CardAddress]:
    """Return the global_addresses() of both families."""
    ipv4, ipv6 = (global_addresses(node, version, only_static=only_static) for version in (4, 6))
    return ipv4 + ipv6


def global_addresses(node: Node, version: int, *, only_static: bool = False) -> list[CardAddress]:
    """Return a node's addresses of global scope. only_static: omit those from DHCP or SLAAC."""
    interfaces = []
    for own in node.addresses(version=version, only_global=True):
        if not (only_static and own.is_dynamic):
            interfaces.append((own.interface, ipaddress.ip_interface(own.with_prefix)))
    return interfaces


def find_network(nodes: Sequence[Node], address_text: str) -> AddressNetwork:
    """Return the nodes' common network that contains an address, or raise errors.Failed."""
    address = ipaddress.ip_address(address_text)
    cards = [_card_for(node, address_text) for node in nodes]
    network, names = cards[0][1], {name for name, _ in cards}
    is_broadcast = address.version == 4 and address == network.broadcast_address
    if address == network.network_address or is_broadcast:
        raise errors.Failed(
            f"{address_text} is not a host address in {network}", remedy="choose another address"
        )
    return AddressNetwork(network.prefixlen, names.pop() if len(names) == 1 else "")


def _card_for(
    node: Node, address_text: str
) -> tuple[str, ipaddress.IPv4Network | ipaddress.IPv6Network]:
    """Return the interface and the network in which a node can have an additional address."""
    address = ipaddress.ip_address(address_text)
    cards = global_addresses(node, address.version)
    for name, interface in cards:
        if address in interface.network and interface.ip != address:
            return name, interface.network
    networks = sorted({str(interface.network) for _, interface in cards})
    present = " and ".join(networks) or f"no IPv{address.version} address"
    raise errors.Failed(
        f"{address_text} is not in any network of {node.name}, which has {present}",
        remedy="choose an address in a network in which both nodes have a fixed address",
    )


def answers_ping(node: Node, address: str) -> bool:
    """Return True if an address answers a node's ping. False also if ping is not installed."""
    return node.succeeds(["ping", "-c", "1", "-W", "1", address])


def require_free(nodes: Sequence[Node], address: str) -> None:
    """Raise errors.Failed if an address is in use.

    A firewall may drop pings but not ARP, so the ARP table is checked as well.
    """
    for node in nodes:
        if (
            answers_ping(node, address)
            or node.run(["ip", "neighbour", "show", "to", address, "nud", "reachable"])
            or node.addresses(to=address)
        ):
            raise errors.Failed(f"{address} is already in use", remedy="choose a free address")


def require_unbound(pair: Pair, old_address: str) -> None:
    """Raise errors.Failed if a service would not start without the old address."""
    configuration, site = Cluster(pair.active).configuration(), pair.site
    server = next(
        resource
        for resource in all_resources(configuration)
        if resource.identifier == site.server[-1].name
    )
    product = of_resource(server)
    if product and pair.active.call(_required_address, agent=product.agent.name) == old_address:
        raise errors.Failed(
            f"{product.name} was installed for {old_address}, and that address is in its settings",
            remedy="setup cannot change them; keep the address",
        )
    for resource in all_resources(configuration):
        if not is_address(resource) and old_address in resource.parameters().values():
            raise errors.Failed(
                f"the resource '{resource.identifier}' uses {old_address} in a parameter",
                remedy="change both resources together, with crm or pcs",
            )
    for row in map(str.split, pair.active.run(["ss", "-Hltnp"]).splitlines()):
        if canonical(row[3].rpartition(":")[0]) == old_address:
            program = "".join(row[5:]).partition('"')[2].partition('"')[0] or "a service"
            files = files_with_address(pair.nodes, pair.site.contents, [old_address])
            raise errors.Failed(
                f"{program} listens on {row[3]}, and would not start without that address"
                + (f" (see {errors.join_names(files)})" if files else ""),
                remedy="configure it to listen on all addresses, and restart it",
            )


@remote
def _required_address(machine: Machine, agent: str) -> str:
    product = survey.product(agent)
    return product.address(machine) if product else ""


def ipv4_only_ports(node: Node) -> list[int]:
    """Return the mail ports on which a node accepts remote clients over IPv4 but not IPv6."""
    by_ipv4, by_ipv6 = set(), set()
    for row in node.run(["ss", "-Hltn"]).splitlines():
        host, _, port = row.split()[3].rpartition(":")
        if host.startswith("127.") or host == "[::1]":
            continue
        if host == "*" or host.startswith("["):
            by_ipv6.add(int(port))
        else:
            by_ipv4.add(int(port))
    return sorted(by_ipv4.intersection(MAIL_PORTS) - by_ipv6)


@remote
def leftovers(machine: Machine, floating: list[str], is_active: bool) -> dict[str, str]:
    """Return this node's files that contain an outdated floating address, with that address."""
    return address_files.find_outdated_addresses(machine, floating, is_active=is_active)


@remote
def bound_sources(machine: Machine) -> list[str]:
    """Return the addresses to which the MTA binds its outgoing mail."""
    return address_files.bound_sources(machine)


@remote
def files_to_correct(machine: Machine, ip: str, ip6: str, old: list[str]) -> list[str]:
    """Return the files on this node that WriteAddresses would change."""
    return list(address_files.corrected_texts(machine, ip, ip6, old))


@remote
def _correct(machine: Machine, ip: str, ip6: str, old: list[str]) -> list[str]:
    texts = address_files.corrected_texts(machine, ip, ip6, old)
    for path, text in texts.items():
        editing.rewrite(machine, path, text)
    if machine.files.exists(closed_ports.LOADED):
        with contextlib.suppress(errors.MailhaError):  # `mailha check` reports the open ports
            closed_ports.load(machine, [*old, *contents.read(machine).floating])
    return list(texts)


class WriteAddresses(Step):
    """Write the floating addresses into a node's files.

    old: the addresses to replace.
    """

    title = "write the floating address into the MTA and mailha settings"

    def __init__(self, node: Node, ip: str, ip6: str, old: Sequence[str]) -> None:
        super().__init__(node)
        self._arguments = {"ip": ip, "ip6": ip6, "old": list(old)}

    def files(self) -> list[str]:
        """Return the files that must change."""
        return self.node.call(files_to_correct, timeout=units.RELOAD_TIMEOUT, **self._arguments)

    def done(self) -> bool:
        """Return True if no file needs to change."""
        return not self.files()

    def apply(self) -> str:
        """Change the files, and leave the marker file CHANGED for ReloadMta."""
        self.node.write(CHANGED, "")
        return " ".join(self.node.call(_correct, timeout=units.RELOAD_TIMEOUT, **self._arguments))


class ReloadMta(Step):
    """Reload the MTA on the active node. On the standby, restart the relay for local mail."""

    title = "reload the MTA"

    def __init__(self, write_step: WriteAddresses, *, is_active: bool) -> None:
        super().__init__(write_step.node)
        self._write_step = write_step
        self._is_active = is_active

    def done(self) -> bool:
        """Return True if the MTA has read the files since their last change."""
        return not self.node.exists(CHANGED) and self._write_step.done()

    def apply(self) -> None:
        """Reload the MTA, and remove the marker."""
        if self._is_active:
            self._reload_postfix()
            self._reload_exim()
        elif self._is_running(_RELAY_UNIT):
            self._run("systemctl", "restart", _RELAY_UNIT)
            # If the flush fails, Postfix retries the queued messages later.
            flush = ["postqueue", "-c", programs.STANDBY_POSTFIX, "-f"]
            self.node.attempt(flush, timeout=units.RELOAD_TIMEOUT)
        self.node.remove(CHANGED)

    def _reload_postfix(self) -> None:
        if not self.node.has_program("postconf") or not self.node.exists(MAIN_CF):
            return
        directories = self._run("postconf", "-h", "config_directory", "multi_instance_directories")
        for directory in directories.replace(",", " ").split():
            queue = self._run("postconf", "-c", directory, "-h", "queue_directory")
            # A reload cuts deliveries short, so skip an instance that started after the change.
            if self.node.succeeds(["test", f"{queue}/pid/master.pid", "-nt", CHANGED]):
                continue
            if self.node.succeeds(["postfix", "-c", directory, "status"]):
                self._run("postfix", "-c", directory, "reload")

    def _reload_exim(self) -> None:
        if self.node.has_program("update-exim4.conf"):
            self._run("update-exim4.conf")
        for unit in ("exim4", "exim"):
            if self._is_running(unit):
                self._run("systemctl", "reload", unit)

    def _is_running(self, unit: str) -> bool:
        return units.is_active(self.node, unit)

    def _run(self, *argv: str) -> str:
        return self.node.run(argv, timeout=units.RELOAD_TIMEOUT)


class SetAddress(cluster.ChangeResources):
    """Change the address of a resource. Pacemaker restarts the resources that depend on it."""

    def __init__(self, pair: Pair, address: FloatingAddress, ip: str) -> None:
        title = f"change the floating address to {ip}"
        if address.is_required:
            title += "; the mail services restart"
        values = address.parameters_for(ip, *find_network(pair.nodes, ip))
        super().__init__(pair.active, title, {address.name: values})
        self._name, self._ip = address.name, ip

    def apply(self) -> None:
        """Change the address, and wait. Raises errors.Failed if the resource does not start."""
        super().apply()
        _require_started(self.node, self._name, self._ip)


class ListAddresses(Step):
    """Give a node's site list new Contents.more_addresses."""

    title = "record the further floating addresses"

    def __init__(self, node: Node, ips: Sequence[str]) -> None:
        super().__init__(node)
        self._ips = list(ips)

    def done(self) -> bool:
        """Return True if the list has these addresses."""
        return list(self._read().more_addresses) == self._ips

    def apply(self) -> None:
        """Write the list, and close the same ports at the new addresses."""
        self.node.write(contents.FILE, self._read()._replace(more_addresses=self._ips).to_json())
        if self.node.exists(closed_ports.LOADED):
            self.node.attempt(["mailha", "setup", "--load-ports"])  # `check` reports open ports

    def _read(self) -> contents.Contents:
        return contents.parse(self.node.run(["cat", contents.FILE]))


class AddAddress(Step):
    """Add an address that follows the main one without restarting anything.

    If the administrator has already created a resource for it, only the constraints are added.

    is_counterpart: True for Site.address6.
    """

    def __init__(self, pair: Pair, ip: str, *, is_counterpart: bool) -> None:
        super().__init__(pair.active)
        self.title = f"add {ip} as a floating address"
        self._pair, self._ip = pair, ip
        self._tie = render.tie_address if is_counterpart else render.tie_before_services
        self._name = find_resource(self.node, ip) or additional_name(
            pair.site.address, ip, is_counterpart=is_counterpart
        )

    def done(self) -> bool:
        """Return True if the cluster keeps the address on the active node."""
        return self._name in on_same_node(
            Cluster(self.node).configuration(), self._pair.site.address.name
        )

    def apply(self) -> None:
        """Simulate the patch, apply it, and wait for the address."""
        patch = Patch(old=cluster.is_old_pacemaker(self.node))
        if not cluster.has_element(self.node, self._name):
            network = find_network(self._pair.nodes, self._ip)
            patch.companion(new_additional(self._name, self._ip, *network).resource)
        self._tie(patch, self._pair.site, self._name)
        cluster.require_harmless(self.node, patch, [self._name])
        Cluster(self.node).modify(str(patch))
        transitions.wait_for(self.node, [self._name])
        _require_started(self.node, self._name, self._ip)


def find_resource(node: Node, ip: str) -> str:
    """Return the resource that manages an address, or "" if there is none."""
    for resource in all_resources(Cluster(node).configuration()):
        if is_address(resource) and canonical(ip_of(resource)) == ip:
            return resource.identifier
    return ""


def _require_started(node: Node, resource: str, ip: str) -> None:
    if not Cluster(node).locate(resource):
        raise errors.Failed(
            f"the address {ip} did not start",
            remedy="'mailha status' shows why; 'mailha setup --change' sets a different address",
        )
