# SPDX-License-Identifier: GPL-2.0-or-later
"""The collectors that read several subjects, or the facts of other collectors.

mailha.check.rules calls them. Each returns the value of one field of Facts.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import re
from dataclasses import dataclass
from fnmatch import fnmatch
from itertools import chain
from typing import Iterable

from mailha.check import companions, disk_access, logins, ports, site, writing
from mailha.check.companions import CompanionFacts
from mailha.check.fact_types import Logins, NeedsFacts, PortFacts, SiteFacts
from mailha.check.needs import facts as needs
from mailha.check.node import (DEVICE_PREFIXES, UNKNOWN, Disk, Facts, LostDisks, Passwords,
                               UnitFacts, local_disks, shared_disks)
from mailha.cluster import disks, mirrors, quorum, stonith
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.common import errors
from mailha.node import drbd, mounts, routes, space, systemd
from mailha.node.disks import device_name, error_count
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.pair.paths import MARKER
from mailha.products.catalog import PRODUCTS, in_cluster
from mailha.products.cyrus import users as cyrus
from mailha.products.product import ManagedResource, Product
from mailha.services import contents, guards, records
from mailha.services.contents import SERVICES
from mailha.services.release import read as read_last_run
from mailha.site.addresses import address_files, boot_addresses
from mailha.site.inventory.packages import PackageReader
from mailha.site.model import mail_service
from mailha.site.model.model import backing_disks, has_site
from mailha.site.observe import reach
from mailha.sync.account_files import read_lines
from mailha.sync.cluster import addresses as floating_addresses

TIMEOUT = 5.0
"""Timeout for each query, in seconds. An idle node needs a few hundredths of a second, and a very
busy node several seconds.
"""

FSTAB = "/etc/fstab"

_NEEDS_MOUNT = re.compile(rb"^(Assert|Condition)PathIsMountPoint=\s*/", re.MULTILINE)


@dataclass
class Inspection:
    """The input to all collectors.

    cib: an empty configuration unless has_cluster.
    facts: what the collectors of earlier rows have found.
    """

    machine: Machine
    cib: Cib
    has_cluster: bool
    facts: Facts

    @functools.cached_property
    def products(self) -> list[Product]:
        """The products in the cluster; without a cluster, every known product."""
        if not self.has_cluster:
            return list(PRODUCTS)
        return list(dict.fromkeys(in_cluster(self.cib).values()))

    @functools.cached_property
    def packages(self) -> PackageReader:
        """The package database, which several collectors need."""
        return PackageReader(self.machine)

    @functools.cached_property
    def unit_lists(self) -> companions.UnitLists:
        """The active and the enabled units. Raises errors.Failed."""
        return companions.list_units(self.machine)

    @property
    def managed_units(self) -> list[str]:
        """The units of the products in the cluster."""
        return [unit.name for unit in chain.from_iterable(self.facts.units.values())]


# Disks

def mail_space(here: Inspection) -> list[space.Space]:
    """Return the usage of the mail file systems that are mounted here."""
    mail = mail_service.find(here.cib)
    if mail is None:
        return []
    mounted = _mounted_directories(mail, mounts.mounts(here.machine))
    return space.measure(here.machine, mounted, TIMEOUT) if mounted else []


def own_space(here: Inspection) -> list[space.Space]:
    """Return the usage of the local file systems, if the cluster has a mail server."""
    mail = mail_service.find(here.cib)
    if mail is None:
        return []
    table = mounts.mounts(here.machine)
    devices = [table.find(directory).device for directory in _mounted_directories(mail, table)]
    local = [path for path in ("/", "/var", *writing.DIRECTORIES)
             if table.find(path).device not in devices]
    return space.measure(here.machine, local, TIMEOUT)


def _mounted_directories(mail: mail_service.MailService, table: mounts.MountTable) -> list[str]:
    # Skip a disk that is not mounted: its directory would show the usage of the root file system.
    return [directory for directory in mail.directories if directory.startswith("/")
            and table.find(directory).device != table.find("/").device]


def mail_disks(here: Inspection) -> dict[str, Disk]:
    """Return the mount points of the cluster's disks, and any fstab lines that mount them."""
    with errors.recorded_in(here.facts.unknown):
        _add_disks(here.machine, here.cib, here.facts)
    return here.facts.disks


