# SPDX-License-Identifier: GPL-2.0-or-later
"""The table of all facts and rules of `mailha check`.

To add a check, give it a row in TABLE, and its fact a field in mailha.check.node.Facts. An older
node does not send that field, so its default must cause no finding.

The collectors run in the order of the table, so a collector may read the facts of earlier rows;
those in FIRST may read none. Those in ASIDE run next to the later rows, which therefore must not
read their facts. The rules run when all nodes have answered, and may read any fact.
"""

from __future__ import annotations

import enum
from concurrent.futures import ThreadPoolExecutor
from typing import Callable, Iterable, NamedTuple, Sequence

import mailha
from mailha.check import (
    addresses,
    block_lists,
    certificates,
    clients,
    collecting,
    config_sync,
    deliveries,
    disks,
    drbd_promotion,
    fencing,
    firewalld,
    flow,
    groups,
    hidden_mail,
    keepalive,
    link_check,
    linked_data,
    listeners,
    local_mail,
    logins,
    mailboxes,
    maintenance,
    next_start,
    nodes,
    orphans,
    owners,
    ports,
    postfix,
    power,
    reach,
    reboot,
    releases,
    routed,
    sbd,
    selinux,
    services,
    settings,
    shared_disks,
    site,
    space,
    standby,
    standby_files,
    stray_units,
    system,
    timeouts,
    watch_settings,
    watchdog,
    writing,
)
from mailha.check.cluster import Situation, empty_cib
from mailha.check.collecting import Inspection
from mailha.check.needs import facts as needs
from mailha.check.node import Facts
from mailha.cluster import boot, boot_order
from mailha.cluster.cib import Cib
from mailha.cluster.device_parameters import unusable_secrets
from mailha.common import errors
from mailha.findings.finding import Finding
from mailha.flow import result
from mailha.node.machine import Machine
from mailha.products.postfix.block_lists import find_lists_rejecting_all
from mailha.site.observe.reach import banned_nodes
from mailha.site.records.watch_settings import LINK as TIMER_LINK
from mailha.sync.cluster import addresses as floating_addresses

Collector = Callable[[Inspection], object]


class Scope(enum.Enum):
    """When a row is used.

    STATUS: as CLUSTER, and at each call of `mailha status`, so it may take only milliseconds.
    CLUSTER: by `mailha check`, and by the timer's comparison, whose result `mailha status` shows.
    MACHINE: as CLUSTER, but a machine without a cluster also collects the fact, for `--facts`.
    ALWAYS: as MACHINE, and the rule also compares machines that have no cluster yet.
    """

    STATUS = enum.auto()
    CLUSTER = enum.auto()
    MACHINE = enum.auto()
    ALWAYS = enum.auto()


class Rule(NamedTuple):
    """A row of the table.

    key: the field of Facts, and the key in `mailha check --facts`; "" if the row has no collector.
    collect: returns the value of that field. If it fails, the field keeps its default.
    find_problems: None if only the rules of other rows read the fact.
    """

    key: str = ""
    collect: Collector | None = None
    find_problems: Callable[[Situation], Iterable[Finding]] | None = None
    scope: Scope = Scope.CLUSTER


def _of_machine(read: Callable[[Machine], object]) -> Collector:
    return lambda here: read(here.machine)


def _of_cluster(read: Callable[[Machine, Cib], object]) -> Collector:
    return lambda here: read(here.machine, here.cib)


def _exists(path: str) -> Collector:
    return lambda here: here.machine.files.exists(path)


def _addresses(here: Inspection) -> object:
    return sorted(here.machine.sockets.local_addresses())


def _certificates(here: Inspection) -> object:
    return certificates.collect(here.machine, here.facts.files)


def _dangers(here: Inspection) -> object:
    cib = here.cib if here.has_cluster else None
    return settings.collect(here.machine, cib, here.products, here.facts.unknown)


def _mailboxes(here: Inspection) -> object:
    return mailboxes.collect(here.machine, here.cib, here.products, here.facts.unknown)


def _next_start(here: Inspection) -> object:
    return next_start.collect(here.machine, here.cib, here.managed_units)


def _outdated(here: Inspection) -> object:
    return config_sync.collect_outdated(here.machine, here.cib)


def _promotion(here: Inspection) -> object:
    return drbd_promotion.collect(here.machine, here.cib, here.facts.unknown)


