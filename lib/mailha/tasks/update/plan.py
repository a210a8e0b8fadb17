# SPDX-License-Identifier: GPL-2.0-or-later
"""Decide which packages each node gets, and refuse an update that is not safe.

The plan depends only on the current state of the nodes, so a second run continues where the first
one ended.
"""

from __future__ import annotations

import re
from typing import Callable, Collection, Mapping, NamedTuple, Sequence

from mailha.cluster import witness
from mailha.cluster.cib import all_resources
from mailha.cluster.update_labels import RELEASE_COMMAND, is_taken_out, pinned_node
from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.pair.node import Node, local
from mailha.pair.waiting import wait_until
from mailha.products.bluemind.product import PRODUCT as BLUEMIND
from mailha.products.catalog import in_cluster
from mailha.services import release
from mailha.site.backup.layout import read_site_list
from mailha.site.docker import engine
from mailha.site.inventory.packages import DPKG, MACHINE, SITE, is_docker, kind_of, matcher
from mailha.site.model.model import SYNC
from mailha.status.gather import View
from mailha.steps import apt
from mailha.steps.placement import pending_switchover
from mailha.tasks import roles
from mailha.tasks.update import installing, upgrades
from mailha.tasks.update.steps import DIFFERENCES, is_sync_paused, require_spare_vote
from mailha.tasks.update.upgrades import InstalledVersion, UpgradeOffer

MANUAL_REMEDY = (
    "update each node by hand, between 'mailha maintenance on' and 'mailha maintenance off': see "
    "'Updates by hand' in /usr/share/doc/mailha/docs/update.md"
)

_disturbs_mail = matcher(
    """corosync* pacemaker* libqb kronosnet drbd* sbd dlm* open-iscsi
    multipath-tools network-manager ifupdown* netplan* watchdog""".split()
)
"""Matches source packages that restart the cluster, the disks or the network.

They are installed only while a node is out of service, and the node is then rebooted.
"""

serves_mail = matcher(
    "postfix exim4 dovecot cyrus-imapd kopano* mariadb* mysql* postgresql* openldap".split()
)
"""Matches source packages whose services may be down for the whole apt run.

To keep the outage short, the active node installs them in a separate apt run.
"""

_needs_reboot_after = matcher(
    ["linux-image*", "pve-kernel*", "proxmox-kernel*", "*-microcode", "libc6"]
)

tolerates_restart = matcher(
    """ocf:mailha:* ocf:pacemaker:* ocf:linbit:* stonith:* ocf:heartbeat:Filesystem
    ocf:heartbeat:IP* ocf:heartbeat:LVM* ocf:heartbeat:SendArp ocf:heartbeat:Route
    ocf:heartbeat:MailTo ocf:heartbeat:ethmonitor ocf:heartbeat:iscsi ocf:heartbeat:Raid1
    ocf:heartbeat:mdraid ocf:heartbeat:crypt""".split()
)
"""Matches the agents whose monitors do not fail when a package restarts its service."""

_is_postgresql_server = matcher(["postgresql-[0-9]", "postgresql-[0-9][0-9]"])

_CONVERTING_DATABASES = {"slapd": "slapd", "mariadb-server": "MariaDB"}
"""Packages that convert their data when one of the first two version numbers changes."""


class Member(NamedTuple):
    """A node of the pair.

    name: its name in the cluster.
    offer: its installed packages, and the updates that apt offers.
    is_paused: True if an update has paused config-sync on it.
    """

    name: str
    node: Node
    offer: UpgradeOffer
    is_paused: bool = False


