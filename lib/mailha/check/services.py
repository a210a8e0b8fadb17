# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about what runs: the cluster's resources, and their units outside of the cluster."""

from __future__ import annotations

import re
import shlex
from typing import Iterator
from xml.etree.ElementTree import Element

from mailha.check import maintenance, outages, watchdog
from mailha.check.cluster import Situation, broken_links, is_on
from mailha.check.finding import CRITICAL, NOTE, WARNING, Finding
from mailha.cluster.cib import Resource, every, property_values
from mailha.cluster.pacemaker import DEGRADED, Failure
from mailha.products.catalog import in_cluster, mail_servers
from mailha.site.model import SYNC, is_mta
from mailha.site.service import MailService

BOUNCES = "It has no mailboxes there, and returns all mail that reaches it."

NO_TAKEOVER = "When the active node dies, nothing takes over."

LONG_START = 60.0
"""Seconds after which a start is worth a warning. A shorter one is part of an ordinary move."""

_FOR_A_FAILOVER = ("ocf:mailha:fencing-guard", "ocf:mailha:config-sync")
"""Agents that no user needs now. Any other one that is degraded may serve all users, or none."""

_BANNED, _BOUND = "cli-ban-", "cli-prefer-"
"""How the ids of constraints begin that 'crm_resource --ban' and '--move' leave behind."""


def examine(found: Situation) -> Iterator[Finding]:
    """Yield what is wrong with resources, units, constraints and the cluster itself."""
    yield from _nodes(found)
    yield from maintenance.examine(found)
    yield from _resources(found)
    yield from _units(found)
    yield from _constraints(found)
    yield from _corosync(found)


def _nodes(found: Situation) -> Iterator[Finding]:
    """Yield nodes that cannot take over."""
    away = [name for name in found.status.nodes if name not in found.status.online]
    if not found.status.quorate and found.votes.two_node and len(away) == 1:
        yield Finding("quorum", CRITICAL, f"{found.here} has started alone, and waits for "
                      f"{away[0]}", "It starts nothing before it has seen the other node once.",
                      f"switch {away[0]} on; if it is dead: "
                      + outages.go_on_without(found, away[0]), found.here)
    elif not found.status.quorate and found.votes.device_votes and found.is_pair and away:
        yield Finding("quorum", CRITICAL, f"{found.here} reaches neither {away[0]} nor the witness",
                      "It has no quorum, and starts nothing.",
                      outages.go_on_without(found, away[0]), found.here)
    elif not found.status.quorate:
        yield Finding("quorum", CRITICAL, "this part of the cluster has no quorum",
                      "It starts nothing, and stops what runs.",
                      "see with 'corosync-quorumtool' which nodes are missing")
    for name in found.status.nodes:
        if name not in found.status.online:
            yield Finding("node-offline", WARNING, f"{name} is not online", NO_TAKEOVER,
                          _bring_back(found, name), name)
        elif name in found.status.standby:
            yield Finding("node-standby", WARNING, f"{name} is in standby", NO_TAKEOVER,
                          outages.leave_standby(found, name))
    services = [each.identifier for each in every(found.cib)
                if not each.agent.startswith("stonith:")]
    for name, node in found.status.worn_out:
        if name in services and node not in found.status.places.get(name, ()):
            yield Finding("failed-too-often", WARNING,
                          f"'{name}' has failed on {node} as often as it may, and is not started "
                          "there", NO_TAKEOVER,
                          f"when the cause is removed: crm_resource --cleanup -r {name}")
    for each in found.status.failures:
        if each.code in outages.HARD and each.resource in services \
                and (each.resource, each.node) not in found.status.worn_out \
                and each.node not in found.status.places.get(each.resource, ()):
            yield Finding("failed-too-often", WARNING, f"'{each.resource}' may not start on "
                          f"{each.node} any more: {each.reason or 'it failed there'}", NO_TAKEOVER,
                          f"when the cause is removed: crm_resource --cleanup -r {each.resource}")
    if is_on(found.cib, "stop-all-resources"):
        yield Finding("stop-all-resources", WARNING,
                      "stop-all-resources is on, so Pacemaker runs nothing",
                      "Whatever dies now stays dead.", outages.RESUME)


def _bring_back(found: Situation, node: str) -> str:
    """Return what to do on a node that is not online."""
    remedy = "switch it on; if it is on: systemctl start corosync pacemaker"
    if not (found.is_pair and found.service and found.service.node(found.status)):
        return remedy
    if node in found.status.lost:       # until it is fenced, no failed service is restarted
        return f"{remedy}; if its BMC is dead, too: 'mailha takeover' on {found.here}"
    if any(resource.agent == SYNC for resource in every(found.cib)):
        return f"{remedy}; for a new machine: 'mailha replace {shlex.quote(node)}' on {found.here}"
    return remedy


