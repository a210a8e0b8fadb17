# SPDX-License-Identifier: GPL-2.0-or-later
"""The facts about one node, collected so that it can be compared with the other nodes.

`mailha check --facts` prints them as JSON for the node that does the comparison. The facts contain
no secrets, only digests of files and the number of passwords.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import re
from dataclasses import asdict, dataclass, field
from fnmatch import fnmatch
from itertools import chain
from typing import Any, Callable, Iterable

from mailha.check import (certificates, companions, config_sync, logins, mailboxes, ports, sbd,
                          settings, site, watch_settings)
from mailha.check.companions import CompanionFacts
from mailha.check.logins import Logins
from mailha.check.needs import facts as needs
from mailha.check.needs.facts import NeedsFacts
from mailha.check.ports import PortFacts
from mailha.check.sbd import SbdFacts
from mailha.check.site import SiteFacts
from mailha.check.space import LOCAL_DIRECTORIES
from mailha.check.watch_settings import WatchFacts
from mailha.cluster import boot, boot_order, disks, mirrors, stonith
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.common import errors, text_files
from mailha.flow import result
from mailha.flow.result import ProbeResult
from mailha.node import documents, drbd, mounts, routes, space, systemd
from mailha.node.disks import device_name, error_count
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.node.space import Space
from mailha.products.catalog import PRODUCTS, in_cluster
from mailha.products.cyrus import users as cyrus
from mailha.products.postfix import block_lists
from mailha.products.product import MailboxState, ManagedResource, Product
from mailha.services import contents, guards, records
from mailha.services.contents import SERVICES
from mailha.site import addresses, service
from mailha.site.watch_settings import LINK
from mailha.sync.cluster import addresses as floating_addresses

FORMAT = 1
"""The version of the JSON document. Keys are only added, never changed."""

UNKNOWN = "unknown"
"""The version reported for a product that did not answer in time. It never counts as a mismatch."""

TIMEOUT = 5.0
"""Timeout for each query, in seconds. An idle node needs a few hundredths of a second, and a very
busy node several seconds.
"""

FSTAB = "/etc/fstab"

_NEEDS_MOUNT = re.compile(rb"^(Assert|Condition)PathIsMountPoint=\s*/", re.MULTILINE)
_DEVICE_PREFIXES = ("/dev/", "UUID=", "LABEL=", "PARTUUID=", "PARTLABEL=", "-U", "-L")


@dataclass
class Disk:
    """The disk of a Filesystem resource as the node sees it.

    present: the device exists.
    mounted: its mount points, in mount order. If only a container or service still sees a mount,
        the process is appended in parentheses.
    at_boot: the fstab line that mounts it.
    errors: the number of errors that the file system has recorded since its last check.
    """

    device: str
    present: bool = True
    mounted: list[str] = field(default_factory=list)
    at_boot: str = ""
    errors: int = 0


@dataclass
class UnitFacts:
    """A unit of a managed service.

    held: the unit can be started only by the cluster, or only while its disk is mounted.
    """

    name: str
    load: str
    active: str
    at_boot: str
    held: bool


@dataclass
class Passwords:
    """Cyrus's password file.

    users: the number of passwords in the file.
    own: the number of those that are valid only on this node, because their realm is its name.
    """

    file: str
    users: int
    own: int
    digest: str


@dataclass
class Facts:
    """The facts about one node.

    disks, units: by resource.
    versions: the installed version of each product, by name.
    users: the "uid:gid" of each user who owns data, by name.
    groups: the groups of each user.
    files: two digests for each path, one with this node's names left in and one with them masked.
    mirrors: for each DRBD resource, why another node could not take it over, or "".
    addresses: all addresses of the node.
    sources: the fixed addresses from which it reaches the Internet.
    neighbours: the services outside the cluster (see mailha.check.companions), None if unknown.
    one_node: the companion services that are meant to run on one node only.
    dangers: see mailha.check.settings.
    certificates, block_lists, logins, mailboxes, ports, site, watch: see the modules of that name.
    old_addresses: for each file, an address that setup wrote there and the cluster no longer uses.
    boot_delay: Corosync's start is delayed after a boot; None if the release has no such delay.
    boot_cycle: see mailha.cluster.boot_order.
    has_timer: mailha-watch.timer is enabled; None if the release has no such timer.
    probe: the last mail flow probe.
    space: the usage of the mail file systems that are mounted here.
    own_space: the usage of the node's local file systems.
    sbd: the facts about sbd; None if the release does not report them.
    needs: see mailha.check.needs; None if the release does not report them.
    sync: see mailha.check.config_sync.
    unknown: the checks that could not be done.
    """

    node: str
    time: float
    release: str = ""
    disks: dict[str, Disk] = field(default_factory=dict)
    units: dict[str, list[UnitFacts]] = field(default_factory=dict)
    versions: dict[str, str] = field(default_factory=dict)
    users: dict[str, str] = field(default_factory=dict)
    groups: dict[str, str] = field(default_factory=dict)
    files: dict[str, str] = field(default_factory=dict)
    passwords: Passwords | None = None
    mirrors: dict[str, str] = field(default_factory=dict)
    addresses: list[str] = field(default_factory=list)
    sources: list[str] = field(default_factory=list)
    certificates: dict[str, float] = field(default_factory=dict)
    block_lists: list[str] = field(default_factory=list)
    neighbours: dict[str, CompanionFacts] | None = None
    one_node: list[str] = field(default_factory=list)
    dangers: list[list[str]] = field(default_factory=list)
    mailboxes: dict[str, MailboxState] = field(default_factory=dict)
    logins: Logins = field(default_factory=Logins)
    site: SiteFacts = field(default_factory=SiteFacts)
    ports: PortFacts = field(default_factory=PortFacts)
    old_addresses: dict[str, str] = field(default_factory=dict)
    boot_delay: bool | None = None
    boot_cycle: list[str] = field(default_factory=list)
    has_timer: bool | None = None
    probe: ProbeResult | None = None
    space: list[Space] = field(default_factory=list)
    own_space: list[Space] = field(default_factory=list)
    watch: WatchFacts = field(default_factory=WatchFacts)
    sbd: SbdFacts | None = None
    needs: NeedsFacts | None = None
    sync: dict[str, str] = field(default_factory=dict)
    unknown: list[str] = field(default_factory=list)

    def to_json(self) -> str:
        """Return the document that another node reads."""
        return json.dumps({"format": FORMAT, **asdict(self)}, sort_keys=True)

    def quick_part(self) -> Facts:
        """Return only the facts that collect_quickly() also collects."""
        return Facts(self.node, self.time, mirrors=self.mirrors, has_timer=self.has_timer,
                     probe=self.probe, space=self.space, sync=self.sync)


def parse(document: str) -> Facts:
    """Parse the facts sent by another node. Raises errors.Failed if the document is invalid."""
    try:
        data: dict[str, Any] = json.loads(document)
        passwords = data.get("passwords")
        services = data.get("neighbours")        # 0.1.0 does not send it
        return Facts(
            node=str(data["node"]), time=float(data["time"]), release=str(data["release"]),
            disks={name: Disk(**_known_fields(Disk, values))
                   for name, values in data["disks"].items()},
            units={name: [UnitFacts(**_known_fields(UnitFacts, values)) for values in units]
                   for name, units in data["units"].items()},
            versions=dict(data["versions"]), users=dict(data["users"]),
            groups=dict(data.get("groups", {})), files=dict(data["files"]),
            passwords=Passwords(**_known_fields(Passwords, passwords)) if passwords else None,
            mirrors=dict(data.get("mirrors", {})), addresses=list(data.get("addresses", [])),
            sources=list(data.get("sources", [])),
            certificates=dict(data.get("certificates", {})),
            block_lists=list(data.get("block_lists", [])),
            neighbours=None if services is None else {
                name: CompanionFacts(**_known_fields(CompanionFacts, values))
                for name, values in services.items()},
            one_node=list(data.get("one_node", [])),
            dangers=[[setting, why, remedy] for setting, why, remedy in data.get("dangers", [])],
            mailboxes={name: MailboxState(**_known_fields(MailboxState, values))
                       for name, values in data.get("mailboxes", {}).items()},
            logins=Logins(**_known_fields(Logins, data.get("logins", {}))),
            site=SiteFacts(**_known_fields(SiteFacts, data.get("site", {}))),
            ports=PortFacts(**_known_fields(PortFacts, data.get("ports", {}))),
            old_addresses=dict(data.get("old_addresses", {})),
            boot_cycle=list(data.get("boot_cycle", [])),
            boot_delay=data.get("boot_delay"), has_timer=data.get("has_timer"),
            probe=documents.load(ProbeResult, data["probe"]) if data.get("probe") else None,
            space=[documents.load(Space, members) for members in data.get("space", [])],
            own_space=[documents.load(Space, members) for members in data.get("own_space", [])],
            watch=documents.load(WatchFacts, data.get("watch", {})),
            sbd=documents.load(SbdFacts, data["sbd"]) if data.get("sbd") else None,
            needs=documents.load(NeedsFacts, data["needs"]) if data.get("needs") else None,
            sync=dict(data.get("sync", {})),
            unknown=list(data["unknown"]))
    except (ValueError, TypeError, KeyError, AttributeError):
        raise errors.Failed("this is not the output of 'mailha check --facts'",
                            remedy="use the same release of mailha on all nodes") from None


def _known_fields(kind: type[Any], data: dict[str, Any]) -> dict[str, Any]:
    """Return the keys that this release knows. A later release may send more."""
    return {name: value for name, value in data.items() if name in kind.__dataclass_fields__}


def collect(machine: Machine, cib: Cib | None, name: str, release: str) -> Facts:
    """Return the facts about this node. The `unknown` field lists checks that could not be done.

    cib: None if there is no cluster, in which case every known product is looked for.
    name: the name of this node.
    release: the version of mailha.
    """
    facts = Facts(name, machine.clock.wall()) if cib is None \
        else collect_quickly(machine, cib, name)
    facts.release, facts.boot_delay = release, machine.files.exists(boot.LINK)
    products = list(dict.fromkeys(in_cluster(cib).values())) if cib else list(PRODUCTS)
    parts: list[Callable[[], None]] = [
        lambda: _add_versions(machine, products, facts),
        lambda: _add_users(machine, products, facts),
        lambda: _add_file_digests(machine, products, facts),
        lambda: _add_passwords(machine, cib, products, facts),
        lambda: facts.addresses.extend(sorted(machine.sockets.local_addresses())),
        lambda: facts.certificates.update(certificates.collect(machine, facts.files)),
        lambda: facts.block_lists.extend(block_lists.find_lists_rejecting_all(machine)),
        lambda: facts.dangers.extend(settings.collect(machine, cib, products)),
        lambda: _add_logins(machine, cib, products, facts),
        lambda: facts.boot_cycle.extend(boot_order.cycle(machine)),
        lambda: _add_watch_settings(machine, facts),
        lambda: _add_sbd(machine, facts)]
    if cib is not None:
        cluster = cib
        parts += [lambda: _add_disks(machine, cluster, facts),
                  lambda: _add_units(machine, cluster, facts),
                  lambda: (_add_site if site.has_site(cluster) else _add_companions)(
                      machine, cluster, facts),
                  lambda: _add_needs(machine, cluster, facts),
                  lambda: _add_old_addresses(machine, cluster, facts),
                  lambda: _add_sources(machine, cluster, facts),
                  lambda: facts.mailboxes.update(
                      mailboxes.collect(machine, cluster, products, facts.unknown))]
    return _run_collectors(facts, parts)


def collect_quickly(machine: Machine, cib: Cib, name: str) -> Facts:
    """Return the facts that change from minute to minute and are quick to read."""
    facts = Facts(name, machine.clock.wall(), has_timer=machine.files.exists(LINK),
                  probe=result.read(machine), sync=config_sync.collect(machine, cib))
    parts: list[Callable[[], None]] = [lambda: _add_space(machine, cib, facts)]
    if any(resource.agent == mirrors.AGENT for resource in all_resources(cib)):
        parts.append(lambda: _add_mirrors(machine, facts))
    return _run_collectors(facts, parts)


def _run_collectors(facts: Facts, parts: Iterable[Callable[[], None]]) -> Facts:
    """Run each collector, record its error if it fails, and return the facts."""
    for part in parts:
        try:
            part()
        except (errors.MailhaError, OSError) as error:
            facts.unknown.append(str(error))
    return facts


def _add_watch_settings(machine: Machine, facts: Facts) -> None:
    """Add the facts about mailha-watch.timer, including any settings that cannot work."""
    facts.watch = watch_settings.collect(machine)


def _add_sbd(machine: Machine, facts: Facts) -> None:
    facts.sbd = sbd.collect(machine)


# Disks

def _add_space(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Add the disk usage, if the cluster has a mail server."""
    mail = service.find(cib)
    if mail is None:
        return
    table = mounts.mounts(machine)
    # Skip a disk that is not mounted: its directory would show the usage of the root file system.
    mounted = [directory for directory in mail.directories if directory.startswith("/")
               and table.find(directory).device != table.find("/").device]
    for measured in space.measure(machine, [*mounted, *LOCAL_DIRECTORIES], TIMEOUT):
        (facts.space if measured.path in mounted else facts.own_space).append(measured)


