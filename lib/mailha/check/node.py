# SPDX-License-Identifier: GPL-2.0-or-later
"""What one node says of itself, for a comparison with the other nodes.

`mailha check --facts` prints it as JSON, and the node that compares reads that. There is no secret
in it: of files it has digests, and of passwords how many there are.
"""

from __future__ import annotations

import hashlib
import json
import re
from dataclasses import asdict, dataclass, field
from fnmatch import fnmatch
from typing import Any, Callable, Iterable

from mailha.check import (certificates, companions, logins, mailboxes, sbd, settings, site,
                          watch_settings)
from mailha.check.companions import Neighbour
from mailha.check.logins import Logins
from mailha.check.sbd import SbdFacts
from mailha.check.site import SiteFacts
from mailha.check.space import OWN_DIRECTORIES
from mailha.check.watch_settings import WatchFacts
from mailha.cluster import boot, disks, mirrors, stonith
from mailha.cluster.cib import Cib, Resource, every
from mailha.common import errors, text_files
from mailha.flow import result
from mailha.flow.result import ProbeResult
from mailha.node import documents, drbd, mounts, space, systemd
from mailha.node.disks import EXT4, name_of, text
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.node.space import Space
from mailha.products.catalog import PRODUCTS, in_cluster
from mailha.products.cyrus import users as cyrus
from mailha.products.postfix import block_lists
from mailha.products.product import MailboxState, ManagedResource, Product
from mailha.services import guards, records
from mailha.site import addresses, service
from mailha.site.watch_settings import LINK
from mailha.sync.cluster import addresses as floating_addresses

FORMAT = 1
"""Of the JSON document. Members are only added to it."""

UNKNOWN = "unknown"
"""The release of what did not answer in time: it may be there, and the same."""

TIMEOUT = 5.0
"""Seconds for each question that has an answer in a few hundredths of one on an idle node, and in
several on a very busy one."""

FSTAB = "/etc/fstab"

_NEEDS_MOUNT = re.compile(rb"^(Assert|Condition)PathIsMountPoint=\s*/", re.MULTILINE)
_DEVICES = ("/dev/", "UUID=", "LABEL=", "PARTUUID=", "PARTLABEL=", "-U", "-L")


@dataclass
class Disk:
    """The disk of a Filesystem resource as the node sees it.

    present: whether there is such a device. mounted: where, in the order of the mounts; what only a
    container or a service still sees has that in brackets behind it. at_boot: the line of fstab
    that mounts it. errors: how many the file system has recorded since its last check.
    """

    device: str
    present: bool = True
    mounted: list[str] = field(default_factory=list)
    at_boot: str = ""
    errors: int = 0


@dataclass
class UnitFacts:
    """A unit of a managed service. held: whether only the cluster starts it, or only its disk."""

    name: str
    load: str
    active: str
    at_boot: str
    held: bool


@dataclass
class Passwords:
    """The file with Cyrus's own passwords. own: how many are valid under this node's name alone."""

    file: str
    users: int
    own: int
    digest: str


