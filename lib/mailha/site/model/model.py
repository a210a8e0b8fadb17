# SPDX-License-Identifier: GPL-2.0-or-later
"""The model of the pair. It is built from setup's questions, or read from a running cluster."""

from __future__ import annotations

import json
import re
from dataclasses import asdict, dataclass, field
from typing import Any, Collection, NamedTuple

from mailha.cluster import cib, mirrors
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.cluster.constraints import needed_by, on_same_node
from mailha.cluster.devices import uses_watchdog
from mailha.cluster.disks import filesystems
from mailha.common import errors
from mailha.node.mounts import is_below
from mailha.node.sockets import canonical
from mailha.pair.cluster import Cluster
from mailha.pair.node import Node
from mailha.products.catalog import mail_servers, of_resource
from mailha.products.mariadb.product import PRODUCT as MARIADB
from mailha.products.postfix.product import PRODUCT as POSTFIX
from mailha.products.product import Primitive, Volume
from mailha.services import contents
from mailha.services.contents import MTA, SERVICES_AGENT, Contents
from mailha.site.addresses import address_move, addresses
from mailha.site.addresses.addresses import FloatingAddress
from mailha.site.docker import engine
from mailha.site.hardware.devices import FencingDevice

SYNC, PING = "ocf:mailha:config-sync", "ocf:pacemaker:ping"
STORAGE = "ocf:mailha:cyrus-storage"
ALERT, ALERT_PROGRAM = "mailha_alert", "/usr/sbin/mailha-alert"

WITNESS, DISK = "witness", "disk"
"""The kinds of fencing by a watchdog: with a third vote, or with a shared disk for sbd."""

SBD = "fence_sbd"

_FENCER_PARAMETERS = (
    "pcmk_host_list",
    "pcmk_host_map",
    "pcmk_delay_base",
    "pcmk_reboot_retries",
    "pcmk_reboot_action",
    "pcmk_off_action",
    "pcmk_on_action",
    "pcmk_reboot_timeout",
    "pcmk_off_timeout",
    "race_delay",
)


@dataclass
class Site:
    """A mail site on two nodes.

    title: the name of the mail server.
    nodes: the names of the nodes.
    active: the active node, or "" while the site is stopped.
    addresses: the floating addresses, the main one first.
    address_last: True if the main address starts after the mail server.
    address_command: the resource that makes a provider route the main address.
    volumes: the mail disks.

    server: the mail server's resources in start order, the server itself last.
    database: the MariaDB resource.
    needs_database: True if the mail server depends on MariaDB. Only then may a database failure
        restart the mail server.
    mta: the MTA resource.
    sync: the name of the config-sync resource.

    mirror: the DRBD resource, or "" for a shared disk.
    backing: the DRBD backing disks of each node.
    fencing: for each node, the devices that must all be off.
    gateway: the host that the nodes ping, or "".
    recipient: the email address for alerts, or "".
    watchdog: WITNESS or DISK if Pacemaker relies on the watchdogs, otherwise "".
    sbd_disk: the disk for sbd, if watchdog is DISK.

    contents: the site list, which says what moves with the mail. It names no group if the pair was
        made by hand, or has no site.json. In such a pair, only services with their own
        resource move.
    """

    title: str
    nodes: list[str]
    active: str
    addresses: tuple[FloatingAddress, ...]
    volumes: list[Volume]
    server: list[Primitive]
    database: Primitive | None = None
    needs_database: bool = False
    mta: Primitive | None = None
    sync: str = ""
    mirror: str = ""
    backing: dict[str, list[str]] = field(default_factory=dict)
    fencing: dict[str, list[FencingDevice]] = field(default_factory=dict)
    gateway: str = ""
    recipient: str = ""
    contents: Contents = Contents()
    address_last: bool = False
    watchdog: str = ""
    sbd_disk: str = ""
    address_command: Primitive | None = None

    @property
    def address(self) -> FloatingAddress:
        """The main floating address. The MTA follows it, and sends from it."""
        return self.addresses[0]

    @property
    def address6(self) -> FloatingAddress | None:
        """The IPv6 counterpart of the main address."""
        for address in self.addresses[1:]:
            if ":" in address.ip and canonical(address.ip) not in self.contents.more_addresses:
                return address
        return None

    @property
    def more_addresses(self) -> list[FloatingAddress]:
        """The addresses other than `address` and `address6`."""
        return [address for address in self.addresses[1:] if address is not self.address6]

    @property
    def ips(self) -> list[str]:
        """All floating addresses in canonical form, the main one first."""
        return [canonical(address.ip) for address in self.addresses]

    @property
    def ip(self) -> str:
        """The main floating address, as text."""
        return self.address.ip

    @property
    def ip6(self) -> str:
        """The additional IPv6 address in canonical form, "" for none."""
        return canonical(self.address6.ip) if self.address6 else ""

    @property
    def standby(self) -> str:
        """The name of the standby."""
        return next(name for name in self.nodes if name != self.active)

    def to_json(self) -> str:
        """Return the site as JSON, for from_json()."""
        members = asdict(self)
        # The plan of a move stores this text, so its keys never change.
        del members["addresses"]
        members["address"] = asdict(self.address.resource)
        members["address6"] = None
        for address in self.addresses[1:]:
            if address is self.address6 and not address.is_required:
                members["address6"] = asdict(address.resource)
            else:
                entry = {"resource": asdict(address.resource), "is_required": address.is_required}
                members.setdefault("more_addresses", []).append(entry)
        if not self.address_command:
            del members["address_command"]
        members["contents"] = self.contents.to_json()
        return json.dumps(members)

    @classmethod
    def from_json(cls, text: str) -> Site:
        """Rebuild a site from the result of to_json()."""
        members: dict[str, Any] = json.loads(text)
        floating = [FloatingAddress(Primitive(**members.pop("address")), is_required=True)]
        if address6 := members.pop("address6", None):
            floating.append(FloatingAddress(Primitive(**address6), is_required=False))
        for entry in members.pop("more_addresses", ()):
            floating.append(FloatingAddress(Primitive(**entry["resource"]), entry["is_required"]))
        members["addresses"] = tuple(floating)
        for name in ("database", "mta", "address_command"):
            if members.get(name):
                members[name] = Primitive(**members[name])
        for node, devices in members["fencing"].items():
            members["fencing"][node] = [FencingDevice(**device) for device in devices]
        members["volumes"] = [Volume(**volume) for volume in members["volumes"]]
        members["server"] = [Primitive(**primitive) for primitive in members["server"]]
        members["contents"] = contents.parse(members["contents"])
        return cls(**members)


