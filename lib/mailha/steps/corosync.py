# SPDX-License-Identifier: GPL-2.0-or-later
"""Join two machines in a cluster: one corosync.conf, one key, and a link per common network."""

from __future__ import annotations

import ipaddress
import itertools
import json
import os
import re
import secrets
from typing import Any, Callable, NamedTuple, Sequence

from mailha.cluster import boot, quorum
from mailha.common import errors
from mailha.pair.cluster import Cluster
from mailha.pair.node import NO_SUCH_PROGRAM, Node
from mailha.pair.waiting import wait_until
from mailha.steps import units
from mailha.steps.step import Step

FILE = "/etc/corosync/corosync.conf"
KEY = "/etc/corosync/authkey"

CIB = "/var/lib/pacemaker/cib"
"""Where each node keeps the cluster configuration."""

UNITS = ("corosync", "pacemaker")

HEADER = "# Made by 'mailha setup'; the same on both nodes."

MAX_LINKS = 2
"""The maximum number of networks that Corosync uses."""

VIRTUAL_TYPES = ("veth", "tun", "dummy")
"""The interface types that lead to a container, to a virtual machine, or nowhere."""

VPN_TYPES = ("tun", "wireguard")

TWO_NODES = """\
quorum {
    provider: corosync_votequorum
    # The survivor of two goes on; a lonely node starts nothing after a cold boot.
    two_node: 1
}
"""

STOP_TIMEOUT = 300.0
START_TIMEOUT = 120.0
"""Seconds to wait for the nodes to see each other. The first election takes 20 s."""


class NetworkCard(NamedTuple):
    """A network interface and its address, such as "192.0.2.11/24"."""

    name: str
    interface: ipaddress.IPv4Interface


class CommonNetwork(NamedTuple):
    """A network that both machines are connected to.

    network: None if a router connects them. Only an address command can move an address then.
    cards: each machine's interface, in the same order as the hosts.
    """

    network: ipaddress.IPv4Network | None
    cards: tuple[NetworkCard, ...]

    def has(self, ip: str) -> bool:
        """Return True if an address is in the network, so that each machine can announce it."""
        return self.network is not None and ipaddress.IPv4Address(ip) in self.network

    def __str__(self) -> str:
        ends = " and ".join(str(card.interface.ip) for card in self.cards)
        return str(self.network or f"the route between {ends}")


def cards(host: Node) -> list[NetworkCard]:
    """Return the addresses of a machine. The interface of the default route comes first."""
    addresses = []
    for own in host.addresses(version=4, only_global=True):
        if not own.is_secondary:
            addresses.append(NetworkCard(own.interface, ipaddress.IPv4Interface(own.with_prefix)))
    first = default_interface(host)
    return sorted(addresses, key=lambda card: card.name != first)


def common_networks(hosts: Sequence[Node]) -> list[CommonNetwork]:
    """Return the networks in which all machines have an address. The clients' network is first.

    Docker and libvirt bridges are left out, because they do not connect the machines. They
    usually have the same address on every machine. Without such a network, a route between private
    addresses counts as one.
    """
    by_host = []
    for host in hosts:
        by_host.append({card.interface.network: card for card in reversed(_external_cards(host))})
    networks = []
    for own_card in cards(hosts[0]):
        network = own_card.interface.network
        connected = tuple(by_network[network] for by_network in by_host if network in by_network)
        if len({card.interface for card in connected}) == len(hosts):
            networks.append(CommonNetwork(network, connected))
    return networks or _routed_network(*hosts)


def _routed_network(first: Node, second: Node) -> list[CommonNetwork]:
    """Return the best two private addresses that the machines use to reach each other, if any."""
    for own, other in itertools.product(_private_cards(first), _private_cards(second)):
        if _is_source_for(first, own, other) and _is_source_for(second, other, own):
            return [CommonNetwork(None, (own, other))]
    return []


def _private_cards(host: Node) -> list[NetworkCard]:
    """Return the private addresses. A dedicated interface comes first, and a VPN last."""
    kinds, outward = _kinds(_ip(host, "-details", "link", "show")), default_interface(host)
    private = [card for card in _external_cards(host) if not card.interface.ip.is_global]
    return sorted(
        private, key=lambda card: (kinds.get(card.name) in VPN_TYPES, card.name == outward)
    )


def _is_source_for(host: Node, source: NetworkCard, target: NetworkCard) -> bool:
    """Return True if a machine has a route to another one's address, and uses `source` for it."""
    result = host.attempt(["ip", "-json", "route", "get", str(target.interface.ip)])
    if result.code != 0:  # there is no route
        return False
    route: dict[str, str] = json.loads(result.stdout)[0]
    return route.get("type") != "local" and route.get("prefsrc") == str(source.interface.ip)