class UpdatePlan(NamedTuple):
    """What one update does.

    in_place: the packages (name and version) that the active node gets first, while it is active.
    rest: the packages that it gets afterwards.
    needs_move: True if a switchover is needed before `rest` is installed.
    differing: the packages whose configuration is replicated and whose versions currently differ
        between the nodes.
    new_release: the approved new release of the mail server, if any.
    sync: the config-sync resource, or "" if there is none.
    """

    view: View
    active: Member
    standby: Member
    in_place: dict[str, str]
    rest: dict[str, str]
    needs_move: bool
    differing: list[str]
    new_release: str
    sync: str

    @property
    def is_resumed(self) -> bool:
        """True if an earlier run left a paused sync, a node out of service, or a constraint."""
        cib = self.view.situation.cib
        return (
            self.active.is_paused
            or self.standby.is_paused
            or is_taken_out(cib, self.standby.name)
            or bool(pending_switchover(cib, self.view.service))
        )

    @property
    def outline(self) -> list[str]:
        """What the administrator confirms; see task.require_shown(). The plan shows no versions."""
        parts = [f"{self.active.name} is the active node"]
        for member in (self.standby, self.active):
            parts += [f"{member.name} gets {name}" for name in member.offer.pending]
            if needs_reboot(member.offer):
                parts.append(f"{member.name} reboots")
        if self.needs_move:
            parts.append(f"switch over to {self.standby.name}")
        return parts

    @property
    def is_empty(self) -> bool:
        """True if there is nothing to do."""
        return not self.is_resumed and not any(
            member.offer.pending or member.offer.requires_reboot
            for member in (self.active, self.standby)
        )


def needs_reboot(offer: UpgradeOffer, versions: Collection[str] | None = None) -> bool:
    """Return True if a node is known to need a reboot after all or some of its updates."""
    return offer.requires_reboot or any(
        _needs_reboot_after(name) or _is_disruptive(offer, name)
        for name in (offer.pending if versions is None else versions)
    )


def _is_disruptive(offer: UpgradeOffer, name: str) -> bool:
    """See _disturbs_mail. The packages of systemd restart the network only where networkd runs."""
    source = offer.source(name)
    return bool(_disturbs_mail(source)) or (source == "systemd" and offer.runs_networkd)


def is_vital(name: str, package: InstalledVersion) -> bool:
    """Return True for a package of the system, the cluster, the mail server, the MTA or a database.

    A node must not serve while such a package is not configured.
    """
    return kind_of(name, package.source) != SITE or bool(
        serves_mail(package.source) or _disturbs_mail(package.source)
    )


def may_wait(ignored: Collection[str]) -> Callable[[str, InstalledVersion], bool]:
    """Return the test of whether a node can serve while a package is not configured."""
    return lambda name, package: installing.UNCONFIGURED in ignored or not is_vital(name, package)


def require_supported(view: View) -> str:
    """Return the other node. Raises errors.Failed unless an ordinary update can begin."""
    other = require_pair(view)
    if pinned_node(view.situation.cib):
        raise errors.Failed("the upgrade to a new release has not ended", remedy=RELEASE_COMMAND)
    roles.require_active(view)
    return other


def require_pair(view: View) -> str:
    """Return the other node. Raises errors.Failed if this command cannot update the cluster."""
    situation = view.situation
    other = roles.other_node(view, situation.here)
    if BLUEMIND in in_cluster(situation.cib).values():
        raise errors.Failed(
            "BlueMind needs its own setup wizard after each update",
            remedy="follow 'Updating BlueMind' in 'man mailha-bluemind'",
        )
    if view.service.has_buddies:
        raise errors.Failed(
            "this cluster has several mail servers, so no node is the standby", remedy=MANUAL_REMEDY
        )
    if other not in situation.status.online:
        raise errors.Failed(
            f"{other} is not online",
            remedy="wait until it has booted, or power it on; if it is up, run "
            f"'systemctl start corosync pacemaker' on {other}",
        )
    return other


def require_tools(nodes: Sequence[Node]) -> None:
    """Raise errors.Failed unless each node has apt and a mailha release with this command."""
    for node in nodes:
        if not node.succeeds(["test", "-s", f"{DPKG}/status"]) or not node.has_program("apt-get"):
            raise errors.Failed(
                f"apt is missing on {node.name}, and this command supports neither dnf nor zypper",
                remedy=MANUAL_REMEDY,
            )
        if not node.succeeds(["mailha", "update", "--help"]):
            raise errors.Failed(
                f"mailha on {node.name} is too old: it has no 'update' command",
                remedy=f"install this release of mailha on {node.name} first",
            )