def local_disks(cib: Cib) -> list[Resource]:
    """Return the Filesystem resources for block devices that only one node at a time may mount."""
    return [resource for resource in disks.filesystems(cib)
            if resource.value("device").startswith(_DEVICE_PREFIXES)
            and "bind" not in resource.value("options").split(",")]


def _add_disks(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Add the mount points of the cluster's disks, and any fstab lines that mount them at boot."""
    device_numbers = {}
    for resource in local_disks(cib):
        device = resource.value("device")
        number = disks.device_number(machine, device)
        facts.disks[resource.identifier] = Disk(device, present=bool(number))
        if number:
            device_numbers[resource.identifier] = number
    if not device_numbers:
        return
    holders = disks.mounts_of(machine, set(device_numbers.values()))
    table = _fstab(machine)
    for name, number in device_numbers.items():
        disk = facts.disks[name]
        for holder in holders:
            # A service with its own mount namespace has a copy of this node's mounts. List such
            # a mount point only once.
            if (holder.mount.device == number or holder.mount.source == disk.device) \
                    and holder.mount.mount_point not in disk.mounted:
                suffix = "" if holder.process == "self" else f" (process {holder.process})"
                disk.mounted.append(f"{holder.mount.mount_point}{suffix}")
        disk.at_boot = next((line for device, line in table if device == disk.device
                             or disks.device_number(machine, device) == number), "")
        kernel_name = device_name(machine, number)
        disk.errors = error_count(machine, kernel_name)


def _add_mirrors(machine: Machine, facts: Facts) -> None:
    """Add the sync state of each DRBD resource."""
    facts.mirrors = {name: drbd.describe_problem(machine, mirror)
                     for name, mirror in drbd.status(machine, TIMEOUT).items()}


def _fstab(machine: Machine) -> list[tuple[str, str]]:
    """Return the device and the line of each fstab entry that is mounted at boot."""
    entries = []
    for line in read_text(machine, FSTAB).splitlines():
        fields = line.partition("#")[0].split()
        if len(fields) >= 3 and fields[0].startswith(_DEVICE_PREFIXES) and fields[2] != "swap" \
                and fields[1] != "/" and "noauto" not in "".join(fields[3:4]).split(","):
            entries.append((fields[0].replace('"', ""), " ".join(fields)))
    return entries


# Units

def _add_units(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Record whether each managed unit is running, starts at boot, or can be started by hand."""
    managed = in_cluster(cib)
    for resource in all_resources(cib):
        if resource.identifier not in managed:
            continue
        names = _unit_names(machine, cib, resource, managed[resource.identifier])
        for unit in machine.systemd.units(names, timeout=TIMEOUT).values():
            facts.units.setdefault(resource.identifier, []).append(
                UnitFacts(unit.name, unit.load, unit.active, unit.enabled,
                          _is_held(machine, unit, resource.identifier)))


def _unit_names(machine: Machine, cib: Cib, resource: Resource, product: Product) -> list[str]:
    """Return the units of a resource."""
    if resource.agent == product.type:
        services = product.parse("services", resource.value("services"))
        units = product.units_of(machine, services, TIMEOUT,
                                 ManagedResource(resource.identifier, product, cib, resource))
        return [unit.name for unit in units.values()]
    name = resource.agent.partition(":")[2]
    return [name if name.endswith(".service") else f"{name}.service"]


def _is_held(machine: Machine, unit: systemd.Unit, resource: str) -> bool:
    """Return True if a unit cannot be started, even by hand, on a node that lacks the data."""
    return not guards.find_problem(machine, unit, resource) or any(
        _NEEDS_MOUNT.search(machine.files.read(path)) for path in unit.files)


def _add_companions(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Add the companion services, and those that the administrator wants on one node only."""
    facts.one_node = companions.read_one_node_list(machine)
    facts.neighbours = companions.collect(machine, cib)


def _add_site(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Add the parts of the site that do not move with the mail, and its closed ports."""
    facts.site = site.collect(machine, cib, facts.node)
    if facts.site.digest:
        listed = contents.read(machine)
        facts.ports = ports.collect(
            machine, listed, is_active=records.is_active(machine, listed.resource(SERVICES)))


def _add_needs(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Add the interfaces, accounts and programs. The units and files must be collected first."""
    units = [unit.name for unit in chain.from_iterable(facts.units.values())]
    units += companions.started_by_agents(cib)
    facts.needs = needs.collect(machine, cib, units, facts.files)


def _add_sources(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Add the source addresses. They serve only a note, so an error is ignored."""
    with contextlib.suppress(errors.MailhaError):
        facts.sources = routes.own_sources(machine, list(map(canonical, floating_addresses(cib))))


def _add_old_addresses(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Add the files that still contain a previous floating address."""
    mail = service.find(cib)
    if mail and mail.address and len(cib.members()) == 2:
        facts.old_addresses = addresses.find_outdated_addresses(
            machine, [canonical(address) for address in floating_addresses(cib)],
            is_active=canonical(mail.address) in facts.addresses)


# Facts that must be equal on all nodes

def _add_versions(machine: Machine, products: Iterable[Product], facts: Facts) -> None:
    """Add the installed version of each mail server and database."""
    for product in products:
        try:
            facts.versions[product.name] = str(product.installed_version(machine, TIMEOUT))
        except errors.NotInstalled:
            pass
        except (errors.MailhaError, OSError) as error:
            facts.versions[product.name] = UNKNOWN
            facts.unknown.append(str(error))


def _add_users(machine: Machine, products: Iterable[Product], facts: Facts) -> None:
    """Add the uid, gid and groups of the users who own the data. The disk stores only the ids."""
    owners = {user for product in products for user in product.users}
    with_fixed_id = {user for product in products if not product.any_uid
                     for user in product.users}
    memberships: dict[str, list[str]] = {}
    for line in machine.files.read("/etc/passwd").decode("utf-8", "replace").splitlines():
        fields = line.split(":")
        if fields[0] in owners and len(fields) > 3:
            memberships[fields[0]] = []
            if fields[0] in with_fixed_id:
                facts.users[fields[0]] = f"{fields[2]}:{fields[3]}"
    for line in read_text(machine, "/etc/group").splitlines():
        fields = line.split(":")
        for user in owners.intersection(fields[-1].split(",") if len(fields) == 4 else ()):
            memberships.setdefault(user, []).append(fields[0])
    facts.groups = {user: " ".join(sorted(names)) for user, names in memberships.items()}


def _add_file_digests(machine: Machine, products: Iterable[Product], facts: Facts) -> None:
    """Add a digest of each configuration file."""
    own_names = _own_names(machine, facts.node)
    for pattern in (stonith.COROSYNC, *(file for product in products for file in product.files)):
        directory, _, name = pattern.rpartition("/")
        for entry in machine.files.names(directory) if "*" in name else [name]:
            if fnmatch(entry, name):
                path = f"{directory}/{entry}"
                try:
                    content = machine.files.read(path)
                except OSError:
                    continue
                # A file may name its own node, or name the same node on both. The nodes' files
                # therefore count as equal if either of these two digests matches.
                facts.files[path] = f"{_digest(content, [])} {_digest(content, own_names)}"


def read_text(machine: Machine, path: str) -> str:
    """Return the contents of a file, or "" if it cannot be read."""
    try:
        return text_files.decode(machine.files.read(path))
    except OSError:
        return ""


def _own_names(machine: Machine, node: str) -> list[str]:
    """Return this node's name and fixed addresses, which may legitimately differ in its files."""
    corosync = read_text(machine, stonith.COROSYNC)
    for section in re.findall(r"\bnode\s*\{([^}]*)\}", corosync):
        values = dict(re.findall(r"^\s*(\w+):\s*(\S+)", section, re.MULTILINE))
        if values.get("name", "").lower() == node.lower():
            return [node, *(value for key, value in values.items() if key.endswith("_addr"))]
    return [node]


def _digest(content: bytes, own_names: Iterable[str]) -> str:
    """Return a digest of a file, ignoring comments, blank lines and this node's names."""
    lines = []
    for line in content.decode("utf-8", "replace").splitlines():
        plain = " ".join(line.split())
        if plain and plain[0] not in "#;":
            for name in own_names:
                plain = re.sub(rf"(?<![\w.-]){re.escape(name)}(?![\w-])", "NODE", plain)
            lines.append(plain)
    return hashlib.sha256("\n".join(lines).encode()).hexdigest()[:16]


# Passwords

def _add_logins(machine: Machine, cib: Cib | None, products: Iterable[Product],
                facts: Facts) -> None:
    """Add the facts that determine whether users can log in on this node."""
    facts.logins = logins.collect(machine,
                                  [product.accounts(machine, TIMEOUT) for product in products])
    if cib is not None:
        starting = [resource.identifier for resource in all_resources(cib) for product in products
                    if product.starts and resource.agent == product.type]
        facts.logins.on_demand = bool(starting) and not any(
            records.is_active(machine, name) for name in starting)


def _add_passwords(machine: Machine, cib: Cib | None, products: Iterable[Product],
                   facts: Facts) -> None:
    """Add a summary of the password file, if it is on a local disk instead of the mail disk."""
    mail_disks = [resource.value("directory") for resource in disks.filesystems(cib)] if cib else []
    file = next(filter(None, (product.accounts(machine, TIMEOUT).sasldb for product in products)),
                "")
    if cib is not None and site.has_site(cib):
        return          # config-sync copies the file, and setup has set a fixed realm
    if not file or any(file.startswith(f"{directory.rstrip('/')}/")
                       for directory in mail_disks if directory) \
            or not machine.files.exists(file):
        return
    entries = cyrus.list_sasldb(machine, file, TIMEOUT)
    if entries is None:
        return
    realms = cyrus.password_realms(entries)
    host_realms = [realm
                   for realm in realms if realm.partition(".")[0].lower() == facts.node.lower()]
    facts.passwords = Passwords(file, len(realms), len(host_realms),
                                hashlib.sha256("\n".join(sorted(entries)).encode())
                                .hexdigest()[:16])