class Pair(NamedTuple):
    """A site and the connections to its nodes. Steps work on a Pair."""

    site: Site
    active: Node
    standby: Node

    @property
    def nodes(self) -> tuple[Node, Node]:
        """Both nodes, the active one first."""
        return self.active, self.standby


def read(node: Node) -> Site:
    """Return the site that a node's cluster runs. Raises errors.Failed."""
    running = Cluster(node).configuration()
    listed = node.read(contents.FILE)
    site = site_from_configuration(running, contents.parse(listed) if listed else Contents())
    site.active = Cluster(node).locate(site.server[-1].name)
    if site.mirror:
        resource_file = node.read(f"/etc/drbd.d/{site.mirror}.res") or ""
        site.backing = backing_disks(resource_file, site.nodes)
    return site


def site_from_configuration(running: Cib, listed: Contents) -> Site:
    """Return the site in a cluster's configuration, without an active node.

    Raises errors.Failed unless the cluster has two nodes and one mail server with a disk and an
    address.
    """
    servers, nodes = mail_servers(running), [node.name for node in running.members()]
    if not servers:
        raise errors.Failed("this cluster has no mail server", remedy="run 'mailha setup'")
    server, colocated = servers[-1], on_same_node(running, servers[-1].identifier)
    # A database may have its own disk and address, so put the mail server's group first.
    members = sorted(
        (resource for resource in all_resources(running) if resource.identifier in colocated),
        key=lambda resource: resource.containers != server.containers,
    )
    floating = addresses.of_site(members)
    mounts = [resource for resource in filesystems(running) if resource.identifier in colocated]
    if (
        len(nodes) != 2
        or not floating
        or not mounts
        or not {resource.identifier for resource in servers} <= colocated
    ):
        raise errors.Failed(
            "this cluster is not a pair of nodes with one mail server, its disk and its address",
            remedy="change it with crm or pcs",
        )
    product = of_resource(server)
    generic_title = engine.TITLE if engine.is_mail_server(listed) else "the mail server"
    storage = [resource for resource in members if resource.agent == STORAGE]
    database = next(filter(MARIADB.runs, members), None)
    mta = next(filter(is_mta, all_resources(running)), None)
    sync = _first_resource(running, SYNC)
    mover = _first_resource(running, address_move.AGENT)
    watchdog, sbd_disk = watchdog_of(running)
    required = needed_by(running, [server.identifier, floating[0].identifier])
    return Site(
        title=product.name if product else generic_title,
        nodes=nodes,
        active="",
        addresses=tuple(
            FloatingAddress(_to_primitive(resource), is_required=resource.identifier in required)
            for resource in floating
        ),
        volumes=volumes_of(mounts, listed),
        server=[_to_primitive(resource) for resource in (*storage, server)],
        database=_to_primitive(database) if database else None,
        needs_database=database is not None and database.containers == server.containers,
        mta=_to_primitive(mta) if mta else None,
        sync=sync.identifier if sync else "",
        mirror=_parameter(running, mirrors.AGENT, "drbd_resource"),
        fencing=_fencing(running),
        gateway=_parameter(running, PING, "host_list"),
        recipient=_alert_recipient(running),
        contents=listed,
        address_last=_is_later_in_group(floating[0], server, members),
        watchdog=watchdog,
        sbd_disk=sbd_disk,
        address_command=_to_primitive(mover) if mover else None,
    )