def refresh(terminal: Terminal, nodes: Sequence[Node]) -> None:
    """Wait for the apt of an interrupted run, and fetch the package lists. Raises errors.Failed."""
    require_tools(nodes)
    for node in nodes:
        if installing.is_installing(node):
            terminal.say(
                f"apt is still running on {node.name}; its output is in {installing.LOG} there."
            )
            wait_until(apt.TIMEOUT, lambda: not installing.is_installing(node))
        upgrades.refresh(node)


def make(machine: Machine, view: View, other: Node) -> UpdatePlan:
    """Return the plan for the current package lists. Raises errors.Failed to refuse the update."""
    resources = all_resources(view.situation.cib)
    sync = next((resource.identifier for resource in resources if resource.agent == SYNC), "")

    def read_member(name: str) -> Member:
        node = local(machine) if name == view.situation.here else other
        return Member(name, node, upgrades.offer(node), bool(sync) and is_sync_paused(node, sync))

    active = read_member(roles.require_active(view))
    standby = read_member(roles.other_node(view, active.name))
    for member in (standby, active):
        _refuse_conversions(member)
    server_source, new_release = _new_release(view, active, standby)
    offer = active.offer
    synced = _synced_packages(machine, offer.installed)
    synced_on_both = sorted(synced & {*standby.offer.installed, *standby.offer.pending})
    require_same_versions(active, standby, synced_on_both)

    def must_wait(name: str) -> bool:
        return _is_disruptive(offer, name) or offer.source(name) == server_source

    wanted = {
        name: version
        for name, version in offer.pending.items()
        if name in synced and not must_wait(name)
    }
    in_place = upgrades.with_dependencies(active.node, wanted)
    if needed := sorted(filter(must_wait, in_place)):
        raise errors.Failed(
            f"the site's packages need the new {errors.join_names(needed)}, which "
            f"{active.name} cannot install while it is active",
            remedy=MANUAL_REMEDY,
        )
    if in_place:
        _refuse_restart_sensitive_agents(view)
    return UpdatePlan(
        view,
        active,
        standby,
        in_place,
        rest={name: version for name, version in offer.pending.items() if name not in in_place},
        needs_move=needs_reboot(offer) or bool(new_release),
        differing=differing_packages(machine, offer.installed, standby.offer.installed),
        new_release=new_release,
        sync=sync,
    )


def differing_packages(
    machine: Machine,
    active: Mapping[str, InstalledVersion],
    standby: Mapping[str, InstalledVersion],
) -> list[str]:
    """Return the packages whose configuration is replicated, and whose versions differ."""
    return [
        name
        for name in sorted(_synced_packages(machine, active))
        if name in standby and standby[name].version != active[name].version
    ]


def _synced_packages(machine: Machine, installed: Mapping[str, InstalledVersion]) -> set[str]:
    """Return the packages whose configuration config-sync copies, including the base system.

    Other packages that are built from the same sources are included, too.

    These packages must be updated on the active node before any switchover. Otherwise config-sync
    would first copy their old files over the standby's new ones, which would then be lost.
    """
    site = read_site_list(machine)
    sources = {
        package.source
        for name, package in installed.items()
        if kind_of(name, package.source) != MACHINE
        or is_docker(name)
        and engine.is_mail_server(site)
    }
    for name in site.machine:
        sources.discard(installed[name].source if name in installed else name)
    return {name for name, package in installed.items() if package.source in sources}


def _refuse_conversions(member: Member) -> None:
    """Refuse a new distribution release, or a database version that converts its data.

    Raises errors.Failed.
    """
    offer = member.offer
    installed = offer.installed.get("base-files")
    if installed and offer.system and distribution(offer.system) != distribution(installed.version):
        raise errors.Failed(
            f"the repositories on {member.name} offer a new distribution release (base-files "
            f"{installed.version} would become {offer.system})",
            remedy=f"correct its sources in /etc/apt, or run '{RELEASE_COMMAND}'",
        )
    major_upgrades = _major_upgrades(offer)
    if major_upgrades:
        raise errors.Failed(
            f"{member.name} would get {major_upgrades[0]}, a major version that converts the data",
            remedy="see 'Package upgrades' in /usr/share/doc/mailha/docs/update.md; "
            "'apt-mark hold' on both nodes excludes a package",
        )


