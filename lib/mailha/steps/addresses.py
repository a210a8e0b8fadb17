# SPDX-License-Identifier: GPL-2.0-or-later
"""A running pair gets another floating address, or an IPv6 address in addition."""

from __future__ import annotations

import ipaddress
import json
import os
import shlex
from typing import Collection, NamedTuple, Sequence

from mailha.cluster.cib import every
from mailha.cluster.constraints import on_same_node
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.products.catalog import of_resource
from mailha.products.product import Primitive
from mailha.site import addresses, model, render, survey
from mailha.site.model import Pair
from mailha.site.node import DIRECTORY, SiteNode, remote
from mailha.site.render import Patch
from mailha.steps import cluster, units
from mailha.steps.step import Step

CHANGED = f"{DIRECTORY}/addresses-changed"
"""Files of this node have changed since this one was made, and the MTA has not read them yet."""

MAIL_PORTS = (25, 110, 143, 465, 587, 993, 995, 4190)

RELOAD = f"""\
if command -v postconf >/dev/null; then
    for directory in $(postconf -h config_directory multi_instance_directories | tr , ' '); do
        pid=$(postconf -c $directory -h queue_directory)/pid/master.pid
        # A reload cuts deliveries short, so an instance that has just started is left alone.
        [ $pid -nt {CHANGED} ] || ! postfix -c $directory status 2>/dev/null ||
            postfix -c $directory reload
    done
fi
! command -v update-exim4.conf >/dev/null || update-exim4.conf
for unit in exim4 exim; do ! systemctl is-active --quiet $unit || systemctl reload $unit; done
"""

RESTART_RELAY = """\
systemctl is-active --quiet mailha-postfix || exit 0
systemctl restart mailha-postfix
postqueue -c /etc/mailha/postfix -f || :
"""


class Place(NamedTuple):
    """Where an address belongs. card: "" where the nodes have different names for theirs."""

    prefix: int
    card: str


def place(nodes: Sequence[SiteNode], text: str) -> Place:
    """Return the network of both nodes that has an address. Raises errors.Failed without one."""
    address = ipaddress.ip_address(text)
    by_node = [[(card["ifname"], ipaddress.ip_interface(f"{info['local']}/{info['prefixlen']}"))
                for card in json.loads(node.run(f"ip -json -{address.version} address show "
                                                "scope global") or "[]")
                for info in card.get("addr_info", []) if info.get("local")] for node in nodes]
    fitting = [[(name, own.network) for name, own in cards
                if address in own.network and own.ip != address] for cards in by_node]
    for node, cards in zip(nodes, fitting):
        if not cards:
            networks = sorted({str(own.network) for _, own in by_node[nodes.index(node)]})
            raise errors.Failed(
                f"{text} is in no network of {node.name}, which has "
                + (" and ".join(networks) or f"no IPv{address.version} address"),
                remedy="choose an address in a network in which both nodes have a fixed address")
    network, names = fitting[0][0][1], {cards[0][0] for cards in fitting}
    if address == network.network_address or address.version == 4 \
            and address == network.broadcast_address:
        raise errors.Failed(f"{text} is no address of a machine in {network}",
                            remedy="choose another one")
    return Place(network.prefixlen, names.pop() if len(names) == 1 else "")


def require_free(nodes: Sequence[SiteNode], address: str) -> None:
    """Raise errors.Failed if a machine has an address. A firewall may drop pings, but not ARP."""
    for node in nodes:
        if node.test(f"ping -c 1 -W 1 {address} || ip neighbour show to {address} nud reachable "
                     f"| grep -q . || ip -oneline address show to {address} | grep -q ."):
            raise errors.Failed(f"a machine answers at {address}", remedy="choose a free address")


def require_unbound(pair: Pair, old: str) -> None:
    """Raise errors.Failed if a service would not start without the old address."""
    running, site = model.configuration(pair.active), pair.site
    server = next(resource for resource in every(running)
                  if resource.identifier == site.server[-1].name)
    product = of_resource(server)
    if product and pair.active.call(_demanded, agent=product.agent.name) == old:
        raise errors.Failed(f"{product.name} is installed for {old}, and keeps that address in its "
                            "own settings", remedy="setup cannot change them; keep the address")
    for resource in every(running):
        if resource.agent != model.ADDRESS and old in resource.parameters().values():
            raise errors.Failed(f"the resource '{resource.identifier}' has the parameter {old}",
                                remedy="change both resources together, with crm or pcs")
    for row in map(str.split, pair.active.run("ss -Hltnp").splitlines()):
        if canonical(row[3].rpartition(":")[0]) == old:
            program = "".join(row[5:]).partition('"')[2].partition('"')[0] or "a service"
            files = other_files(pair, [old])
            raise errors.Failed(
                f"{program} listens on {row[3]}, and would not start without that address"
                + (f" (see {errors.listed(files)})" if files else ""),
                remedy="let it listen on all addresses, and restart it")


@remote
def _demanded(machine: Machine, agent: str) -> str:
    product = survey.product(agent)
    return product.address(machine) if product else ""


def other_files(pair: Pair, old: Collection[str]) -> list[str]:
    """Return the files of either node that have an old address outside of a comment."""
    if not old:
        return []
    pattern = "^[^#]*(^|[^0-9a-f.#])(" + "|".join(old).replace(".", r"\.") + r")($|[^0-9a-f])"
    places = shlex.join(["/etc", "/usr/local", *pair.site.contents.files])
    return sorted({path for node in pair.nodes for path in node.run(
        f"grep -rIlsE --exclude='*.before-mailha' {shlex.quote(pattern)} {places} || :",
        timeout=units.RELOAD).splitlines()})