def _is_later_in_group(resource: Resource, other: Resource, members: list[Resource]) -> bool:
    if resource.containers != other.containers:
        return False
    names = [member.identifier for member in members]
    return names.index(resource.identifier) > names.index(other.identifier)


def _alert_recipient(running: Cib) -> str:
    for alert in running.section("alerts"):
        recipient = alert.find("recipient")
        if alert.get("id") == ALERT and recipient is not None:
            return recipient.get("value", "")
    return ""


def watchdog_of(running: Cib) -> tuple[str, str]:
    """Return Site.watchdog and Site.sbd_disk."""
    device = _parameter(running, f"stonith:{SBD}", "devices")
    if device:
        return DISK, device
    if uses_watchdog(running):
        return WITNESS, ""
    return "", ""


def has_site(cib: Cib) -> bool:
    """Return True if a cluster is configured to move a whole site."""
    return any(resource.agent == contents.MOUNTS_AGENT for resource in all_resources(cib))


def is_mta(resource: Resource) -> bool:
    """Return True if a resource runs the MTA."""
    return (
        POSTFIX.runs(resource)
        or resource.type == "postfix"
        or resource.agent == SERVICES_AGENT
        and resource.value("part") == MTA
    )


def backing_disks(resource_file: str, nodes: Collection[str] = ()) -> dict[str, list[str]]:
    """Return the disks of each node in the text of a DRBD resource.

    nodes: the names in the cluster. DRBD's name for a node loses its domain unless it is listed.
    """
    names_and_bodies = re.split(r"^\s*on\s+(\S+)\s*\{", resource_file, flags=re.MULTILINE)[1:]
    disks = {}
    for name, body in zip(names_and_bodies[::2], names_and_bodies[1::2]):
        node = name if name in nodes else name.partition(".")[0]
        disks[node] = re.findall(r'(?<![\w-])disk\s+"?(/[^";]+)', body)
    return disks


def volumes_of(mounts: list[Resource], listed: Contents) -> list[Volume]:
    """Return the disks among these Filesystem resources, each with its bind mounts."""
    bound = {
        mount.value("directory"): mount.value("device")
        for mount in mounts
        if "bind" in mount.value("options").split(",")
    }
    sources = {**bound, **listed.mounts}
    volumes = []
    for mount in mounts:
        if mount.value("directory") in bound:
            continue
        place = mount.value("directory").rstrip("/")
        directories = [path for path, source in sources.items() if is_below(source, place)]
        volumes.append(Volume(mount.value("device"), place, directories, mount.identifier))
    return volumes


def _to_primitive(resource: Resource) -> Primitive:
    operations = []
    for operation in resource.operations():
        words = [operation.get("name", "")]
        for name in ("interval", "timeout"):
            value = operation.get(name, "0s")
            if not cib.is_zero(value):
                words.append(f"{name}={value}")
        for pair in operation.iter("nvpair"):
            words.append(f"{pair.get('name')}={pair.get('value')}")
        operations.append(" ".join(words))
    priority = cib.only_value(resource.meta("priority"))
    return Primitive(
        resource.identifier,
        resource.agent,
        operations,
        resource.parameters(),
        {"priority": priority} if priority else {},
    )


def _first_resource(running: Cib, agent: str) -> Resource | None:
    return next((resource for resource in all_resources(running) if resource.agent == agent), None)


def _parameter(running: Cib, agent: str, name: str) -> str:
    resource = _first_resource(running, agent)
    return resource.value(name) if resource else ""


def fence_target(resource: Resource) -> str:
    """Return a fencing device's target nodes, each with its plug if it has one: "NODE:PLUG"."""
    return resource.value("pcmk_host_map") or resource.value("pcmk_host_list")


def _fencing(running: Cib) -> dict[str, list[FencingDevice]]:
    """Return the fencing devices that have exactly one target, by node."""
    devices: dict[str, list[FencingDevice]] = {}
    for resource in all_resources(running):
        if resource.standard != "stonith" or resource.type == SBD:
            continue
        target = fence_target(resource)
        if not target or re.search(r"[ ,;]", target):
            continue
        node, _, plug = target.partition(":")
        parameters = {
            name: value
            for name, value in resource.parameters().items()
            if name not in _FENCER_PARAMETERS
        }
        devices.setdefault(node, []).append(FencingDevice(resource.type, node, parameters, plug))
    return devices