def _resources(found: Situation) -> Iterator[Finding]:
    """Yield resources that do not run, run twice, or say that they are degraded."""
    managed = {*in_cluster(found.cib), *(server.identifier for server in mail_servers(found.cib))}
    for resource in every(found.cib):
        name = resource.identifier
        places = sorted(found.status.places.get(name, ()))
        hidden = maintenance.unseen(found, name)
        degraded = [each for each in found.status.failures
                    if each.resource == name and each.code in DEGRADED and each.node in places
                    and not watchdog.is_about_witness(found, each)]
        if name in managed and len(places) > 1:
            yield Finding("active-twice", CRITICAL,
                          f"'{name}' is active on {' and '.join(places)}",
                          "Two servers write to the same data.",
                          f"systemctl stop pacemaker, on {places[-1]}")
        elif name in managed and hidden and not resource.is_stopped:
            yield Finding("not-seen", WARNING, f"'{name}' may run on {hidden[0]}, which is in "
                          "maintenance and out of sight", "Nobody watches it there, and nothing "
                          "takes over.", "when the work is done: systemctl start corosync "
                          "pacemaker", hidden[0])
        elif name in managed and places and places[0] not in found.status.online:
            yield Finding("not-running", CRITICAL,
                          f"'{name}' was on {places[0]}, which is lost and has not been fenced",
                          "Nobody gets mail. It starts elsewhere when that node is off for sure.",
                          outages.go_on_without(found, places[0]))
        elif name in managed and not places and name not in found.status.changing:
            yield outages.explain(found, resource)
        elif name in managed and places and found.status.starting.get(name, 0) >= LONG_START:
            yield Finding("starting", WARNING, f"'{name}' has been starting on {places[0]} for "
                          f"{found.status.starting[name]:.0f} s",
                          "Users may get no mail until it has started.",
                          "let it go on; 'journalctl -e' shows what it waits for", places[0])
        elif degraded and (degraded[-1].is_monitored or name not in found.status.unmanaged):
            yield _degraded(resource, degraded[-1])


def recovery(found: Situation, service: MailService, now: float, recent: float
             ) -> Iterator[Finding]:
    """Yield a finding if the mail server or the MTA is restarting after a failure.

    recent: the seconds for which a failure counts as the cause of a restart.
    """
    status = found.status
    restarting = [member.identifier for member in service.members
                  if member.identifier in status.changing
                  and (member.identifier == service.server or is_mta(member))]
    failure = max((failure for failure in service.failures(status) if now - failure.time < recent),
                  default=None, key=lambda failure: failure.time)
    if restarting and failure:
        yield Finding("not-running", CRITICAL, f"Pacemaker restarts '{restarting[0]}', because "
                      f"'{failure.resource}' has failed on {failure.node}"
                      f"{failure.reason and f': {failure.reason}'}",
                      "Users get no mail until it has started.",
                      "remove the cause; 'journalctl -e' shows what the start waits for",
                      failure.node)


def _degraded(resource: Resource, failure: Failure) -> Finding:
    """Return the finding for a resource whose monitor has said that it is degraded."""
    what = f"'{failure.resource}' on {failure.node}"
    said = failure.reason and f": {failure.reason}"
    cleanup = f"crm_resource --cleanup -r {failure.resource}"
    if not failure.is_monitored:
        return Finding("degraded", WARNING, f"{what} has no monitor result since it was "
                       f"degraded{said}", "After maintenance Pacemaker does not start such a "
                       "monitor again, so a failure goes unnoticed.", cleanup,
                       resource=failure.resource)
    why = "The next failover may go wrong." if resource.agent in _FOR_A_FAILOVER \
        else "Users may get no mail, and Pacemaker does nothing about it."
    if failure.since:       # Pacemaker keeps the first reason while the exit code stays
        why += f" The reason is that of {failure.since}; the journal has the latest."
    return Finding("degraded", WARNING, f"{what} says that it is degraded{said}", why,
                   f"when the cause is removed: {cleanup}", resource=failure.resource)


