# SPDX-License-Identifier: GPL-2.0-or-later
"""Collect the facts about this node; see mailha.check.node."""

from __future__ import annotations

import contextlib
import hashlib
import re
from fnmatch import fnmatch
from itertools import chain
from typing import Callable, Iterable

from mailha.check import (certificates, clients, companions, config_sync, disk_access, firewalld,
                          hidden_mail, link_check, local_mail, logins, mailboxes, next_start,
                          orphans, ports, promotion, sbd, selinux, settings, site, system,
                          watch_settings)
from mailha.check.needs import facts as needs
from mailha.check.node import (DEVICE_PREFIXES, UNKNOWN, Disk, Facts, LostDisks, Passwords,
                               UnitFacts, local_disks, shared_disks)
from mailha.check.space import LOCAL_DIRECTORIES
from mailha.cluster import boot, boot_order, disks, mirrors, stonith
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.common import errors
from mailha.flow import result
from mailha.node import drbd, mounts, routes, space, systemd
from mailha.node.disks import device_name, error_count
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.pair.paths import MARKER
from mailha.products.catalog import PRODUCTS, in_cluster
from mailha.products.cyrus import users as cyrus
from mailha.products.postfix import block_lists
from mailha.products.product import ManagedResource, Product
from mailha.services import contents, guards, records
from mailha.services.contents import SERVICES
from mailha.services.release import read as read_last_run
from mailha.site import address_files, boot_addresses, reach, service
from mailha.site.model import backing_disks
from mailha.site.watch_settings import LINK
from mailha.sync.account_files import read_lines
from mailha.sync.cluster import addresses as floating_addresses

TIMEOUT = 5.0
"""Timeout for each query, in seconds. An idle node needs a few hundredths of a second, and a very
busy node several seconds.
"""

FSTAB = "/etc/fstab"

_NEEDS_MOUNT = re.compile(rb"^(Assert|Condition)PathIsMountPoint=\s*/", re.MULTILINE)


def collect(machine: Machine, cib: Cib | None, name: str, release: str) -> Facts:
    """Return the facts about this node. The `unknown` field lists checks that could not be done.

    cib: None if there is no cluster, in which case every known product is looked for.
    name: the name of this node.
    release: the version of mailha.
    """
    facts = Facts(name, machine.clock.wall()) if cib is None \
        else collect_quickly(machine, cib, name)
    facts.release, facts.boot_delay = release, machine.files.exists(boot.LINK)
    with errors.recorded_in(facts.unknown):
        facts.waiting = local_mail.collect(machine)
    products = list(dict.fromkeys(in_cluster(cib).values())) if cib else list(PRODUCTS)
    parts: list[Callable[[], None]] = [
        lambda: _add_versions(machine, products, facts),
        lambda: _add_users(machine, products, facts),
        lambda: _add_file_digests(machine, products, facts),
        lambda: _add_passwords(machine, cib, products, facts),
        lambda: facts.addresses.extend(sorted(machine.sockets.local_addresses())),
        lambda: facts.certificates.update(certificates.collect(machine, facts.files)),
        lambda: facts.block_lists.extend(block_lists.find_lists_rejecting_all(machine)),
        lambda: facts.dangers.extend(settings.collect(machine, cib, products, facts.unknown)),
        lambda: _add_logins(machine, cib, products, facts),
        lambda: facts.boot_cycle.extend(boot_order.cycle(machine)),
        lambda: facts.temporary_rules.extend(firewalld.temporary_rules(machine)),
        lambda: _add_selinux(machine, facts),
        lambda: _add_watch_settings(machine, facts),
        lambda: _add_sbd(machine, facts)]
    if cib is not None:
        cluster = cib
        parts += [lambda: _add_disks(machine, cluster, facts),
                  lambda: _add_promotion(machine, cluster, facts),
                  lambda: facts.hidden_mail.extend(hidden_mail.collect(machine, cluster)),
                  lambda: _add_units(machine, cluster, facts),
                  lambda: (_add_site if site.has_site(cluster) else _add_companions)(
                      machine, cluster, facts),
                  lambda: _add_last_run(machine, cluster, facts),
                  lambda: _add_needs(machine, cluster, facts),
                  lambda: _add_next_start(machine, cluster, facts),
                  lambda: facts.orphans.update(orphans.collect(machine, cluster)),
                  lambda: _add_clients(machine, cluster, facts),
                  lambda: add_reach(machine, cluster, facts),
                  lambda: _add_old_addresses(machine, cluster, facts),
                  lambda: _add_boot_addresses(machine, cluster, facts),
                  lambda: _add_system(machine, cluster, facts),
                  lambda: _add_link_check(machine, facts),
                  lambda: _add_sources(machine, cluster, facts),
                  lambda: facts.mailboxes.update(
                      mailboxes.collect(machine, cluster, products, facts.unknown))]
    return _run_collectors(facts, parts)