def _kinds(links: Sequence[dict[str, Any]]) -> dict[str, str | None]:
    """Return the type of each interface; None for a physical one."""
    return {link["ifname"]: link.get("linkinfo", {}).get("info_kind") for link in links}


def _external_cards(host: Node) -> list[NetworkCard]:
    """Return the addresses of a machine, except on bridges without a physical interface."""
    links = _ip(host, "-details", "link", "show")
    kinds = _kinds(links)
    # In a container the external interface is a veth, too, so the default route's always counts.
    external = {
        _default_route(host).get("dev"),
        *(link.get("master") for link in links if kinds[link["ifname"]] not in VIRTUAL_TYPES),
    }
    return [
        card for card in cards(host) if kinds.get(card.name) != "bridge" or card.name in external
    ]


def gateway(host: Node) -> str:
    """Return the gateway of a machine's default route, "" if it has none."""
    return _default_route(host).get("gateway", "")


def default_interface(host: Node) -> str:
    """Return the interface of a machine's default route, "" if it has none."""
    return _default_route(host).get("dev", "")


def default_source(host: Node) -> str:
    """Return the address from which a machine uses its default route."""
    return _default_route(host).get("prefsrc") or str(cards(host)[0].interface.ip)


def _default_route(host: Node) -> dict[str, str]:
    """Return a machine's default route as `ip` reports it, or {} if there is none."""
    routes = _ip(host, "-4", "route", "show", "default")
    return routes[0] if routes else {}


def _ip(host: Node, *arguments: str) -> list[dict[str, Any]]:
    """Return the objects that `ip` lists."""
    return list(json.loads(host.run(["ip", "-json", *arguments]) or "[]"))


def is_virtual(node: Node) -> bool:
    """Return True if a node is a virtual machine."""
    hypervisor = node.run(["systemd-detect-virt", "--vm"], accept=(0, 1, NO_SUCH_PROGRAM))
    return hypervisor not in ("", "none")


def render_config(hosts: Sequence[Node], links: Sequence[CommonNetwork]) -> str:
    """Return the text of corosync.conf. All other settings keep Corosync's defaults."""
    nodes = ""
    for number, host in enumerate(hosts):
        addresses = "".join(
            f"        ring{ring}_addr: {link.cards[number].interface.ip}\n"
            for ring, link in enumerate(links[:MAX_LINKS])
        )
        nodes += (
            f"    node {{\n        name: {host.name}\n        nodeid: {number + 1}\n"
            f"{addresses}    }}\n"
        )
    return f"""{HEADER}
totem {{
    version: 2
    # A witness distinguishes its pairs by this name.
    cluster_name: mail-{secrets.token_hex(4)}
    transport: knet
    crypto_cipher: aes256
    crypto_hash: sha256
}}
nodelist {{
{nodes}}}
{TWO_NODES}logging {{
    to_syslog: yes
    timestamp: on
}}
"""


def settings(node: Node) -> dict[str, str]:
    """Return the values in the corosync.conf of a node, by their dotted names."""
    return quorum.settings(node.read(FILE) or "")[0]


def split_section(text: str, name: str) -> tuple[str, str, str]:
    """Split corosync.conf into the text before a section, the section, and the text after it.

    Raises errors.Failed if there is no such section.
    """
    lines = text.splitlines(keepends=True)
    first, depth = None, 0
    for number, line in enumerate(map(str.strip, lines)):
        if line.startswith("#"):
            continue
        if not depth and re.match(rf"{name}\s*\{{", line):
            first = number
        depth += line.endswith("{") - (line == "}")
        if first is not None and not depth:
            return (
                "".join(lines[:first]),
                "".join(lines[first : number + 1]),
                "".join(lines[number + 1 :]),
            )
    raise errors.Failed(f"{FILE} has no section '{name}'", remedy="add one on both nodes")


def edit(nodes: Sequence[Node], change: Callable[[str], str]) -> None:
    """Change corosync.conf on both nodes, and reload Corosync. Raises errors.Failed."""
    texts = [change(node.run(["cat", FILE]) + "\n") for node in nodes]
    for node, changed in zip(nodes, texts):
        node.rewrite(FILE, changed)
    nodes[0].run(["corosync-cfgtool", "-R"])


def is_up(hosts: Sequence[Node]) -> bool:
    """Return True if the machines already form a cluster."""
    names = {host.name for host in hosts}
    return all(Cluster(host).nodes_in_service() == names for host in hosts)


def both_online(nodes: Sequence[Node]) -> bool:
    """Return True if each node sees two nodes online and in service, regardless of name."""
    return all(len(Cluster(node).nodes_in_service()) == 2 for node in nodes)


