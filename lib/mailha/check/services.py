# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about the cluster's resources, and about their units when they run outside the cluster."""

from __future__ import annotations

import shlex
from typing import Iterator
from xml.etree.ElementTree import Element

from mailha.agent import next_start
from mailha.check import maintenance, outages, parameters, watchdog
from mailha.check.cluster import Situation, broken_links, is_on
from mailha.cluster import quorum, resuming, update_labels
from mailha.cluster.cib import Resource, all_resources, property_values
from mailha.cluster.pacemaker import DEGRADED, HARD_EXIT_CODES, Failure
from mailha.common.errors import one_line
from mailha.cluster.disks import filesystems
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, NOTE, WARNING, Finding
from mailha.products.catalog import in_cluster, mail_servers
from mailha.site.model.mail_service import MailService
from mailha.site.model.model import SYNC, is_mta
from mailha.sync.kept import OVERWRITTEN

BOUNCES_MAIL = "The server has no mailboxes on that node, and bounces all mail that reaches it."

NO_TAKEOVER = "If the active node fails, no node takes over."

LONG_START_SECONDS = 60.0
"""A start that takes this many seconds causes a warning. Shorter starts are normal in a
failover."""

_ONLY_FOR_FAILOVER = {"ocf:mailha:fencing-guard": catalog.GUARD_DEGRADED,
                      SYNC: catalog.SYNC_DEGRADED}
"""Agents that matter only for a failover. If any other agent is degraded, users may be affected."""