def _sync(here: Inspection) -> object:
    return config_sync.collect(here.machine, here.cib)


def _system(here: Inspection) -> object:
    return system.collect(here.machine, list(floating_addresses(here.cib)))


def _used(here: Inspection) -> object:
    return standby_files.collect(here.machine, here.cib, here.packages)


TABLE = (
    # The state of the cluster, which changes from minute to minute
    Rule("has_timer", _exists(TIMER_LINK), scope=Scope.STATUS),
    Rule("sync", _sync, scope=Scope.STATUS),
    Rule("outdated", _outdated, scope=Scope.STATUS),
    Rule("probe", _of_machine(result.read), flow.find_problems, Scope.STATUS),
    Rule(find_problems=watchdog.cluster_findings, scope=Scope.STATUS),
    Rule(find_problems=fencing.find_problems, scope=Scope.STATUS),
    Rule(find_problems=routed.find_problems, scope=Scope.STATUS),
    Rule("mirrors", collecting.mirror_states, disks.find_problems, Scope.STATUS),
    Rule("lost_disks", collecting.lost_disks, scope=Scope.STATUS),
    Rule(find_problems=releases.find_problems, scope=Scope.STATUS),
    Rule(find_problems=maintenance.find_problems, scope=Scope.STATUS),
    Rule(find_problems=timeouts.find_problems, scope=Scope.STATUS),
    Rule(find_problems=services.find_problems, scope=Scope.STATUS),
    Rule(find_problems=groups.find_problems, scope=Scope.STATUS),
    Rule("space", collecting.mail_space, space.find_problems, Scope.STATUS),
    Rule("own_space", collecting.own_space, scope=Scope.STATUS),
    # Software and accounts
    Rule("units", collecting.units),
    Rule("last_run", _of_cluster(collecting.last_run), releases.find_old_software),
    Rule("versions", collecting.versions, nodes.find_differing_versions, Scope.ALWAYS),
    Rule("users", collecting.users, nodes.find_differing_users, Scope.ALWAYS),
    Rule("groups", collecting.groups, nodes.find_differing_groups, Scope.ALWAYS),
    Rule("files", collecting.file_digests, nodes.find_differing_files, Scope.ALWAYS),
    Rule("passwords", collecting.passwords, nodes.find_local_passwords, Scope.ALWAYS),
    Rule("certificates", _certificates, certificates.find_problems, Scope.ALWAYS),
    Rule(
        "block_lists",
        _of_machine(find_lists_rejecting_all),
        block_lists.find_problems,
        Scope.ALWAYS,
    ),
    Rule("logins", collecting.login_facts, logins.find_problems, Scope.ALWAYS),
    # The site, and what its next start needs
    Rule("site", collecting.site_facts, site.find_problems),
    Rule("orphans", _of_cluster(orphans.collect), orphans.find_problems),
    Rule(find_problems=deliveries.find_problems),
    Rule(find_problems=standby.find_problems),
    Rule("listeners", _of_cluster(listeners.collect), listeners.find_problems),
    Rule("needs", collecting.site_needs, needs.find_problems),
    Rule("used", _used, standby_files.find_problems),
    Rule("unwritable", _of_cluster(writing.collect), writing.find_problems),
    Rule("one_node", collecting.one_node_list),
    Rule("neighbours", collecting.companion_facts, postfix.find_problems),
    Rule("stray_units", stray_units.collect, stray_units.find_problems),
    Rule("keepalive", _of_machine(keepalive.collect), keepalive.find_problems),
    Rule("waiting", _of_machine(local_mail.collect), local_mail.find_problems, Scope.MACHINE),
    Rule(find_problems=nodes.find_wrong_clocks),
    Rule("dangers", _dangers, settings.find_problems, Scope.MACHINE),
    Rule("next_start", _next_start, next_start.find_problems),
    Rule(find_problems=space.find_local_problems),
    # The timer
    Rule(
        "watch",
        _of_machine(watch_settings.collect),
        watch_settings.find_on_all_nodes,
        Scope.MACHINE,
    ),
    Rule(find_problems=flow.find_silent_standby),
    Rule(find_problems=nodes.find_unchecked),
    # The network
    Rule("addresses", _addresses, addresses.find_problems, Scope.MACHINE),
    Rule("old_addresses", collecting.old_addresses),
    Rule("boot_addresses", _of_cluster(collecting.addresses_at_boot)),
    Rule("sources", _of_cluster(collecting.sources)),
    Rule("link_check", _of_machine(link_check.collect), link_check.find_problems),
    Rule("reach", collecting.port_paths, reach.find_problems),
    Rule("banned", _of_machine(banned_nodes)),
    Rule("ports", collecting.closed_ports, ports.find_problems),
    Rule(
        "temporary_rules",
        _of_machine(firewalld.temporary_rules),
        firewalld.find_problems,
        Scope.MACHINE,
    ),
    Rule("clients", _of_cluster(clients.collect), clients.find_problems),
    # The machine and its fencing
    Rule("selinux", _of_machine(selinux.collect), selinux.find_problems, Scope.MACHINE),
    Rule(find_problems=power.find_problems),
    Rule("fence_secrets", _of_cluster(unusable_secrets), fencing.find_unusable_secrets),
    Rule("boot_delay", _exists(boot.LINK), reboot.find_problems, Scope.MACHINE),
    Rule("boot_cycle", _of_machine(boot_order.cycle), scope=Scope.MACHINE),
    Rule("system", _system, system.find_problems),
    Rule("sbd", _of_machine(sbd.collect), watchdog.node_findings, Scope.MACHINE),
    # The disks and the mail on them
    Rule("disks", collecting.mail_disks, shared_disks.find_problems),
    Rule("promotion", _promotion, drbd_promotion.find_problems),
    Rule("hidden_mail", _of_cluster(hidden_mail.collect), hidden_mail.find_problems),
    Rule("linked_data", _of_cluster(linked_data.collect), linked_data.find_problems),
    Rule("lost_owners", _of_cluster(owners.collect), owners.find_problems),
    Rule("mailboxes", _mailboxes, mailboxes.find_problems),
)

