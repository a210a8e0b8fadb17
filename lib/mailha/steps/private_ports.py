# SPDX-License-Identifier: GPL-2.0-or-later
"""The site's ports that a firewall closes to strangers. Other machines must keep them closed."""

from __future__ import annotations

from typing import Sequence

from mailha.check.ports import describe, fixed_addresses, site_ports, version_of, with_list
from mailha.common import errors
from mailha.node import firewall, routes
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.cluster import Cluster
from mailha.pair.node import CommandFailed, Node
from mailha.pair.software import install_hint
from mailha.products.bluemind.firewall import internal_ports
from mailha.services import contents
from mailha.site.addresses import closed_ports
from mailha.site.addresses.closed_ports import EVERY_INTERFACE, EVERY_PORT, FILE
from mailha.site.docker import engine
from mailha.site.model.model import Pair
from mailha.site.observe import observation
from mailha.steps import drbd, packages
from mailha.steps.step import Step

MACHINE_PORTS = (22, 2224, 3121, 5403, drbd.PORT)
"""SSH and the cluster's ports."""

NEVER_CLOSED = (25, *MACHINE_PORTS)
"""For SMTP, an outdated list of senders would bounce mail."""

Clients = dict[str, list[str]]
"""For each port, the networks that may use it."""


def find(
    machine: Machine,
    rules: Sequence[firewall.Rules],
    addresses: Sequence[str],
    ports: Sequence[int],
) -> Clients:
    """Return the ports that are closed at the addresses, each with the networks that may use it.

    Raises errors.Failed if the rules cannot be tested.
    """
    ports = sorted(set(ports) - internal_ports(rules))
    if not rules or not ports:
        return {}
    addresses = _with_other_entrances(machine, addresses)
    admitted: dict[int, set[str]] = {port: set() for port in ports}
    for address in addresses:
        for port, networks in _admitted(machine, rules, address, ports).items():
            admitted[port].update(networks)
    if not any(routes.EVERYONE[4] in networks for networks in admitted.values()):
        # The clients of a working server may come in some way that was not tried.
        raise errors.Failed("the rules admit no stranger to any port of the site")
    everyone = {routes.EVERYONE[version_of(address)] for address in addresses}
    private = [port for port in ports if not everyone <= admitted[port]]
    private = [port for port in private if port not in NEVER_CLOSED]
    inner = _inner_clients(machine, rules, addresses, private)
    return {str(port): sorted(admitted[port] | inner[port]) for port in private}


def _with_other_entrances(machine: Machine, addresses: Sequence[str]) -> list[str]:
    """Add the fixed addresses of each outside interface and IP version that these do not cover."""

    def entrance(address: str) -> tuple[str, int]:
        return routes.interface_for(machine, address), version_of(address)

    covered = set(map(entrance, addresses))
    outside, _ = fixed_addresses(machine, addresses)
    return [*addresses, *(address for address in outside if entrance(address) not in covered)]


def _admitted(
    machine: Machine, rules: Sequence[firewall.Rules], address: str, ports: Sequence[int]
) -> dict[int, list[str]]:
    """Return the networks that may use each port at one address."""
    version = version_of(address)
    closed = firewall.closed_ports(machine, rules, address, ports)
    if closed:
        networks = firewall.named_networks(rules, version)
        closed = firewall.closed_ports(machine, rules, address, ports, networks)
    return {port: closed.get(port, [routes.EVERYONE[version]]) for port in ports}


def _inner_clients(
    machine: Machine, rules: Sequence[firewall.Rules], floating: Sequence[str], ports: Sequence[int]
) -> dict[int, set[str]]:
    """Return the networks that may use each port from an inner interface, as that of a VPN."""
    clients = {port: set(_container_networks(machine, rules)) for port in ports}
    _, inner = fixed_addresses(machine, floating)
    for address in inner if ports else ():
        version, interface = version_of(address), routes.interface_for(machine, address)
        behind = routes.networks_behind(machine, interface, version)
        for port, networks in _admitted(machine, rules, address, ports).items():
            clients[port].update(behind if routes.EVERYONE[version] in networks else networks)
    return clients