def require_both(nodes: Sequence[Node]) -> None:
    """Raise errors.Failed unless both nodes are online and in service."""
    if not both_online(nodes):
        raise errors.Failed(
            f"{' and '.join(node.name for node in nodes)} are not both online and in service",
            remedy="'mailha status' shows what to do",
        )


class ConfigureCorosync(Step):
    """Make a machine a member of the pair.

    nodes: both nodes. The first one creates the key.
    """

    title = "configure Corosync"

    def __init__(self, node: Node, nodes: Sequence[Node], links: Sequence[CommonNetwork]) -> None:
        super().__init__(node)
        self._nodes = nodes
        self._links = links

    def done(self) -> bool:
        """Return True if the node has both nodes' addresses, and the first node's key."""
        configured = quorum.link_addresses(self.node.read(FILE) or "")
        expected: set[str] = set()
        for link in self._links[:MAX_LINKS]:
            expected.update(str(card.interface.ip) for card in link.cards)
        if set(configured) != expected:
            return False
        key = self.node.read(KEY)
        return key is not None and key == self._nodes[0].read(KEY)

    def apply(self) -> None:
        """Write the key and the configuration.

        Raises errors.Failed if the node belongs to another cluster.
        """
        require_no_resources(self.node)
        first = self._nodes[0]
        if self.node is first:
            key = secrets.token_hex(128)
            configuration = render_config(self._nodes, self._links)
        else:
            key = first.run(["cat", KEY])
            configuration = first.run(["cat", FILE]) + "\n"
        self.node.back_up(FILE)
        self.node.back_up(KEY)
        # Debian starts a one-node cluster, "node1", when the packages are installed. Remove it.
        self.node.run(["systemctl", "stop", "pacemaker", "corosync"], timeout=STOP_TIMEOUT)
        old_files = [f"{CIB}/{name}" for name in self.node.names(CIB) if name.startswith("cib")]
        self.node.remove(*old_files)
        self.node.write(KEY, key, 0o400)
        self.node.write(FILE, configuration)


def has_resources(node: Node) -> bool:
    """Return True if the CIB on a node's disk has a resource. Pacemaker need not be running."""
    return "<primitive" in (node.read(f"{CIB}/cib.xml") or "")


def require_no_resources(node: Node) -> None:
    """Raise errors.Failed if a node is in a cluster with resources."""
    if has_resources(node):
        raise errors.Failed(
            f"{node.name} has resources from another cluster",
            remedy="if that is the mail cluster, start Pacemaker; otherwise add "
            "the mail server by hand: see /usr/share/doc/mailha/examples",
        )


class StartCluster(Step):
    """Start Corosync and Pacemaker, now and at each boot."""

    title = "start Corosync and Pacemaker"

    def done(self) -> bool:
        """Return True if both units are enabled and active."""
        node = self.node
        return all(units.is_enabled(node, unit) and units.is_active(node, unit) for unit in UNITS)

    def apply(self) -> None:
        """Enable and start both units."""
        for unit in UNITS:
            if not units.is_enabled(self.node, unit):
                # update-rc.d fails for Pacemaker's init script, which has no run levels.
                enable = [*units.NATIVE_SYSTEMCTL, "enable", "--quiet", unit]
                self.node.run(enable, timeout=STOP_TIMEOUT)
        self.node.run(["systemctl", "start", *UNITS], timeout=STOP_TIMEOUT)


class DelayBoot(Step):
    """Keep a fenced node from rejoining before Pacemaker has received the fencing result."""

    title = "delay the start of Corosync by a few seconds after a boot"

    def done(self) -> bool:
        """Return True if the unit is enabled."""
        return self.node.exists(boot.LINK)

    def apply(self) -> None:
        """Enable the unit."""
        self.node.run(["systemctl", "enable", "--quiet", boot.UNIT])
        self.node.run(["sync", os.path.dirname(boot.LINK)])


class WaitForCluster(Step):
    """Wait until the nodes see each other."""

    title = "wait until the nodes see each other"

    def __init__(self, nodes: Sequence[Node]) -> None:
        super().__init__(nodes[0])
        self._nodes = nodes

    def done(self) -> bool:
        """Return True if each node sees both nodes online."""
        return is_up(self._nodes)

    def apply(self) -> None:
        """Wait."""
        if not wait_until(START_TIMEOUT, self.done):
            raise errors.Failed(
                f"{' and '.join(node.name for node in self._nodes)} did not see each other within "
                f"{START_TIMEOUT:.0f} s",
                remedy="see 'journalctl -u corosync -u pacemaker' on both nodes, and check that "
                "the firewall allows UDP 5405 and 5406; then run 'mailha setup' again",
            )