@dataclass
class Facts:
    """A node.

    disks and units: by resource. versions and users: by name. groups: those that a user is a member
    of, by his name. files: by path, the digest, and that without the names of this node. mirrors:
    why another node could not take over a resource of DRBD, "" if it could. addresses: all that it
    has. neighbours: what runs beside the cluster's own, None where that is not known. one_node: the
    names of those that are to run on one node alone. dangers: as in mailha.check.settings.
    certificates, block_lists, logins, mailboxes, site, watch: see the modules with these names.
    old_addresses: by file, an address that setup has written and the cluster no longer has.
    boot_delay: whether Corosync waits after a boot; None from a release without that delay.
    has_timer: whether mailha-watch.timer is enabled; None from a release without it. probe: the
    last one. space: the mail's file systems that are mounted here. own_space: the node's own.
    sbd: None from a release that does not report it.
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
    certificates: dict[str, float] = field(default_factory=dict)
    block_lists: list[str] = field(default_factory=list)
    neighbours: dict[str, Neighbour] | None = None
    one_node: list[str] = field(default_factory=list)
    dangers: list[list[str]] = field(default_factory=list)
    mailboxes: dict[str, MailboxState] = field(default_factory=dict)
    logins: Logins = field(default_factory=Logins)
    site: SiteFacts = field(default_factory=SiteFacts)
    old_addresses: dict[str, str] = field(default_factory=dict)
    boot_delay: bool | None = None
    has_timer: bool | None = None
    probe: ProbeResult | None = None
    space: list[Space] = field(default_factory=list)
    own_space: list[Space] = field(default_factory=list)
    watch: WatchFacts = field(default_factory=WatchFacts)
    sbd: SbdFacts | None = None
    unknown: list[str] = field(default_factory=list)

    def to_json(self) -> str:
        """Return the document that another node reads."""
        return json.dumps({"format": FORMAT, **asdict(self)}, sort_keys=True)

    def quick_part(self) -> Facts:
        """Return the members that collect_quickly() has, too."""
        return Facts(self.node, self.time, mirrors=self.mirrors, has_timer=self.has_timer,
                     probe=self.probe, space=self.space)


def parse(document: str) -> Facts:
    """Return what another node has said. Raises errors.Failed for what is no such document."""
    try:
        given: dict[str, Any] = json.loads(document)
        passwords = given.get("passwords")
        beside = given.get("neighbours")        # 0.1.0 does not say it
        return Facts(
            node=str(given["node"]), time=float(given["time"]), release=str(given["release"]),
            disks={name: Disk(**_known(Disk, each)) for name, each in given["disks"].items()},
            units={name: [UnitFacts(**_known(UnitFacts, each)) for each in several]
                   for name, several in given["units"].items()},
            versions=dict(given["versions"]), users=dict(given["users"]),
            groups=dict(given.get("groups", {})), files=dict(given["files"]),
            passwords=Passwords(**_known(Passwords, passwords)) if passwords else None,
            mirrors=dict(given.get("mirrors", {})), addresses=list(given.get("addresses", [])),
            certificates=dict(given.get("certificates", {})),
            block_lists=list(given.get("block_lists", [])),
            neighbours=None if beside is None else {
                name: Neighbour(**_known(Neighbour, each)) for name, each in beside.items()},
            one_node=list(given.get("one_node", [])),
            dangers=[[each, why, remedy] for each, why, remedy in given.get("dangers", [])],
            mailboxes={name: MailboxState(**_known(MailboxState, each))
                       for name, each in given.get("mailboxes", {}).items()},
            logins=Logins(**_known(Logins, given.get("logins", {}))),
            site=SiteFacts(**_known(SiteFacts, given.get("site", {}))),
            old_addresses=dict(given.get("old_addresses", {})),
            boot_delay=given.get("boot_delay"), has_timer=given.get("has_timer"),
            probe=documents.load(ProbeResult, given["probe"]) if given.get("probe") else None,
            space=[documents.load(Space, members) for members in given.get("space", [])],
            own_space=[documents.load(Space, members) for members in given.get("own_space", [])],
            watch=documents.load(WatchFacts, given.get("watch", {})),
            sbd=documents.load(SbdFacts, given["sbd"]) if given.get("sbd") else None,
            unknown=list(given["unknown"]))
    except (ValueError, TypeError, KeyError, AttributeError):
        raise errors.Failed("this is not what 'mailha check --facts' prints",
                            remedy="use the same release of mailha on all nodes") from None


def _known(kind: type[Any], given: dict[str, Any]) -> dict[str, Any]:
    """Return the members that this release knows; a later one may send more."""
    return {name: value for name, value in given.items() if name in kind.__dataclass_fields__}


def collect(machine: Machine, cib: Cib | None, name: str, release: str) -> Facts:
    """Return what this node says of itself; what cannot be found out is named in `unknown`.

    cib: None without a cluster: then all mail servers are looked for. name: of this node.
    release: of mailha.
    """
    facts = Facts(name, machine.clock.wall()) if cib is None \
        else collect_quickly(machine, cib, name)
    facts.release, facts.boot_delay = release, machine.files.exists(boot.LINK)
    used = list(dict.fromkeys(in_cluster(cib).values())) if cib else list(PRODUCTS)
    parts: list[Callable[[], None]] = [
        lambda: _versions(machine, used, facts), lambda: _users(machine, used, facts),
        lambda: _files(machine, used, facts), lambda: _passwords(machine, cib, used, facts),
        lambda: facts.addresses.extend(sorted(machine.sockets.local_addresses())),
        lambda: facts.certificates.update(certificates.collect(machine, facts.files)),
        lambda: facts.block_lists.extend(block_lists.rejecting_all(machine)),
        lambda: facts.dangers.extend(settings.collect(machine, cib, used)),
        lambda: _logins(machine, cib, used, facts), lambda: _watch(machine, facts),
        lambda: _sbd(machine, facts)]
    if cib is not None:
        known = cib
        parts += [lambda: _disks(machine, known, facts), lambda: _units(machine, known, facts),
                  lambda: (_site if site.has_site(known) else _neighbours)(machine, known, facts),
                  lambda: _old_addresses(machine, known, facts),
                  lambda: facts.mailboxes.update(
                      mailboxes.collect(machine, known, used, facts.unknown))]
    return _fill(facts, parts)


def collect_quickly(machine: Machine, cib: Cib, name: str) -> Facts:
    """Return the facts that change from minute to minute, and that take no time."""
    facts = Facts(name, machine.clock.wall(), has_timer=machine.files.exists(LINK),
                  probe=result.read(machine))
    parts: list[Callable[[], None]] = [lambda: _space(machine, cib, facts)]
    if any(each.agent == mirrors.AGENT for each in every(cib)):
        parts.append(lambda: _mirrors(machine, facts))
    return _fill(facts, parts)


def _fill(facts: Facts, parts: Iterable[Callable[[], None]]) -> Facts:
    """Return the facts after each part has added its members, or why it could not."""
    for part in parts:
        try:
            part()
        except (errors.MailhaError, OSError) as error:
            facts.unknown.append(str(error))
    return facts


def _watch(machine: Machine, facts: Facts) -> None:
    """Find out whether the settings of the timer can work."""
    facts.watch = watch_settings.collect(machine)


def _sbd(machine: Machine, facts: Facts) -> None:
    facts.sbd = sbd.collect(machine)


# Disks

def _space(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Find out how full the disks are, in a cluster with a mail server."""
    mail = service.find(cib)
    if mail is None:
        return
    table = mounts.mounts(machine)
    # Below a disk that is not mounted is the root file system.
    mounted = [directory for directory in mail.directories if directory.startswith("/")
               and table.find(directory).device != table.find("/").device]
    for measured in space.measure(machine, [*mounted, *OWN_DIRECTORIES], TIMEOUT):
        (facts.space if measured.path in mounted else facts.own_space).append(measured)