FOR_STATUS = [rule for rule in TABLE if rule.scope is Scope.STATUS]

FIRST = [rule for rule in TABLE if rule.key in ("addresses", "used")]
"""The facts that lead to questions for other machines. These answer while the REST is collected."""

REST = [rule for rule in TABLE if rule not in FIRST]

ASIDE = [rule for rule in TABLE if rule.key in ("site", "needs", "ports")]
"""The search of the node's files, which takes as long as all other collectors together."""

WITHOUT_CLUSTER = [rule for rule in TABLE if rule.scope is Scope.ALWAYS]


def begin(machine: Machine, cib: Cib | None, node: str) -> Inspection:
    """Return an inspection that has no facts yet.

    cib: None if there is no cluster.
    node: the name of this node.
    """
    facts = Facts(node, machine.clock.wall(), mailha.__version__)
    return Inspection(machine, cib or empty_cib(), cib is not None, facts)


def add_facts(here: Inspection, rows: Sequence[Rule]) -> None:
    """Collect the facts of these rows. The field `unknown` gets the errors of the collectors."""
    jobs = []
    with ThreadPoolExecutor(1) as second_thread:
        for rule in rows:
            if rule in ASIDE:
                jobs.append(second_thread.submit(_add_fact, here, rule))
            else:
                _add_fact(here, rule)
    for job in jobs:
        job.result()
    here.facts.unknown = sorted(set(here.facts.unknown))  # one cause can fail several collectors


def _add_fact(here: Inspection, rule: Rule) -> None:
    is_possible = here.has_cluster or rule.scope in (Scope.MACHINE, Scope.ALWAYS)
    if rule.collect and is_possible:
        with errors.recorded_in(here.facts.unknown):
            setattr(here.facts, rule.key, rule.collect(here))


def apply(situation: Situation, rows: Sequence[Rule]) -> list[Finding]:
    """Return the findings of these rows."""
    findings: list[Finding] = []
    for rule in rows:
        if rule.find_problems:
            findings += rule.find_problems(situation)
    return findings


def quick_part(facts: Facts) -> Facts:
    """Return only those of a node's facts that `mailha status` collects itself."""
    part = Facts(facts.node, facts.time)
    for rule in FOR_STATUS:
        # `mailha status` learns the lost disks of the standby from the comparison.
        if rule.key and rule.key != "lost_disks":
            setattr(part, rule.key, getattr(facts, rule.key))
    return part