def _units(found: Situation) -> Iterator[Finding]:
    """Yield units that run, or may run, outside of the cluster."""
    for node, facts in found.facts.items():
        for name, units in facts.units.items():
            absent = [each.name for each in units if each.load == "not-found"]
            masked = [each.name for each in units if each.load == "masked"]
            if absent:
                yield Finding("not-installed", WARNING, f"{node} has no {', '.join(absent)}",
                              f"The mail cannot move to {node}.", "install what is missing", node)
            if masked:
                yield Finding("masked", WARNING, f"{', '.join(masked)} is masked on {node}",
                              f"The cluster cannot start it there, so nothing moves to {node}.",
                              f"systemctl unmask {shlex.join(masked)}", node)
            if node in maintenance.places(found, name) or name in found.status.changing:
                continue
            running = [each.name for each in units if each.active in ("active", "activating")]
            free = [each.name for each in units if each.load == "loaded" and not each.held]
            if running:
                yield Finding("runs-outside", CRITICAL,
                              f"{', '.join(running)} runs on {node}, and '{name}' does not",
                              BOUNCES, f"systemctl stop {shlex.join(running)}", node)
            if free:
                enabled = [each.name for each in units if each.at_boot == "enabled"
                           and each.name in free]
                yield Finding(
                    "unguarded", WARNING,
                    f"{', '.join(free)} can be started on {node} without the cluster"
                    + (", and is at each boot" if enabled else ""), BOUNCES,
                    (f"systemctl disable {shlex.join(enabled)}; and " if enabled else "")
                    + _guard_for(found, name, free[0]), node)


def _guard_for(found: Situation, resource: str, unit: str) -> str:
    """Return how a unit is kept from starting by itself."""
    agent = next((each.agent for each in every(found.cib) if each.identifier == resource), "")
    if agent.startswith("ocf:mailha:"):
        return f"mailha guards on {resource}"
    directory = in_cluster(found.cib)[resource].directories[0]
    return (f"write AssertPathIsMountPoint={directory} below [Unit] with "
            f"'systemctl edit {shlex.quote(unit)}'")


def _constraints(found: Situation) -> Iterator[Finding]:
    """Yield what a move by hand has left behind; one with a lifetime ends by itself."""
    for constraint in found.cib.section("constraints"):
        name = constraint.get("id", "")
        resource = constraint.get("rsc", "")
        if not name.startswith((_BANNED, _BOUND)) or _ends(constraint):
            continue
        node = constraint.get("node", "") or next(
            (each.get("value", "") for each in constraint.iter("expression")), "")
        if name.startswith(_BANNED):
            text, why = f"'{resource}' is banned from {node}", f"It cannot move to {node}."
        else:
            text = f"'{resource}' is bound to {node}"
            why = f"After a failure it goes back as soon as {node} is there: a second outage."
        yield Finding("move-left-behind", WARNING, f"{text} by an earlier move ({name})", why,
                      f"crm_resource --clear -r {resource}"
                      + "     # 'mailha switchover' leaves no constraint" * found.is_pair)


def _ends(constraint: Element) -> bool:
    return next(constraint.iter("date_expression"), None) is not None


def _corosync(found: Situation) -> Iterator[Finding]:
    """Yield what is wrong with the connection between the nodes."""
    for link, trouble in broken_links(found.links):
        yield Finding("link-down", WARNING, f"Corosync's link {link} does not work: {trouble}",
                      "The next cable that fails separates the nodes, and one is switched off.",
                      "see cable, switch and firewall, and 'corosync-cfgtool -s'")
    text = found.corosync
    if not text:
        return
    votes, members = found.votes, found.cib.members()
    if len(members) == 2 and not votes.two_node and not votes.device_votes \
            and "ignore" not in property_values(found.cib, "no-quorum-policy"):
        deciding = votes.tie_breakers({node.name: node.identifier for node in members})
        if deciding:
            yield Finding("two-node", WARNING, "corosync.conf has 'auto_tie_breaker: 1'",
                          f"When {deciding[0]} dies the other node has no quorum, and stops the "
                          "mail.", "replace it with 'two_node: 1' or a quorum device on both "
                          "nodes, and restart Corosync on both")
        else:
            yield Finding("two-node", WARNING, "corosync.conf does not say 'two_node: 1'",
                          "When one node dies the other one has no quorum, and stops the mail.",
                          "write it into the section 'quorum' on both nodes; then, on one: "
                          "corosync-cfgtool -R")
    addresses = re.findall(r"^\s*(?:ring(\d)_addr|linknumber):", text, re.M)
    if addresses and set(addresses) == {"0"}:
        yield Finding("one-link", NOTE, "Corosync has one link between the nodes",
                      "When it fails one of two healthy nodes is switched off.",
                      "where there is a second network, give each node a ring1_addr in it")