def _container_networks(machine: Machine, rules: Sequence[firewall.Rules]) -> list[str]:
    networks = []
    for version in routes.EVERYONE:
        targets = firewall.forwardings(machine, rules, version)
        for interface in sorted({target.interface for target in targets}):
            networks += routes.networks_behind(machine, interface, version)
    return networks


@remote
def _closed(machine: Machine, listed: str, *, is_single: bool, is_serving: bool) -> Clients:
    """Return find() for the addresses at which this machine serves, or would serve, its clients."""
    site = contents.parse(listed)
    rules = with_list(machine, firewall.read(machine), site.floating)
    if not rules:
        return {}
    ports, addresses = site_ports(machine, site), site.floating
    if is_single:
        addresses = routes.addresses_of(machine, routes.interface_for(machine, site.address))
    published = engine.public_ports(site)
    if not is_serving:
        ports -= published  # a standby lacks the rules of Docker
    closed = find(machine, rules, addresses, sorted(ports))
    private = {int(port) for port in closed if routes.EVERYONE[4] not in closed[port]}
    if private & published and not published.difference(private, NEVER_CLOSED):
        # The rules of Docker may have been flushed, and a list would make that last.
        raise errors.Failed("the rules admit no stranger to any port of Docker")
    return closed


@remote
def _opened(machine: Machine, floating: Sequence[str], today: Clients) -> list[str]:
    """Return those ports that strangers could reach at some address of this node, unlike today."""
    rules = with_list(machine, firewall.read(machine), floating)
    outside, inner = fixed_addresses(machine, floating)
    opened = set()
    for address in [*floating, *outside, *inner]:
        version = version_of(address)
        closed = firewall.closed_ports(machine, rules, address, list(map(int, today)))
        # Only the networks behind an inner interface can use it.
        clients = {routes.EVERYONE[version]}
        if address in inner:
            interface = routes.interface_for(machine, address)
            clients = set(routes.networks_behind(machine, interface, version))
        for port, networks in today.items():
            is_as_today = routes.EVERYONE[version] in networks or clients.issubset(networks)
            if int(port) not in closed and not is_as_today:
                opened.add(port)
    return sorted(opened, key=int)


@remote
def _served(machine: Machine, floating: Sequence[str], today: Clients) -> list[str]:
    """Return the standard ports that a list for `today` would close at a floating address."""
    rules = with_list(machine, firewall.read(machine), floating)
    standard = [int(port) for port in today if int(port) in observation.STANDARD_PORTS]
    served = set()
    for address in floating:
        closed = firewall.closed_ports(machine, rules, address, standard)
        for port in set(standard) - set(closed):
            if routes.EVERYONE[version_of(address)] not in today[str(port)]:
                served.add(str(port))
    return sorted(served)


@remote
def _clients_of_list(machine: Machine, floating: Sequence[str], ports: Sequence[int]) -> Clients:
    """Return the clients on the inner interfaces that this node admits to these ports."""
    rules = with_list(machine, firewall.read(machine), floating)
    clients = _inner_clients(machine, rules, floating, ports)
    return {str(port): sorted(networks) for port, networks in clients.items() if networks}


@remote
def _trusted(machine: Machine, floating: Sequence[str]) -> list[str]:
    """Return the addresses of this node and of its containers."""
    outside, inner = fixed_addresses(machine, floating)
    return [*outside, *inner, *_container_networks(machine, firewall.read(machine))]


@remote
def _has_rules(machine: Machine) -> bool:
    return machine.files.exists(FILE) or bool(firewall.read(machine))


@remote
def _load(machine: Machine, floating: Sequence[str]) -> None:
    closed_ports.load(machine, floating)