def local_disks(cib: Cib) -> list[Resource]:
    """Return the Filesystem resources of block devices that one node at a time may mount."""
    return [each for each in disks.filesystems(cib)
            if each.value("device").startswith(_DEVICES)
            and "bind" not in each.value("options").split(",")]


def _disks(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Find out where the cluster's disks are mounted, and what would mount them at boot."""
    numbers = {}
    for resource in local_disks(cib):
        device = resource.value("device")
        number = disks.device_number(machine, device)
        facts.disks[resource.identifier] = Disk(device, present=bool(number))
        if number:
            numbers[resource.identifier] = number
    if not numbers:
        return
    held = disks.mounts_of(machine, set(numbers.values()))
    table = _fstab(machine)
    for name, number in numbers.items():
        disk = facts.disks[name]
        for each in held:
            # Services with mounts of their own see ours as well, and lose them with us.
            if (each.mount.device == number or each.mount.source == disk.device) \
                    and each.mount.mount_point not in disk.mounted:
                seen = "" if each.process == "self" else f" (process {each.process})"
                disk.mounted.append(f"{each.mount.mount_point}{seen}")
        disk.at_boot = next((line for device, line in table if device == disk.device
                             or disks.device_number(machine, device) == number), "")
        kernel = name_of(machine, number)
        disk.errors = int(text(machine, f"{EXT4}/{kernel}/errors_count") or 0) if kernel else 0


def _mirrors(machine: Machine, facts: Facts) -> None:
    """Find out whether the disks that DRBD mirrors are the same on all nodes."""
    facts.mirrors = {name: drbd.trouble(machine, mirror)
                     for name, mirror in drbd.status(machine, TIMEOUT).items()}


def _fstab(machine: Machine) -> list[tuple[str, str]]:
    """Return device and line of what is mounted at boot."""
    found = []
    for line in content_of(machine, FSTAB).splitlines():
        fields = line.partition("#")[0].split()
        if len(fields) >= 3 and fields[0].startswith(_DEVICES) and fields[2] != "swap" \
                and fields[1] != "/" and "noauto" not in "".join(fields[3:4]).split(","):
            found.append((fields[0].replace('"', ""), " ".join(fields)))
    return found


# Units

def _units(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Find out whether the managed units run, start at boot, or can be started by hand."""
    managed = in_cluster(cib)
    for resource in every(cib):
        if resource.identifier not in managed:
            continue
        names = _names(machine, cib, resource, managed[resource.identifier])
        for seen in machine.systemd.units(names, timeout=TIMEOUT).values():
            facts.units.setdefault(resource.identifier, []).append(
                UnitFacts(seen.name, seen.load, seen.active, seen.enabled,
                          _is_held(machine, seen, resource.identifier)))


def _names(machine: Machine, cib: Cib, resource: Resource, product: Product) -> list[str]:
    """Return the units of a resource."""
    if resource.agent == product.type:
        services = product.parse("services", resource.value("services"))
        seen = product.units_of(machine, services, TIMEOUT,
                                ManagedResource(resource.identifier, product, cib, resource))
        return [each.name for each in seen.values()]
    name = resource.agent.partition(":")[2]
    return [name if name.endswith(".service") else f"{name}.service"]


def _is_held(machine: Machine, unit: systemd.Unit, resource: str) -> bool:
    """Tell whether a unit does not start on a node without the data, whoever starts it."""
    return not guards.flaw(machine, unit, resource) or any(
        _NEEDS_MOUNT.search(machine.files.read(each)) for each in unit.files)


def _neighbours(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Find out what else runs here, and what of it an administrator wants on one node alone."""
    facts.one_node = companions.settled(machine)
    facts.neighbours = companions.collect(machine, cib)


def _site(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Find out what is not the operating system here, and does not move with the mail."""
    facts.site = site.collect(machine, cib, facts.node)


def _old_addresses(machine: Machine, cib: Cib, facts: Facts) -> None:
    """Find the files that a change of the floating address has left behind."""
    mail = service.find(cib)
    if mail and mail.address and len(cib.members()) == 2:
        facts.old_addresses = addresses.leftovers(
            machine, [canonical(address) for address in floating_addresses(cib)],
            is_active=canonical(mail.address) in facts.addresses)


# What has to be alike on all nodes

def _versions(machine: Machine, used: Iterable[Product], facts: Facts) -> None:
    """Find out which release of each mail server and database is installed."""
    for each in used:
        try:
            facts.versions[each.name] = str(each.installed_version(machine, TIMEOUT))
        except errors.NotInstalled:
            pass
        except (errors.MailhaError, OSError) as error:
            facts.versions[each.name] = UNKNOWN
            facts.unknown.append(str(error))


def _users(machine: Machine, used: Iterable[Product], facts: Facts) -> None:
    """Find out the numbers of the users who own the data: the disk knows them by these alone."""
    wanted = {user for each in used for user in each.users}
    numbered = {user for each in used if not each.any_number for user in each.users}
    member: dict[str, list[str]] = {}
    for line in machine.files.read("/etc/passwd").decode("utf-8", "replace").splitlines():
        fields = line.split(":")
        if fields[0] in wanted and len(fields) > 3:
            member[fields[0]] = []
            if fields[0] in numbered:
                facts.users[fields[0]] = f"{fields[2]}:{fields[3]}"
    for line in content_of(machine, "/etc/group").splitlines():
        fields = line.split(":")
        for user in wanted.intersection(fields[-1].split(",") if len(fields) == 4 else ()):
            member.setdefault(user, []).append(fields[0])
    facts.groups = {user: " ".join(sorted(names)) for user, names in member.items()}


def _files(machine: Machine, used: Iterable[Product], facts: Facts) -> None:
    """Make a digest of each file of the configuration."""
    own = _own_names(machine, facts.node)
    for pattern in (stonith.COROSYNC, *(file for each in used for file in each.files)):
        directory, _, name = pattern.rpartition("/")
        for found in machine.files.names(directory) if "*" in name else [name]:
            if fnmatch(found, name):
                path = f"{directory}/{found}"
                try:
                    content = machine.files.read(path)
                except OSError:
                    continue
                # A file may name its own node, or be the same everywhere and name one of them.
                facts.files[path] = f"{_digest(content, [])} {_digest(content, own)}"


def content_of(machine: Machine, path: str) -> str:
    """Return a file of this node, "" if there is none."""
    try:
        return text_files.decode(machine.files.read(path))
    except OSError:
        return ""


def _own_names(machine: Machine, node: str) -> list[str]:
    """Return this node's name and its fixed addresses, by which its files may differ."""
    corosync = content_of(machine, stonith.COROSYNC)
    for section in re.findall(r"\bnode\s*\{([^}]*)\}", corosync):
        values = dict(re.findall(r"^\s*(\w+):\s*(\S+)", section, re.MULTILINE))
        if values.get("name", "").lower() == node.lower():
            return [node, *(value for key, value in values.items() if key.endswith("_addr"))]
    return [node]


def _digest(content: bytes, own: Iterable[str]) -> str:
    """Return a digest of what a file says: without comments, empty lines and this node's names."""
    lines = []
    for line in content.decode("utf-8", "replace").splitlines():
        plain = " ".join(line.split())
        if plain and plain[0] not in "#;":
            for name in own:
                plain = re.sub(rf"(?<![\w.-]){re.escape(name)}(?![\w-])", "NODE", plain)
            lines.append(plain)
    return hashlib.sha256("\n".join(lines).encode()).hexdigest()[:16]


# Passwords

def _logins(machine: Machine, cib: Cib | None, used: Iterable[Product], facts: Facts) -> None:
    """Find out whether users can log in here."""
    facts.logins = logins.collect(machine, [each.accounts(machine, TIMEOUT) for each in used])
    if cib is not None:
        starting = [resource.identifier for resource in every(cib) for each in used
                    if each.starts and resource.agent == each.type]
        facts.logins.on_demand = bool(starting) and not any(
            records.is_active(machine, name) for name in starting)


def _passwords(machine: Machine, cib: Cib | None, used: Iterable[Product], facts: Facts) -> None:
    """Find out whether users' passwords are in a file of this node, and not on the mail's disk."""
    shared = [each.value("directory") for each in disks.filesystems(cib)] if cib else []
    file = next(filter(None, (each.accounts(machine, TIMEOUT).sasldb for each in used)), "")
    if cib is not None and site.has_site(cib):
        return          # config-sync copies the file, and setup has fixed the realm
    if not file or any(file.startswith(f"{each.rstrip('/')}/") for each in shared if each) \
            or not machine.files.exists(file):
        return
    entries = cyrus.list_sasldb(machine, file, TIMEOUT)
    if entries is None:
        return
    realms = cyrus.password_realms(entries)
    own = [each for each in realms if each.partition(".")[0].lower() == facts.node.lower()]
    facts.passwords = Passwords(file, len(realms), len(own),
                                hashlib.sha256("\n".join(sorted(entries)).encode())
                                .hexdigest()[:16])
