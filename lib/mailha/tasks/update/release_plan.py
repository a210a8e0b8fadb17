# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha update --release``: find how far the upgrade is, and refuse one that is not safe.

From the first step to the last, a constraint pins the site to one node, so the data change their
release only once. The stage follows from that constraint and from the packages of the nodes.
"""

from __future__ import annotations

from typing import Collection, NamedTuple

from mailha.cluster import update_labels, witness
from mailha.cluster.update_labels import RELEASE_COMMAND, RELEASE_MANUAL
from mailha.common import errors
from mailha.findings import catalog
from mailha.node.machine import Machine
from mailha.pair.node import Node, local
from mailha.pair.releases import release_of
from mailha.site.backup.layout import read_site_list
from mailha.site.inventory.packages import matcher
from mailha.site.model import model
from mailha.site.records import watch_settings
from mailha.status.gather import View
from mailha.steps.switchover import CONFIG_SYNC
from mailha.tasks import preflight, roles
from mailha.tasks.extension import moves_whole_site
from mailha.tasks.update import plan, release_checks, upgrades
from mailha.tasks.update.plan import Member
from mailha.tasks.update.steps import DIFFERENCES, require_spare_vote

STANDBY, SWITCHOVER, REST = "upgrade the standby", "switch over", "upgrade the other node"
"""The stages. The command stops after the first one."""

EXPECTED = (
    *DIFFERENCES,
    catalog.RELEASE_UNFINISHED.name,
    catalog.PROGRAM_MISSING.name,
    catalog.SITE_DIFFERS.name,
    catalog.GROUPS_DIFFER.name,
)
"""The findings that are normal while the nodes have different releases."""

_is_indispensable = matcher(
    """mailha pacemaker corosync corosync-qdevice sbd drbd-utils openssh-server postfix postfix-*
    exim4-daemon-* dovecot-* cyrus-imapd courier-imap kopano-server docker.io docker-ce slapd
    mariadb-server mysql-*server postgresql-[0-9][0-9]""".split()
)


class ReleasePlan(NamedTuple):
    """What is left of an upgrade. first: the node that was the standby when it began."""

    view: View
    site: model.Site
    first: Member
    second: Member
    stage: str

    @property
    def upgraded(self) -> Member:
        """The node that this run upgrades."""
        return self.first if self.stage == STANDBY else self.second

    @property
    def converts_mariadb(self) -> bool:
        """True if the site has MariaDB, and the second node still has an older release of it."""
        return bool(self.site.database) and plan.converts_data(self.second.offer, "mariadb-server")

    @property
    def outline(self) -> list[str]:
        """What the administrator confirms; see task.require_shown()."""
        member = self.upgraded
        return [self.stage, *(f"{member.name} loses {name}" for name in member.offer.removed)]


def make(machine: Machine, view: View, other: Node) -> ReleasePlan:
    """Return the plan for the current package lists. Raises errors.Failed to refuse."""
    cib, here = view.situation.cib, view.situation.here
    site = model.read(local(machine)) if read_site_list(machine).group else None
    if site is None or not moves_whole_site(cib, site):
        raise errors.Failed(
            "this command needs a pair in which the whole site moves with the mail",
            remedy=f"let 'mailha setup' convert the pair, or see {RELEASE_MANUAL}",
        )

    def read_member(name: str) -> Member:
        node = local(machine) if name == here else other
        return Member(name, node, upgrades.offer(node, is_full=True))

    pinned = update_labels.pinned_node(cib)
    active = read_member(pinned or roles.require_active(view))
    standby = read_member(roles.other_node(view, active.name))
    (current, offered), (on_standby, _) = _releases(active), _releases(standby)
    if pinned and current >= max(offered, on_standby):
        planned, target = ReleasePlan(view, site, active, standby, REST), current
    else:
        is_ready = on_standby > current and not update_labels.is_taken_out(cib, standby.name)
        stage = SWITCHOVER if pinned and is_ready else STANDBY
        planned, target = ReleasePlan(view, site, standby, active, stage), current + 1
    for member in (standby, active):
        _require_safe_offer(member, target, active)
    if not pinned:
        plan.require_same_versions(active, standby, site.contents.packages)
    if planned.upgraded.name == here:
        raise errors.Failed(
            f"{here} is upgraded next, which replaces the Python that runs this command",
            remedy=f"run '{RELEASE_COMMAND}' on {other.name}",
        )
    return planned


def _releases(member: Member) -> tuple[int, int]:
    """Return the installed and the offered release of Debian."""
    version = member.offer.installed["base-files"].version
    if "ubuntu" in version:
        raise errors.Failed(
            f"{member.name} runs Ubuntu, which needs its own do-release-upgrade",
            remedy=f"see {RELEASE_MANUAL}",
        )
    return int(plan.distribution(version)), int(plan.distribution(member.offer.system or version))


def _mailha_of(member: Member) -> str:
    return member.offer.final("mailha") or release_of(member.node)


def _require_safe_offer(member: Member, target: int, active: Member) -> None:
    name, offer, offered = member.name, member.offer, _releases(member)[1]
    remedy = f"see {RELEASE_MANUAL}"
    if offered != target:
        problem = f"the repositories on {name} offer Debian {offered}, not Debian {target}"
        remedy = f"to upgrade, name Debian {target} in the sources in /etc/apt on both nodes"
    elif "mailha" not in offer.installed and preflight.own_python(member.node):
        problem = f"mailha on {name} is in a virtual environment, which a new Python would break"
        remedy = "install mailha on both nodes as a package, or with 'make install'"
    elif "mailha" in offer.pending or _mailha_of(member) != _mailha_of(active):
        problem = "the nodes would have different versions of mailha during the upgrade"
        remedy = "install the newest mailha on both nodes first"
    elif plan.converts_data(offer, "slapd"):
        problem = f"slapd's package must convert the directory, and would not find it on {name}"
    elif lost := list(filter(_is_indispensable, [*offer.removed, *offer.kept_back])):
        problem = f"apt would remove or keep back {errors.join_names(lost)} on {name}"
        remedy = "check its sources and 'apt-mark showhold'; remove a package that is not needed"
    else:
        return
    raise errors.Failed(problem, remedy=remedy)


def require_healthy(machine: Machine, planned: ReleasePlan, ignored: Collection[str]) -> list[str]:
    """Raise errors.Failed unless the stage can begin. Return warnings."""
    first, second, view = planned.first, planned.second, planned.view
    if not watch_settings.read(machine)[0].test_mailbox:
        raise errors.Failed(
            "only a test message can show that the new release delivers mail",
            remedy=f"set test-mailbox and test-password in {watch_settings.FILE}",
        )
    witness.require_spare_vote(machine, "the upgrade")
    require_spare_vote(local(machine))
    if not update_labels.pinned_node(view.situation.cib):
        roles.require_ready(machine, view, first.name, ignored)
    if planned.stage != SWITCHOVER:
        return []
    faults, warnings = first.node.call(release_checks.test_syntax, timeout=release_checks.TIMEOUT)
    if faults and catalog.CANNOT_START.name not in ignored:
        raise errors.Failed(f"nothing was changed: on {first.name}, {'. '.join(faults)}")
    if CONFIG_SYNC not in ignored:
        release_checks.require_no_late_change(second.node, first.node, planned.site)
    if view.active:  # an interrupted run may have left the site stopped
        roles.require_ready(machine, view, first.name, [*ignored, *EXPECTED])
    return warnings + release_checks.schema_warnings(second.node, first.node)