def exposed(pair: Pair, model: Node, *, is_single: bool = False) -> dict[Node, Clients]:
    """Return the ports that each node leaves open although `model` closes them, with their clients.

    is_single: True if the model is still the single server.
    Raises CommandFailed if that is unknown.
    """
    site = pair.site.contents
    today: Clients = model.call(
        _closed, listed=site.to_json(), is_single=is_single, is_serving=model is pair.active
    )
    if today and model is not pair.active:
        # The standby may be the one that is wrong, and users must not be locked out.
        for port in pair.active.call(_served, floating=site.floating, today=today):
            del today[port]
    if not today:
        return {}
    # The rules for Docker's ports can be tested only while it runs, so both nodes list those.
    published = set(map(str, engine.public_ports(site)))
    by_node = {}
    for node in pair.nodes:
        ports = published.union(node.call(_opened, floating=site.floating, today=today))
        ports -= closed_ports.parse(node.read(FILE) or "").keys()
        if allowed := {port: clients for port, clients in today.items() if port in ports}:
            by_node[node] = allowed
    return by_node


def close(pair: Pair, node: Node, model: Node, allowed: Clients) -> str:
    """Add ports to the list of a node, and load it. Return a remark. Raises errors.Failed."""
    floating, before = pair.site.contents.floating, node.read(FILE) or ""
    listed = closed_ports.parse(before)
    listed.pop(EVERY_PORT, None)
    if not allowed and not listed:
        return ""
    require_nft(node, f"{node.name} needs nft to close ports, but its installation has failed")
    added = dict(allowed)
    has_inner_clients = EVERY_INTERFACE in before.splitlines()
    if listed and not has_inner_clients:
        added.update(model.call(_clients_of_list, floating=floating, ports=list(map(int, listed))))
    if allowed or not has_inner_clients:
        trusted = []
        for member in pair.nodes:
            trusted += member.call(_trusted, floating=floating)
        node.write(FILE, closed_ports.file_text({EVERY_PORT: trusted, **added}, before))
    node.call(_load, floating=floating)
    ports = describe(sorted(map(int, {*listed, *allowed})))
    return f"{node.name} closes {ports} at all its addresses: see {FILE} there"


def require_nft(node: Node, problem: str) -> None:
    """Install nft if it is missing. Raises errors.Failed, which begins with `problem`."""
    try:
        if not node.has_program("nft"):
            node.call(packages.install_named, names=["nftables"], timeout=packages.TIMEOUT)
    except CommandFailed as error:
        raise errors.Failed(
            f"{problem} {error.reason}",
            remedy=install_hint(node, "nftables"),
        ) from None


class ClosePorts(Step):
    """In a running pair, close at each address what one node's firewall and the lists close.

    is_new_standby: True if that node is the active one. Otherwise it is the one on which the site
        began, since the other one may have a firewall that locks out clients.
    """

    title = "close the private ports at each address of both nodes"

    def __init__(self, pair: Pair, *, is_new_standby: bool = False) -> None:
        super().__init__(pair.active)
        self._pair = pair
        self._is_new_standby = is_new_standby

    def done(self) -> bool:
        """Return True only for a pair without a site list, whose ports are unknown."""
        return not self._pair.site.contents.group

    def apply(self) -> str:
        """Complete and load the lists. Established connections stay. Raises errors.Failed."""
        model = self._pair.active if self._is_new_standby else self._original()
        remarks = []
        try:
            by_node = exposed(self._pair, model)
        except CommandFailed as error:
            problem = f"it is unknown which ports the firewall closes {error}"
            remedy = f"give both machines the same rules for the site's ports, or write {FILE}"
            if self._is_new_standby and not self._pair.standby.call(_has_rules):
                raise errors.Failed(problem, remedy=remedy) from None
            by_node = {}
            remarks.append(f"warning: {problem}; {remedy}")
        for node in self._pair.nodes:
            remarks.append(close(self._pair, node, model, by_node.get(node, {})))
        return "\n".join(filter(None, remarks))

    def _original(self) -> Node:
        site, running = self._pair.site, Cluster(self.node).configuration()
        began_on_standby = running.by_id(f"{site.contents.group}_prefers_{site.standby}")
        return self._pair.active if began_on_standby is None else self._pair.standby