def collect_quickly(machine: Machine, cib: Cib, name: str) -> Facts:
    """Return the facts that change from minute to minute and are quick to read."""
    facts = Facts(name, machine.clock.wall(), has_timer=machine.files.exists(LINK),
                  probe=result.read(machine), sync=config_sync.collect(machine, cib),
                  outdated=config_sync.collect_outdated(machine, cib))
    parts: list[Callable[[], None]] = [lambda: _add_space(machine, cib, facts)]
    if any(resource.agent == mirrors.AGENT for resource in all_resources(cib)):
        parts.append(lambda: _add_mirrors(machine, cib, facts))
    return _run_collectors(facts, parts)


def _run_collectors(facts: Facts, parts: Iterable[Callable[[], None]]) -> Facts:
    """Run each collector, record its error if it fails, and return the facts."""
    for part in parts:
        with errors.recorded_in(facts.unknown):
            part()
    return facts


def _add_watch_settings(machine: Machine, facts: Facts) -> None:
    """Add the facts about mailha-watch.timer, including any settings that cannot work."""
    facts.watch = watch_settings.collect(machine)


def _add_selinux(machine: Machine, facts: Facts) -> None:
    facts.selinux = selinux.collect(machine)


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


def _add_mirrors(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Add the sync state of each DRBD resource, and the disks that it lacks."""
    running = drbd.status(machine, TIMEOUT)
    facts.mirrors = {name: drbd.describe_problem(machine, mirror)
                     for name, mirror in running.items()}
    for resource in all_resources(cib):
        if resource.agent == mirrors.AGENT:
            name = resource.value("drbd_resource")
            if lost := _lost_disks(machine, facts.node, name, running.get(name)):
                facts.lost_disks[name] = lost


def _add_promotion(machine: Machine, cib: Cib, facts: Facts) -> None:
    facts.promotion = promotion.collect(machine, cib, facts.unknown)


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
        managed = ManagedResource(resource.identifier, product, cib, resource)
        services = dict.fromkeys(chain.from_iterable(managed.possible("services")))
        units = product.units_of(machine, list(services), TIMEOUT, managed)
        return [unit.name for unit in units.values()]
    name = resource.agent.partition(":")[2]
    return [name if name.endswith(".service") else f"{name}.service"]


def _is_held(machine: Machine, unit: systemd.Unit, resource: str) -> bool:
    """Return True if a unit cannot be started, even by hand, on a node that lacks the data."""
    # After a rename, the standby's guard has the old name until the resource has started there.
    owner = guards.owner(machine, unit.name) or resource
    return not guards.find_problem(machine, unit, owner) or any(
        _NEEDS_MOUNT.search(machine.files.read(path)) for path in unit.files)


def _add_companions(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Add the companion services, and those that the administrator wants on one node only."""
    facts.one_node = companions.read_one_node_list(machine)
    facts.neighbours = companions.collect(machine, cib)
    facts.site = site.collect_by_hand(machine, cib)


def _add_site(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Add the parts of the site that do not move with the mail, and its closed ports."""
    facts.site = site.collect(machine, cib, facts.node, facts.unknown)
    if facts.site.digest:
        listed = contents.read(machine)
        facts.ports = ports.collect(
            machine, listed, is_active=records.is_active(machine, listed.resource(SERVICES)))


def _add_clients(machine: Machine, cib: Cib, facts: Facts) -> None:
    facts.clients = clients.collect(machine, cib)


def _add_needs(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Add the interfaces, accounts and programs. The units and files must be collected first."""
    units = [unit.name for unit in chain.from_iterable(facts.units.values())]
    units += companions.started_by_agents(cib)
    facts.needs = needs.collect(machine, cib, units, facts.files)
    if facts.needs and facts.site.digest:
        needs.add_site(machine, cib, facts.needs)


def _add_next_start(machine: Machine, cib: Cib, facts: Facts) -> None:
    units = [unit.name for unit in chain.from_iterable(facts.units.values())]
    facts.next_start = next_start.collect(machine, cib, units)


def add_reach(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Add the paths to the site's ports, and the bans of nodes."""
    if mail := service.find(cib):
        facts.reach = reach.test(machine, mail, facts.node)
    facts.banned = reach.banned_nodes(machine)


def _add_sources(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Add the source addresses. They serve only a note, so an error is ignored."""
    with contextlib.suppress(errors.MailhaError):
        facts.sources = routes.own_sources(machine, list(map(canonical, floating_addresses(cib))))


def _add_boot_addresses(machine: Machine, cib: Cib, facts: Facts) -> None:
    if mail := service.find(cib):
        facts.boot_addresses = boot_addresses.find(machine, mail.addresses)


def _add_system(machine: Machine, cib: Cib, facts: Facts) -> None:
    facts.system = system.collect(machine, list(floating_addresses(cib)))


def _add_link_check(machine: Machine, facts: Facts) -> None:
    facts.link_check = link_check.collect(machine)


def _add_old_addresses(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Add the files that still contain a previous floating address."""
    mail = service.find(cib)
    if mail and mail.address and len(cib.members()) == 2:
        facts.old_addresses = address_files.find_outdated_addresses(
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


def _add_last_run(machine: Machine, cib: Cib, facts: Facts) -> None:
    products = in_cluster(cib)
    for resource in all_resources(cib):
        name = resource.identifier
        if name in products and records.is_active(machine, name):
            managed = ManagedResource(name, products[name], cib, resource)
            with contextlib.suppress(errors.MailhaError):       # the monitors report the disk
                for directory in products[name].data_directories(machine, managed):
                    if record := read_last_run(machine, directory, 1.0):
                        facts.last_run[products[name].name] = str(record.version)


def _add_users(machine: Machine, products: Iterable[Product], facts: Facts) -> None:
    """Add the uid, gid and groups of the users who own the data. The disk stores only the ids."""
    owners = {user for product in products for user in product.users}
    with_fixed_id = {user for product in products if not product.any_uid
                     for user in product.users}
    memberships: dict[str, list[str]] = {}
    for line in read_lines(machine, "passwd"):
        fields = line.split(":")
        if fields[0] in owners and len(fields) > 3:
            memberships[fields[0]] = []
            if fields[0] in with_fixed_id:
                facts.users[fields[0]] = f"{fields[2]}:{fields[3]}"
    for line in read_lines(machine, "group"):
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


def _own_names(machine: Machine, node: str) -> list[str]:
    """Return this node's name and fixed addresses, which may legitimately differ in its files."""
    corosync = machine.files.edited_text(stonith.COROSYNC)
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
    if cib is not None and site.has_site(cib):
        return          # config-sync copies the file, and setup has set a fixed realm
    mail_disks = [resource.value("directory") for resource in disks.filesystems(cib)] if cib else []
    file = next(filter(None, (product.accounts(machine, TIMEOUT).sasldb for product in products)),
                "")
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
