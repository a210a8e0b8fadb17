# SPDX-License-Identifier: GPL-2.0-or-later
"""The facts about one node, collected so that it can be compared with the other nodes.

`mailha check --facts` prints them as JSON for the node that does the comparison. The facts contain
no secrets, only digests of files and the number of passwords.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field

from mailha.check.companions import CompanionFacts
from mailha.check.disk_access import DiskAccess
from mailha.check.fact_types import (ClientFacts, ListenerFacts, Logins, NeedsFacts, PortFacts,
                                     PromotionFacts, SelinuxFacts, SiteFacts, StartProblem,
                                     SystemFacts, UsedFacts, WaitingMail, WatchFacts)
from mailha.check.sbd import SbdFacts
from mailha.cluster import disks
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.cluster.constraints import started_after
from mailha.common import errors
from mailha.flow.result import ProbeResult
from mailha.node import documents
from mailha.node.space import Space
from mailha.products.catalog import of_resource
from mailha.site.addresses.addresses import is_address
from mailha.site.observe.reach import Reach
from mailha.sync.outdated import Outdated
from mailha.products.product import MailboxState

FORMAT = 1
"""The version of the JSON document. Keys are only added, never changed."""

_SENT_BY_ALL_RELEASES = {"release", "disks", "units", "versions", "users", "files", "unknown"}

UNKNOWN = "unknown"
"""The version reported for a product that did not answer in time. It never counts as a mismatch."""

DEVICE_PREFIXES = ("/dev/", "UUID=", "LABEL=", "PARTUUID=", "PARTLABEL=", "-U", "-L")

_WITHOUT_DEVICES = ("ocf:mailha:fencing-guard", disks.FILESYSTEM)
"""Agents that create no block device. Any other agent might make a disk appear when it starts."""


@dataclass
class Disk:
    """The disk of a Filesystem resource as the node sees it.

    present: the device exists.
    mounted: its mount points, in mount order. If only a container or service still sees a mount,
        the process is appended in parentheses.
    at_boot: the fstab line that mounts it.
    errors: the number of errors that the file system has recorded since its last check.
    access: None unless the disk is shared, and the release tests it.
    """

    device: str
    present: bool = True
    mounted: list[str] = field(default_factory=list)
    at_boot: str = ""
    errors: int = 0
    access: DiskAccess | None = None


@dataclass
class LostDisks:
    """The disks that DRBD lacks on a node. Both lists are empty if setup has not configured it.

    detached: those that still have their metadata.
    dead: those that are missing, unreadable or new.
    """

    detached: list[str] = field(default_factory=list)
    dead: list[str] = field(default_factory=list)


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
    last_run: the version that the data records, for each product that runs here.
    users: the "uid:gid" of each user who owns data, by name.
    groups: the groups of each user.
    files: two digests for each path, one with this node's names left in and one with them masked.
    mirrors: for each DRBD resource, why another node could not take it over, or "".
    lost_disks: for each DRBD resource that lacks a disk on this node.
    promotion: see mailha.check.drbd_promotion.
    hidden_mail: see mailha.check.hidden_mail.
    linked_data: see mailha.check.linked_data.
    lost_owners: see mailha.check.owners.
    addresses: all addresses of the node.
    sources: the fixed addresses from which it reaches the Internet.
    neighbours: the services outside the cluster (see mailha.check.companions), None if unknown.
    waiting: see mailha.check.local_mail.
    one_node: the companion services that are meant to run on one node only.
    dangers: see mailha.check.settings.
    certificates, block_lists, logins, mailboxes, ports, site, watch: see the modules of that name.
    old_addresses: for each file, an address that setup wrote there and the cluster no longer uses.
    boot_addresses: for each file, a floating address that it gives the node at boot.
    system: see mailha.check.system.
    boot_delay: Corosync's start is delayed after a boot; None if the release has no such delay.
    boot_cycle: see mailha.cluster.boot_order.
    has_timer: mailha-watch.timer is enabled; None if the release has no such timer.
    probe: the last mail flow probe.
    space: the usage of the mail file systems that are mounted here.
    own_space: the usage of the node's local file systems.
    sbd: the facts about sbd; None if the release does not report them.
    needs: see mailha.check.needs; None if the release does not report them.
    next_start: see mailha.check.next_start.
    used: see mailha.check.standby_files; None if the release does not report it.
    listeners: see mailha.check.listeners.
    unwritable: see mailha.check.writing.
    clients: see mailha.check.clients.
    temporary_rules: see mailha.check.firewalld.
    selinux: see mailha.check.selinux.
    reach, banned: see mailha.site.observe.reach; the nodes' addresses that fail2ban has banned
        here.
    sync, outdated: see mailha.check.config_sync.
    fence_secrets: for each fencing device, why Pacemaker cannot load its secrets here.
    orphans: see mailha.check.orphans.
    stray_units: see mailha.check.stray_units.
    keepalive: see mailha.check.keepalive.
    link_check: see mailha.check.link_check.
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
    lost_disks: dict[str, LostDisks] = field(default_factory=dict)
    promotion: PromotionFacts = field(default_factory=PromotionFacts)
    hidden_mail: list[str] = field(default_factory=list)
    linked_data: dict[str, str] = field(default_factory=dict)
    lost_owners: dict[str, int] = field(default_factory=dict)
    addresses: list[str] = field(default_factory=list)
    sources: list[str] = field(default_factory=list)
    certificates: dict[str, float] = field(default_factory=dict)
    block_lists: list[str] = field(default_factory=list)
    neighbours: dict[str, CompanionFacts] | None = None
    stray_units: list[str] = field(default_factory=list)
    keepalive: int = 0
    waiting: WaitingMail | None = None
    one_node: list[str] = field(default_factory=list)
    dangers: list[list[str]] = field(default_factory=list)
    mailboxes: dict[str, MailboxState] = field(default_factory=dict)
    logins: Logins = field(default_factory=Logins)
    site: SiteFacts = field(default_factory=SiteFacts)
    ports: PortFacts = field(default_factory=PortFacts)
    clients: ClientFacts = field(default_factory=ClientFacts)
    temporary_rules: list[str] = field(default_factory=list)
    selinux: SelinuxFacts = field(default_factory=SelinuxFacts)
    old_addresses: dict[str, str] = field(default_factory=dict)
    boot_addresses: dict[str, str] = field(default_factory=dict)
    system: SystemFacts = field(default_factory=SystemFacts)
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
    outdated: dict[str, Outdated] = field(default_factory=dict)
    next_start: list[StartProblem] = field(default_factory=list)
    used: UsedFacts | None = None
    listeners: ListenerFacts = field(default_factory=ListenerFacts)
    unwritable: dict[str, str] = field(default_factory=dict)
    reach: Reach = field(default_factory=Reach)
    banned: list[str] = field(default_factory=list)
    last_run: dict[str, str] = field(default_factory=dict)
    fence_secrets: dict[str, str] = field(default_factory=dict)
    orphans: dict[str, list[str]] = field(default_factory=dict)
    link_check: str = ""
    unknown: list[str] = field(default_factory=list)

    def to_json(self, **more: object) -> str:
        """Return the document that another node reads. more: further keys."""
        return json.dumps({"format": FORMAT, **asdict(self), **more}, sort_keys=True)


def parse(document: str) -> Facts:
    """Parse the facts sent by another node. Raises errors.Failed if the document is invalid."""
    try:
        data = json.loads(document)
        if not _SENT_BY_ALL_RELEASES.issubset(data):
            raise ValueError
        return documents.load(Facts, data)
    except (ValueError, TypeError):
        raise errors.Failed("this is not the output of 'mailha check --facts'",
                            remedy="use the same release of mailha on all nodes") from None


def local_disks(cib: Cib) -> list[Resource]:
    """Return the Filesystem resources for block devices that only one node at a time may mount."""
    return [resource for resource in disks.filesystems(cib)
            if resource.value("device").startswith(DEVICE_PREFIXES)
            and "bind" not in resource.value("options").split(",")]


def shared_disks(cib: Cib) -> list[Resource]:
    """Return those of local_disks() whose device no other resource creates: LVM, DRBD or iSCSI."""
    created: set[str] = set()
    for resource in all_resources(cib):
        is_known = resource.agent in _WITHOUT_DEVICES or is_address(resource)
        if not is_known and of_resource(resource) is None:
            created.update(started_after(cib, resource.identifier))
    return [resource for resource in local_disks(cib) if resource.identifier not in created]