def _major_upgrades(offer: UpgradeOffer) -> list[str]:
    """Return the offered database versions that convert their data."""
    titles = []
    if any(_is_postgresql_server(name) for name in offer.installed):
        for name in offer.pending:
            if _is_postgresql_server(name) and name not in offer.installed:
                titles.append(f"PostgreSQL {name.partition('-')[2]}")
    for name, title in _CONVERTING_DATABASES.items():
        if converts_data(offer, name):
            titles.append(f"{title} {offer.pending[name]}")
    return titles


def converts_data(offer: UpgradeOffer, name: str) -> bool:
    """Return True if one of _CONVERTING_DATABASES would get a new release."""
    if name not in offer.pending or name not in offer.installed:
        return False
    return Version(offer.pending[name]).newer_release(Version(offer.installed[name].version))


def distribution(version: str) -> str:
    """Return the release number in a base-files version such as 12.4+deb12u5 or 13ubuntu10."""
    return version.partition("ubuntu")[0] if "ubuntu" in version else re.split(r"\D", version)[0]


def _new_release(view: View, active: Member, standby: Member) -> tuple[str, str]:
    """Return the source package and the name of an approved new release of the mail server.

    Both are "" if there is no new release. An approval applies to the installed version, so the
    administrator must install the release on the standby first.

    Raises errors.Failed if the release is not approved.
    """
    resource = view.service.server
    product = in_cluster(view.situation.cib).get(resource)
    if product is None or product.package not in active.offer.installed:
        return "", ""
    installed = active.offer.installed[product.package]
    new_version = Version(standby.offer.final(product.package) or installed.version)
    if not new_version.newer_release(Version(installed.version)):
        return "", ""
    title = f"{product.name} {new_version.software}"
    approval = re.search(r"(?m)^version (\S+)", standby.node.read(release.path_of(resource)) or "")
    if (
        product.package in standby.offer.pending
        or not approval
        or Version(approval[1]).release != new_version.release
    ):
        raise errors.Failed(
            f"{title} is a new release, which may convert the mail irreversibly",
            remedy=f"make a backup; on {standby.name} run 'apt install {product.package}', adapt "
            f"the configuration, and run 'mailha accept-version {resource}'; then run "
            "'mailha update' again",
        )
    return installed.source, title


def require_same_versions(active: Member, standby: Member, synced_on_both: Sequence[str]) -> None:
    """Raise errors.Failed if apt would leave the nodes with different versions of a package."""
    for name in synced_on_both:
        on_active, on_standby = active.offer.final(name), standby.offer.final(name)
        if on_active != on_standby and (
            name in active.offer.pending or name in standby.offer.pending
        ):
            raise errors.Failed(
                f"{name} would be {on_active} on {active.name} and {on_standby} on {standby.name}",
                remedy=f"compare 'apt-cache policy {name}' and 'apt-mark showhold' on both nodes",
            )


def _refuse_restart_sensitive_agents(view: View) -> None:
    for resource in all_resources(view.situation.cib):
        if not tolerates_restart(resource.agent) and not resource.is_stopped:
            raise errors.Failed(
                f"Pacemaker would treat a restart of '{resource.identifier}' ({resource.agent}) "
                "by its package as a failure",
                remedy=MANUAL_REMEDY,
            )


def require_healthy(machine: Machine, planned: UpdatePlan, ignored: Collection[str]) -> None:
    """Raise errors.Failed unless the standby could take over.

    Problems that an unfinished update has left behind are ignored, so that it can be resumed.
    """
    if needs_reboot(planned.standby.offer) or planned.needs_move:
        witness.require_spare_vote(machine, "the update")
        require_spare_vote(planned.active.node)
    if not is_taken_out(planned.view.situation.cib, planned.standby.name):
        if planned.is_resumed or planned.differing:
            ignored = [*ignored, *DIFFERENCES]
        roles.require_ready(machine, planned.view, planned.standby.name, ignored)