_BAN_PREFIX, _PREFER_PREFIX = "cli-ban-", "cli-prefer-"
"""The prefixes of the constraints that 'crm_resource --ban' and '--move' leave behind."""


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield findings about resources, units, constraints and the cluster itself."""
    yield from _nodes(situation)
    wrong_parameters = list(parameters.find_problems(situation.cib))
    yield from wrong_parameters
    yield from parameters.find_untested(situation.cib)
    yield from _resources(situation, [finding.resource for finding in wrong_parameters])
    yield from outages.find_waiting_jobs(situation)
    yield from _old_configuration(situation)
    yield from _overwritten(situation)
    yield from _units(situation)
    yield from _constraints(situation)
    yield from _corosync(situation)


def _nodes(situation: Situation) -> Iterator[Finding]:
    """Yield nodes that cannot take over."""
    offline = [name for name in situation.status.nodes if name not in situation.status.online]
    if not situation.status.quorate and situation.votes.two_node and len(offline) == 1:
        yield Finding(catalog.QUORUM, CRITICAL,
                      f"{situation.here} started alone and is waiting for "
                      f"{offline[0]}", "It starts no resources until it has seen the other node.",
                      f"{resuming.how_to_power_on(situation.cib, offline[0])}; if it is dead: "
                      + outages.remedy_for_dead_node(situation, offline[0]), situation.here)
    elif not situation.status.quorate and situation.votes.device_votes and situation.is_pair \
            and offline:
        yield Finding(catalog.QUORUM, CRITICAL,
                      f"{situation.here} can reach neither {offline[0]} nor the witness",
                      "It has no quorum, so it starts no resources.",
                      outages.remedy_for_dead_node(situation, offline[0]), situation.here)
    elif not situation.status.quorate:
        yield Finding(catalog.QUORUM, CRITICAL, "this part of the cluster has no quorum",
                      "It starts no resources, and stops all that are running.",
                      "'corosync-quorumtool' shows which nodes are missing")
    for name in situation.status.nodes:
        if name not in situation.status.online:
            yield Finding(catalog.NODE_OFFLINE, WARNING, f"{name} is not online", NO_TAKEOVER,
                          _bring_back(situation, name), name)
        elif name in situation.status.standby:
            yield Finding(catalog.NODE_STANDBY, WARNING, f"{name} is in standby", NO_TAKEOVER,
                          outages.leave_standby(situation, name))
    services = [resource.identifier for resource in all_resources(situation.cib)
                if not resource.agent.startswith("stonith:")]
    for name, node in situation.status.at_threshold:
        if name in services and node not in situation.status.places.get(name, ()):
            yield Finding(catalog.FAILED_TOO_OFTEN, WARNING,
                          f"'{name}' has reached its migration-threshold on {node}, and no longer "
                          "starts there", NO_TAKEOVER,
                          f"after fixing the cause: crm_resource --cleanup -r {name}")
    for failure in situation.status.failures:
        if failure.code in HARD_EXIT_CODES and failure.resource in services \
                and (failure.resource, failure.node) not in situation.status.at_threshold \
                and failure.node not in situation.status.places.get(failure.resource, ()):
            yield Finding(catalog.FAILED_TOO_OFTEN, WARNING,
                          f"'{failure.resource}' is no longer allowed to start on {failure.node}: "
                          f"{failure.reason or 'it failed there'}", NO_TAKEOVER,
                          f"after fixing the cause: crm_resource --cleanup -r {failure.resource}")
    if is_on(situation.cib, "stop-all-resources"):
        yield Finding(catalog.STOP_ALL_RESOURCES, WARNING,
                      "stop-all-resources is on, so Pacemaker runs no resources",
                      "A service that fails now stays down.", outages.RESUME_COMMAND)


def _bring_back(situation: Situation, node: str) -> str:
    """Return what to do on a node that is not online."""
    remedy = resuming.how_to_power_on(situation.cib, node, "it")
    if resuming.stays_off(situation.cib, node):
        remedy = f"a fenced node stays off: {remedy}"
    remedy += "; if it is on: systemctl start corosync pacemaker"
    if update_labels.pinned_node(situation.cib):
        return f"{remedy}; an older Pacemaker cannot join: {update_labels.REJOIN_REMEDY}"
    if not (situation.is_pair and situation.service and situation.service.node(situation.status)):
        return remedy
    if node in situation.status.lost:       # until it is fenced, no failed service is restarted
        return f"{remedy}; if its BMC is also dead: 'mailha takeover' on {situation.here}"
    if any(resource.agent == SYNC for resource in all_resources(situation.cib)):
        return f"{remedy}; for a new machine: 'mailha replace {shlex.quote(node)}' on " \
            f"{situation.here}"
    return remedy


def _resources(situation: Situation, with_wrong_parameters: list[str]) -> Iterator[Finding]:
    """Yield the resources that are not running, are running on two nodes, or are degraded."""
    managed = {*in_cluster(situation.cib),
               *(server.identifier for server in mail_servers(situation.cib))}
    for resource in all_resources(situation.cib):
        name = resource.identifier
        places = sorted(situation.status.places.get(name, ()))
        unseen_nodes = maintenance.unseen(situation, name)
        degraded = [failure for failure in situation.status.failures
                    if failure.resource == name and failure.code in DEGRADED
                    and failure.node in places
                    and not watchdog.is_about_witness(situation, failure)]
        if name in managed and len(places) > 1:
            yield Finding(catalog.ACTIVE_TWICE, CRITICAL,
                          f"'{name}' is active on {' and '.join(places)}",
                          "Two servers write to the same data.",
                          f"on {places[-1]}: systemctl stop pacemaker")
        elif name in managed and unseen_nodes and not resource.is_stopped:
            yield Finding(catalog.NOT_SEEN, WARNING,
                          f"'{name}' might be running on {unseen_nodes[0]}, which is in "
                          "maintenance and offline",
                          "Pacemaker does not monitor it there, and no node takes over.",
                          "when the work is done: systemctl start corosync pacemaker",
                          unseen_nodes[0])
        elif name in managed and places and places[0] not in situation.status.online:
            yield Finding(catalog.NOT_RUNNING, CRITICAL,
                          f"'{name}' was on {places[0]}, which is lost and has not been fenced",
                          "Users get no mail. It starts elsewhere once that node is fenced.",
                          outages.remedy_for_dead_node(situation, places[0]))
        elif name in managed and not places and name not in situation.status.changing:
            yield outages.explain(situation, resource)
        elif name in managed and places \
                and situation.status.starting.get(name, 0) >= LONG_START_SECONDS:
            yield Finding(catalog.STARTING, WARNING,
                          f"'{name}' has been starting on {places[0]} for "
                          f"{situation.status.starting[name]:.0f} s",
                          "Users may get no mail until it has started.",
                          "wait; 'journalctl -e' shows what it is waiting for", places[0])
        elif degraded and degraded[-1].is_monitored \
                and degraded[-1].reason.startswith(next_start.REFUSED):
            if name not in with_wrong_parameters:
                found = f"'{name}' on {degraded[-1].node} is degraded: {degraded[-1].reason}"
                yield parameters.refused_start(resource, found)
        elif degraded and (degraded[-1].is_monitored or name not in situation.status.unmanaged):
            if resource.agent == SYNC and (degraded[-1].is_monitored
                                           or _sender_confirms(situation, degraded[-1])):
                yield from _sync_degraded(situation, degraded[-1])
            else:
                yield _degraded(resource, degraded[-1])


def find_restart_after_failure(situation: Situation, service: MailService, now: float,
                               max_failure_age: float
                               ) -> Iterator[Finding]:
    """Yield a finding if the mail server or the MTA is restarting after a failure.

    max_failure_age: the age, in seconds, up to which a failure counts as the cause of a restart.
    """
    status = situation.status
    restarting = [member.identifier for member in service.members
                  if member.identifier in status.changing
                  and (member.identifier == service.server or is_mta(member))]
    failure = max((failure for failure in service.failures(status)
                   if now - failure.time < max_failure_age),
                  default=None, key=lambda failure: failure.time)
    if restarting and failure:
        yield Finding(catalog.NOT_RUNNING, CRITICAL,
                      f"Pacemaker is restarting '{restarting[0]}' because "
                      f"'{failure.resource}' has failed on {failure.node}"
                      f"{failure.reason and f': {failure.reason}'}",
                      "Users get no mail until it has started.",
                      "fix the cause; 'journalctl -e' shows what the start is waiting for",
                      failure.node)


def _sender_confirms(situation: Situation, failure: Failure) -> bool:
    """Return True if config-sync still has a problem, so its monitor need not have stopped.

    When a node joins, Pacemaker drops the history of a monitor that has never succeeded.
    """
    facts = situation.facts.get(failure.node)
    return facts is not None and bool(facts.sync.get(failure.resource)
                                      or failure.resource in facts.outdated)


def _sync_degraded(situation: Situation, failure: Failure) -> Iterator[Finding]:
    """Yield config-sync's present problem. If its sender has not replied, date the monitor's."""
    facts = situation.facts.get(failure.node)
    reason = facts.sync.get(failure.resource) if facts else None
    if reason is None:
        reason = f"{failure.reason} (as reported {failure.since or 'earlier'})"
    elif OVERWRITTEN in reason:
        return                  # see _overwritten()
    if reason:
        remedy = update_labels.remedy(situation.cib) if update_labels.PAUSE_REASON in reason \
            else f"'mailha sync status' on {failure.node} shows the cause and what to do"
        yield Finding(catalog.SYNC_DEGRADED, WARNING,
                      f"'{failure.resource}' on {failure.node} is degraded: {one_line(reason)}",
                      "The next failover may fail.", remedy, resource=failure.resource)


def _overwritten(situation: Situation) -> Iterator[Finding]:
    """Yield a finding if the active node has won a conflict. Do not wait for the next monitor."""
    for node, facts in situation.facts.items():
        for resource, reason in facts.sync.items():
            if OVERWRITTEN in reason:
                yield Finding(catalog.SYNC_OVERWRITTEN, WARNING,
                              f"'{resource}' on {node} is degraded: {one_line(reason)}",
                              "Mail for a user who exists only in a kept copy is rejected.",
                              f"'mailha sync status' on {node} shows the cause and what to do",
                              resource=resource)


def _old_configuration(situation: Situation) -> Iterator[Finding]:
    """Yield a finding if the active node lacks changes of its peer, or may lack them."""
    active = situation.service.node(situation.status) if situation.service else None
    for node, facts in situation.facts.items():
        for resource, record in facts.outdated.items():
            if node == active or node in situation.status.places.get(resource, ()):
                yield Finding(catalog.OLD_CONFIGURATION, WARNING, record.describe(node),
                              "Users who were added later get no mail yet, and old passwords and "
                              "settings apply.", record.remedy(node))


def _degraded(resource: Resource, failure: Failure) -> Finding:
    """Return the finding for a resource whose monitor has reported it as degraded."""
    kind = _ONLY_FOR_FAILOVER.get(resource.agent, catalog.DEGRADED)
    subject = f"'{failure.resource}' on {failure.node}"
    detail = failure.reason and f": {failure.reason}"
    cleanup = f"crm_resource --cleanup -r {failure.resource}"
    if not failure.is_monitored:
        return Finding(kind, WARNING,
                       f"{subject} is degraded{detail}",
                       "If it was in maintenance since then, Pacemaker has not restarted its "
                       "monitor, and a failure would go unnoticed.",
                       cleanup, resource=failure.resource)
    why = "The next failover may fail." if resource.agent in _ONLY_FOR_FAILOVER \
        else "Users may get no mail, and Pacemaker does nothing about it."
    if failure.since:       # Pacemaker keeps the first reason until the exit code changes
        why += f" This reason dates from {failure.since}; the journal has the latest one."
    return Finding(kind, WARNING, f"{subject} is degraded{detail}", why,
                   f"after fixing the cause: {cleanup}", resource=failure.resource)


def _units(situation: Situation) -> Iterator[Finding]:
    """Yield units that are missing, masked, or running or startable outside the cluster."""
    for node, facts in situation.facts.items():
        for name, units in facts.units.items():
            absent = [unit.name for unit in units if unit.load == "not-found"]
            masked = [unit.name for unit in units if unit.load == "masked"]
            if absent:
                yield Finding(catalog.NOT_INSTALLED, WARNING,
                              f"{', '.join(absent)} is not installed on {node}",
                              f"The mail service cannot move to {node}.",
                              "install the missing software", node)
            if masked:
                yield Finding(catalog.MASKED, WARNING, f"{', '.join(masked)} is masked on {node}",
                              f"The cluster cannot start it there, so {node} cannot take over.",
                              f"systemctl unmask {shlex.join(masked)}", node)
            if node in maintenance.places(situation, name) or name in situation.status.changing:
                continue
            running = [unit.name for unit in units if unit.active in ("active", "activating")]
            unguarded = [unit.name for unit in units if unit.load == "loaded" and not unit.held]
            if running:
                yield Finding(catalog.RUNS_OUTSIDE, CRITICAL,
                              f"{', '.join(running)} is running on {node}, but '{name}' is not",
                              BOUNCES_MAIL, f"systemctl stop {shlex.join(running)}", node)
            if unguarded:
                enabled = [unit.name for unit in units if unit.at_boot == "enabled"
                           and unit.name in unguarded]
                product = in_cluster(situation.cib).get(name)
                if product and any(unit.endswith(".target") for unit in product.units):
                    enabled = []    # BlueMind's units stay enabled, as members of its target
                yield Finding(
                    catalog.UNGUARDED, WARNING,
                    f"{', '.join(unguarded)} can be started on {node} outside the cluster"
                    + (", and starts at each boot" if enabled else ""), BOUNCES_MAIL,
                    (f"systemctl disable {shlex.join(enabled)}; and " if enabled else "")
                    + _remedy_for_unguarded(situation, name, unguarded[0]), node)


def _remedy_for_unguarded(situation: Situation, resource: str, unit: str) -> str:
    """Return the remedy that prevents a unit from starting outside the cluster."""
    agent = next((candidate.agent
                  for candidate in all_resources(situation.cib)
                  if candidate.identifier == resource), "")
    if agent.startswith("ocf:mailha:"):
        return f"mailha guards on {resource}"
    usual = in_cluster(situation.cib)[resource].directories
    mounted = [disk.value("directory") for disk in filesystems(situation.cib)]
    directory = next((path for path in usual if path in mounted), usual[0])
    return (f"add AssertPathIsMountPoint={directory} to the [Unit] section with "
            f"'systemctl edit {shlex.quote(unit)}'")


def _constraints(situation: Situation) -> Iterator[Finding]:
    """Yield the constraints that a manual move has left behind, except those with a lifetime."""
    for constraint in situation.cib.section("constraints"):
        name = constraint.get("id", "")
        resource = constraint.get("rsc", "")
        if not name.startswith((_BAN_PREFIX, _PREFER_PREFIX)) or _has_lifetime(constraint):
            continue
        node = constraint.get("node", "") or next(
            (expression.get("value", "") for expression in constraint.iter("expression")), "")
        if name.startswith(_BAN_PREFIX):
            text, why = f"'{resource}' is banned from {node}", f"It cannot move to {node}."
        else:
            text = f"'{resource}' is bound to {node}"
            why = f"After a failover it moves back as soon as {node} is online, which causes a " \
                "second outage."
        yield Finding(catalog.MOVE_LEFT_BEHIND, WARNING, f"{text} by an earlier move ({name})", why,
                      f"crm_resource --clear -r {resource}"
                      + "     # 'mailha switchover' leaves no constraint" * situation.is_pair)


def _has_lifetime(constraint: Element) -> bool:
    return next(constraint.iter("date_expression"), None) is not None


def _corosync(situation: Situation) -> Iterator[Finding]:
    """Yield findings about the connection between the nodes."""
    for link, trouble in broken_links(situation.links):
        yield Finding(catalog.LINK_DOWN, WARNING, f"Corosync's link {link} is down: {trouble}",
                      "If another link fails, the nodes lose contact and one is fenced.",
                      "check cable, switch and firewall, and 'corosync-cfgtool -s'")
    text = situation.corosync
    if not text:
        return
    votes, members = situation.votes, situation.cib.members()
    if len(members) == 2 and not votes.two_node and not votes.device_votes \
            and "ignore" not in property_values(situation.cib, "no-quorum-policy"):
        tie_breakers = votes.tie_breakers({node.name: node.identifier for node in members})
        if tie_breakers:
            yield Finding(catalog.TWO_NODE, WARNING, "corosync.conf contains 'auto_tie_breaker: 1'",
                          f"If {tie_breakers[0]} fails, the other node loses quorum and stops "
                          "the mail service.",
                          "on both nodes, replace it with 'two_node: 1' or a quorum "
                          "device, and restart Corosync")
        else:
            yield Finding(catalog.TWO_NODE, WARNING, "corosync.conf does not contain 'two_node: 1'",
                          "If one node fails, the other loses quorum and stops the mail service.",
                          "add it to the 'quorum' section on both nodes; then, on one node: "
                          "corosync-cfgtool -R")
    values, nodes, _ = quorum.settings(text)
    links = max((len(quorum.addresses_of(node)) for node in nodes), default=0)
    if links == 1 and "totem.interface.linknumber" not in values:
        yield Finding(catalog.ONE_LINK, NOTE, "Corosync has only one link between the nodes",
                      "If the link fails, one of two healthy nodes is fenced.",
                      "if there is a second network, give each node a ring1_addr in it")