def deaf_ports(node: SiteNode) -> list[int]:
    """Return the ports of mail on which a node accepts IPv4 from outside, but not IPv6."""
    sockets = [row.split()[3].rpartition(":") for row in node.run("ss -Hltn").splitlines()]
    by_ipv4 = {int(port) for host, _, port in sockets
               if not host.startswith(("127.", "[")) and int(port) in MAIL_PORTS}
    return sorted(by_ipv4 - {int(port) for host, _, port in sockets
                             if host == "*" or host.startswith("[") and host != "[::1]"})


@remote
def leftovers(machine: Machine, floating: list[str], is_active: bool) -> dict[str, str]:
    """Return addresses.leftovers() of this node."""
    return addresses.leftovers(machine, floating, is_active=is_active)


@remote
def to_correct(machine: Machine, ip: str, ip6: str, old: list[str]) -> list[str]:
    """Return the files of this node that WriteAddresses would change."""
    return list(addresses.corrections(machine, ip, ip6, old))


@remote
def _correct(machine: Machine, ip: str, ip6: str, old: list[str]) -> list[str]:
    texts = addresses.corrections(machine, ip, ip6, old)
    for path, text in texts.items():
        real = os.path.realpath(path)
        before = os.stat(real)
        machine.files.write_atomic(real, os.fsencode(text), before.st_mode & 0o7777)
        os.chown(real, before.st_uid, before.st_gid)
    return list(texts)


class WriteAddresses(Step):
    """Write the floating addresses into the files of a node. old: the addresses to replace."""

    title = "write the floating address into the settings of the MTA and of mailha"

    def __init__(self, node: SiteNode, ip: str, ip6: str, old: Sequence[str]) -> None:
        super().__init__(node)
        self._arguments = {"ip": ip, "ip6": ip6, "old": list(old)}

    def files(self) -> list[str]:
        """Return the files that have to change."""
        return self.node.call(to_correct, timeout=units.RELOAD, **self._arguments)

    def done(self) -> bool:
        """Return whether no file has to change."""
        return not self.files()

    def apply(self) -> str:
        """Change the files, and note that for ReloadMta."""
        self.node.write(CHANGED, "")
        return " ".join(self.node.call(_correct, timeout=units.RELOAD, **self._arguments))


class ReloadMta(Step):
    """Let the MTA of the active node, or the relay of the standby, read the changed files."""

    title = "let the MTA read its settings"

    def __init__(self, writing: WriteAddresses, *, is_active: bool) -> None:
        super().__init__(writing.node)
        self._writing = writing
        self._is_active = is_active

    def done(self) -> bool:
        """Return whether it has read the files since their last change."""
        return not self.node.exists(CHANGED) and self._writing.done()

    def apply(self) -> None:
        """Reload it."""
        self.node.run(RELOAD if self._is_active else RESTART_RELAY, timeout=units.RELOAD)
        self.node.run(f"rm -f {CHANGED}")


class SetAddress(cluster.ChangeResources):
    """Change the address of a resource. Pacemaker restarts what starts after it."""

    def __init__(self, pair: Pair, resource: Primitive, ip: str) -> None:
        where = place(pair.nodes, ip)
        values = {"ip": ip, "cidr_netmask": str(where.prefix)}
        if where.card or "nic" in resource.parameters:
            values["nic"] = where.card
        super().__init__(pair.active, f"change the floating address to {ip}"
                         + ("" if ":" in ip else "; the mail restarts"), {resource.name: values})
        self._name, self._ip = resource.name, ip

    def apply(self) -> None:
        """Change it, and wait. Raises errors.Failed if the address does not start."""
        super().apply()
        _require_started(self.node, self._name, self._ip)


class AddAddress6(Step):
    """Add an IPv6 address that follows the floating address, and restart nothing.

    A resource that the administrator has made for this address gets only the constraints.
    """

    def __init__(self, pair: Pair, ip: str) -> None:
        super().__init__(pair.active)
        self.title = f"let {ip} move with the mail"
        self._pair, self._ip = pair, ip
        self._name = resource_with(self.node, ip) or f"{pair.site.address.name}6"

    def done(self) -> bool:
        """Return whether the cluster keeps the address on the node with the mail."""
        return self._name in on_same_node(model.configuration(self.node),
                                          self._pair.site.address.name)

    def apply(self) -> None:
        """Simulate the patch, apply it, and wait for the address."""
        patch = Patch(old=cluster.is_old(self.node))
        if not cluster.has(self.node, self._name):
            patch.companion(render.address6(self._name, self._ip,
                                            *place(self._pair.nodes, self._ip)))
        render.tie_address6(patch, self._pair.site, self._name)
        cluster.require_harmless(self.node, patch, [self._name])
        self.node.run(cluster.MODIFY, stdin=str(patch), timeout=cluster.SIMULATION)
        cluster.settle(self.node)
        _require_started(self.node, self._name, self._ip)


def resource_with(node: SiteNode, ip: str) -> str:
    """Return the resource that has an address, "" if the cluster has none."""
    return next((resource.identifier for resource in every(model.configuration(node))
                 if resource.agent == model.ADDRESS and canonical(resource.value("ip")) == ip), "")


def _require_started(node: SiteNode, resource: str, ip: str) -> None:
    if not model.locate(node, resource):
        raise errors.Failed(f"the address {ip} does not start", remedy="'mailha status' says why; "
                            "'mailha setup --change' sets another address")