def _add_disks(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Fill facts.disks step by step, so that an error leaves what is known so far."""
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
    shared = [resource.identifier for resource in shared_disks(cib)]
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
        if name in shared and kernel_name and not kernel_name.startswith("drbd"):
            with errors.recorded_in(facts.unknown):
                disk.access = disk_access.collect(machine, number, disk.device, facts.unknown)


def mirror_states(here: Inspection) -> dict[str, str]:
    """Return the sync state of each DRBD resource."""
    if not mirrors.resources(here.cib):
        return {}
    return {name: drbd.describe_problem(here.machine, mirror)
            for name, mirror in drbd.status(here.machine, TIMEOUT).items()}


def lost_disks(here: Inspection) -> dict[str, LostDisks]:
    """Return the disks that each DRBD resource lacks."""
    troubled = [name for name in mirrors.resources(here.cib) if here.facts.mirrors.get(name) != ""]
    if not troubled:
        return {}
    running = drbd.status(here.machine, TIMEOUT)
    by_resource = {}
    for name in troubled:
        if lost := _lost_disks(here.machine, here.facts.node, name, running.get(name)):
            by_resource[name] = lost
    return by_resource


def _lost_disks(machine: Machine, node: str, resource: str, mirror: drbd.Mirror | None
                ) -> LostDisks | None:
    """Return the disks that DRBD lacks, if any. mirror: None while the resource is stopped."""
    if mirror and drbd.DISKLESS not in mirror.own:
        return None
    lost, text = LostDisks(), machine.files.text(f"/etc/drbd.d/{resource}.res")
    # Any other resource may have its metadata on another disk.
    backing = backing_disks(text, [node]).get(node, []) if text.startswith(MARKER) else []
    for volume, device in enumerate(backing):
        if mirror and mirror.own[volume:volume + 1] != [drbd.DISKLESS]:
            continue
        # 2: no signature, or no readable disk. 8: conflicting signatures.
        signature = machine.children.run(["blkid", "-p", "-s", "TYPE", "-o", "value", device],
                                         timeout=TIMEOUT, accept=(0, 2, 8)).stdout.strip()
        (lost.detached if signature == b"drbd" else lost.dead).append(device)
    return lost if mirror or lost.dead else None


def _fstab(machine: Machine) -> list[tuple[str, str]]:
    """Return the device and the line of each fstab entry that is mounted at boot."""
    entries = []
    for line in machine.files.edited_text(FSTAB).splitlines():
        fields = line.partition("#")[0].split()
        if len(fields) >= 3 and fields[0].startswith(DEVICE_PREFIXES) and fields[2] != "swap" \
                and fields[1] != "/" and "noauto" not in "".join(fields[3:4]).split(","):
            entries.append((fields[0].replace('"', ""), " ".join(fields)))
    return entries


# Units

def units(here: Inspection) -> dict[str, list[UnitFacts]]:
    """Return whether each managed unit is running, starts at boot, or can be started by hand."""
    machine = here.machine
    managed = in_cluster(here.cib)
    by_resource: dict[str, list[UnitFacts]] = {}
    for resource in all_resources(here.cib):
        if resource.identifier not in managed:
            continue
        with errors.recorded_in(here.facts.unknown):
            names = _unit_names(machine, here.cib, resource, managed[resource.identifier])
            for unit in machine.systemd.units(names, timeout=TIMEOUT).values():
                by_resource.setdefault(resource.identifier, []).append(
                    UnitFacts(unit.name, unit.load, unit.active, unit.enabled,
                              _is_held(machine, unit, resource.identifier)))
    return by_resource


def _unit_names(machine: Machine, cib: Cib, resource: Resource, product: Product) -> list[str]:
    """Return the units of a resource."""
    if resource.agent == product.type:
        managed = ManagedResource(resource.identifier, product, cib, resource)
        services = dict.fromkeys(chain.from_iterable(managed.possible("services")))
        by_service = product.units_of(machine, list(services), TIMEOUT, managed)
        return [unit.name for unit in by_service.values()]
    name = resource.agent.partition(":")[2]
    return [name if name.endswith(".service") else f"{name}.service"]


def _is_held(machine: Machine, unit: systemd.Unit, resource: str) -> bool:
    """Return True if a unit cannot be started, even by hand, on a node that lacks the data."""
    # After a rename, the standby's guard has the old name until the resource has started there.
    owner = guards.owner(machine, unit.name) or resource
    return not guards.find_problem(machine, unit, owner) or any(
        _NEEDS_MOUNT.search(machine.files.read(path)) for path in unit.files)


def one_node_list(here: Inspection) -> list[str]:
    """Return the companion services that the administrator wants on one node only."""
    return [] if has_site(here.cib) else companions.read_one_node_list(here.machine)


def companion_facts(here: Inspection) -> dict[str, CompanionFacts] | None:
    """Return the companion services; None if the whole site moves."""
    if has_site(here.cib):
        return None
    return companions.collect(here.machine, here.cib, here.unit_lists)


def site_facts(here: Inspection) -> SiteFacts:
    """Return the parts of the site that do not move with the mail."""
    if has_site(here.cib):
        return site.collect(here.machine, here.cib, here.facts.node, here.facts.unknown,
                            here.packages)
    return site.collect_by_hand(here.machine, here.cib)


def closed_ports(here: Inspection) -> PortFacts:
    """Return the closed ports of a site."""
    if not here.facts.site.digest:
        return PortFacts()
    site_list = contents.read(here.machine)
    is_active = records.is_active(here.machine, site_list.resource(SERVICES))
    return ports.collect(here.machine, site_list, is_active=is_active)


def site_needs(here: Inspection) -> NeedsFacts | None:
    """Return the interfaces, accounts and programs."""
    names = [*here.managed_units, *companions.started_by_agents(here.cib)]
    found = needs.collect(here.machine, here.cib, names, here.facts.files)
    if found and here.facts.site.digest:
        with errors.recorded_in(here.facts.unknown):
            needs.add_site(here.machine, here.cib, found, here.packages)
    return found


# Addresses

def port_paths(here: Inspection) -> reach.Reach:
    """Return the paths to the site's ports."""
    mail = mail_service.find(here.cib)
    return reach.test(here.machine, mail, here.facts.node) if mail else reach.Reach()


def sources(machine: Machine, cib: Cib) -> list[str]:
    """Return the source addresses. They serve only a note, so an error is ignored."""
    with contextlib.suppress(errors.MailhaError):
        return routes.own_sources(machine, list(map(canonical, floating_addresses(cib))))
    return []


def addresses_at_boot(machine: Machine, cib: Cib) -> dict[str, str]:
    """Return the files that give the node a floating address at boot."""
    mail = mail_service.find(cib)
    return boot_addresses.find(machine, mail.addresses) if mail else {}


def old_addresses(here: Inspection) -> dict[str, str]:
    """Return the files that still contain a previous floating address."""
    mail = mail_service.find(here.cib)
    if not mail or not mail.address or len(here.cib.members()) != 2:
        return {}
    return address_files.find_outdated_addresses(
        here.machine, [canonical(address) for address in floating_addresses(here.cib)],
        is_active=canonical(mail.address) in here.facts.addresses)


# Facts that must be equal on all nodes

def versions(here: Inspection) -> dict[str, str]:
    """Return the installed version of each mail server and database."""
    installed = {}
    for product in here.products:
        try:
            installed[product.name] = str(product.installed_version(here.machine, TIMEOUT))
        except errors.NotInstalled:
            pass
        except (errors.MailhaError, OSError) as error:
            installed[product.name] = UNKNOWN
            here.facts.unknown.append(str(error))
    return installed


def last_run(machine: Machine, cib: Cib) -> dict[str, str]:
    """Return the version that the data records, for each product that runs here."""
    products = in_cluster(cib)
    recorded = {}
    for resource in all_resources(cib):
        name = resource.identifier
        if name in products and records.is_active(machine, name):
            managed = ManagedResource(name, products[name], cib, resource)
            with contextlib.suppress(errors.MailhaError):       # the monitors report the disk
                for directory in products[name].data_directories(machine, managed):
                    if record := read_last_run(machine, directory, 1.0):
                        recorded[products[name].name] = str(record.version)
    return recorded


def users(here: Inspection) -> dict[str, str]:
    """Return the "uid:gid" of the users who own the data. The disk stores only the ids."""
    with_fixed_id = set(chain.from_iterable(product.users for product in here.products
                                            if not product.any_uid))
    ids = {}
    for line in read_lines(here.machine, "passwd"):
        fields = line.split(":")
        if fields[0] in with_fixed_id and len(fields) > 3:
            ids[fields[0]] = f"{fields[2]}:{fields[3]}"
    return ids


def groups(here: Inspection) -> dict[str, str]:
    """Return the groups of the users who own the data."""
    owners = set(chain.from_iterable(product.users for product in here.products))
    memberships: dict[str, list[str]] = {}
    for line in read_lines(here.machine, "passwd"):
        fields = line.split(":")
        if fields[0] in owners and len(fields) > 3:
            memberships[fields[0]] = []
    for line in read_lines(here.machine, "group"):
        fields = line.split(":")
        for user in owners.intersection(fields[-1].split(",") if len(fields) == 4 else ()):
            memberships.setdefault(user, []).append(fields[0])
    return {user: " ".join(sorted(names)) for user, names in memberships.items()}


def file_digests(here: Inspection) -> dict[str, str]:
    """Return the digests of each configuration file."""
    machine = here.machine
    own_names = _own_names(machine, here.facts.node)
    digests = {}
    for pattern in chain([stonith.COROSYNC], *(product.files for product in here.products)):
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
                digests[path] = f"{_digest(content, [])} {_digest(content, own_names)}"
    return digests


def _own_names(machine: Machine, node: str) -> list[str]:
    """Return this node's name and fixed addresses, which may legitimately differ in its files."""
    corosync = machine.files.text(stonith.COROSYNC)
    for values in quorum.settings(corosync)[1]:
        if values.get("name", "").lower() == node.lower():
            return [node, *quorum.addresses_of(values)]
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

def login_facts(here: Inspection) -> Logins:
    """Return the facts that determine whether users can log in on this node."""
    machine = here.machine
    found = logins.collect(machine,
                           [product.accounts(machine, TIMEOUT) for product in here.products])
    agents = [product.type for product in here.products if product.starts]
    starting = [resource.identifier for resource in all_resources(here.cib)
                if resource.agent in agents]
    found.on_demand = bool(starting) and not any(
        records.is_active(machine, name) for name in starting)
    return found


def passwords(here: Inspection) -> Passwords | None:
    """Return a summary of the password file, if it is on a local disk instead of the mail disk."""
    if has_site(here.cib):
        return None     # config-sync copies the file, and setup has set a fixed realm
    if any(resource.value("instance_root") for resource in all_resources(here.cib)):
        return None     # each of these Cyrus servers has its own imapd.conf, on its disk
    machine = here.machine
    directories = [resource.value("directory") for resource in disks.filesystems(here.cib)]
    files = (product.accounts(machine, TIMEOUT).sasldb for product in here.products)
    file = next(filter(None, files), "")
    if not file or mounts.is_within(file, filter(None, directories)) \
            or not machine.files.exists(file):
        return None
    entries = cyrus.list_sasldb(machine, file, TIMEOUT)
    if entries is None:
        return None
    realms = cyrus.password_realms(entries)
    node = here.facts.node.lower()
    host_realms = [realm for realm in realms if realm.partition(".")[0].lower() == node]
    digest = hashlib.sha256("\n".join(sorted(entries)).encode()).hexdigest()[:16]
    return Passwords(file, len(realms), len(host_realms), digest)
