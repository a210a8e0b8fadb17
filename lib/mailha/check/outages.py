# SPDX-License-Identifier: GPL-2.0-or-later
"""Explain why a resource is not running on any node, and how to start it.

Pacemaker lists a failure long after its cause is gone, so the current state is checked first: which
resources are disabled, and which nodes are allowed to run resources. A failure counts only if it
still bans the resource from a node.
"""

from __future__ import annotations

import shlex
import time
from typing import Iterator

from mailha.check import maintenance
from mailha.check.cluster import Situation, is_on
from mailha.cluster import constraints, mirrors, resuming, update_labels, witness
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.cluster.devices import has_watchdog
from mailha.cluster.disks import FILESYSTEM
from mailha.cluster.pacemaker import DEGRADED, HARD_EXIT_CODES, Failure, Status
from mailha.common.errors import join_names
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, NOTE, WARNING, Finding
from mailha.products.catalog import in_cluster, mail_servers
from mailha.services.contents import JOBS, SERVICES_AGENT
from mailha.site.backup import layout

FATAL_EXIT_CODE = "6"
"""The exit code after which Pacemaker no longer starts a resource on any node."""

RESUME_COMMAND = "crm_attribute --name stop-all-resources --delete"

TAKEOVER_HOLD = "mailha-takeover"
"""The constraint that keeps the services stopped until a takeover has raised their counters."""


def explain(situation: Situation, resource: Resource) -> Finding:
    """Return the finding for a resource that is not running on any node."""
    name = resource.identifier
    dependencies = constraints.needed_by(situation.cib, [name])
    needed = [resource, *(candidate for candidate in all_resources(situation.cib)
                          if candidate.identifier in dependencies - {name})]
    backup_ban = layout.ban_name(situation.cib, layout.UNIT, name)
    if layout.banned(situation.cib, time.time(), backup_ban).intersection(dependencies):
        return Finding(catalog.STOPPED, NOTE,
                       f"'{name}' is stopped for a backup", "Users get no mail.",
                       "wait for the backup to finish, or abort it with "
                       f"'systemctl stop {layout.UNIT}' on its node")
    restore_ban = layout.ban_name(situation.cib, layout.RESTORE_BAN, name)
    if dependencies & _banned(situation.cib, restore_ban) and _has_disks(situation, needed):
        return Finding(catalog.STOPPED, NOTE,
                       f"'{name}' is stopped for a restore", "Users get no mail.",
                       "on the node with the mail disk, 'mailha restore' continues it, and "
                       "'mailha restore --undo' brings the previous data back")
    if name in held_for_takeover(situation.cib) and _has_disks(situation, needed):
        return Finding(catalog.NOT_RUNNING, CRITICAL,
                       f"'{name}' is stopped until a takeover has raised the message numbers",
                       "Users get no mail.", "on the node with the mail disk: mailha takeover")
    disabled = [candidate for candidate in needed if candidate.is_stopped]
    # If the mail server is disabled, the outage is intended.
    server = next((candidate
                   for candidate in disabled if candidate.identifier in in_cluster(situation.cib)
                   or candidate in mail_servers(situation.cib)), None)
    if server is not None:
        text = "at the administrator's request" if server is resource else \
            f"because the administrator has stopped '{server.identifier}'"
        return Finding(catalog.STOPPED, NOTE, f"'{name}' is stopped, {text}", "Users get no mail.",
                       maintenance.delete_command(situation.cib, server, "target-role"))
    reason, remedy = _cause(situation, needed, disabled)
    return Finding(catalog.NOT_RUNNING, CRITICAL,
                   f"'{name}' is not running on any node{reason and f': {reason}'}",
                   "Users get no mail.", remedy)


def find_waiting_jobs(situation: Situation) -> Iterator[Finding]:
    """Yield a finding if an unfinished restore keeps only the jobs stopped."""
    for resource in all_resources(situation.cib):
        if resource.agent != SERVICES_AGENT or resource.value("part") != JOBS:
            continue
        ban = layout.ban_name(situation.cib, layout.RESTORE_BAN, resource.identifier)
        if _banned(situation.cib, ban) == {resource.identifier}:
            yield Finding(catalog.JOBS_WAITING, WARNING,
                          "the jobs wait until a restore has repaired the folders",
                          "No cron job, timer or backup runs, because a purge could delete mail.",
                          "on the node with the mail disk, 'mailha restore' continues, and "
                          "'mailha restore --ignore repair' starts the jobs anyway")


def held_for_takeover(cib: Cib) -> set[str]:
    """Return the resources that an unfinished takeover keeps stopped."""
    return _banned(cib, TAKEOVER_HOLD)


def _banned(cib: Cib, ban: str) -> set[str]:
    services = cib.by_id(f"{ban}-services")
    return set() if services is None else {reference.get("id", "") for reference in services}


def _has_disks(situation: Situation, needed: list[Resource]) -> bool:
    """Return True if an online node has each of these disks. A restore refuses otherwise."""
    places, online = situation.status.places, set(situation.status.online)
    return all(online.intersection(places.get(disk.identifier, ()))
               for disk in needed if disk.agent == FILESYSTEM)


def is_barring(status: Status, failure: Failure) -> bool:
    """Return True if a failure keeps its resource from starting on that node, or on all nodes."""
    return failure.code not in DEGRADED and (
        failure.action == "start" or failure.code in (*HARD_EXIT_CODES, FATAL_EXIT_CODE)
        or (failure.resource, failure.node) in status.at_threshold)


def leave_standby(situation: Situation, node: str) -> str:
    """Return the command that lets a node run resources again."""
    if situation.replacement and situation.replacement.node == node:
        return f"continue with 'mailha replace {shlex.quote(node)}' on {situation.here}"
    if update_labels.is_taken_out(situation.cib, node) and situation.service \
            and situation.service.node(situation.status):
        return update_labels.remedy(situation.cib)     # its packages may be incomplete
    return f"mailha maintenance off {shlex.quote(node)}" if situation.service \
        else f"crm_standby --node {shlex.quote(node)} --delete"


def remedy_for_dead_node(situation: Situation, node: str) -> str:
    """Return the remedy that lets the cluster continue without a dead node."""
    if situation.is_pair and situation.votes.device_votes and not situation.status.quorate:
        return witness.single_node_remedy(situation.corosync, node)
    if situation.status.quorate and node in situation.status.lost \
            and has_watchdog(situation.cib, node):
        return f"wait a minute: {node} is treated as fenced when its watchdog timeout has passed"
    if situation.is_pair:
        return "mailha takeover"
    return f"make sure that {node} has no power, then: " + (
        f"stonith_admin --confirm {shlex.quote(node)}" if situation.status.quorate
        else "corosync-cmapctl -s quorum.cancel_wait_for_all u8 1")


def _cause(situation: Situation, needed: list[Resource], disabled: list[Resource]
           ) -> tuple[str, str]:
    """Return the reason why a resource is down ("" if unknown) and the remedy.

    needed: the resource, followed by all the resources that it depends on.
    disabled: those of the needed resources that have target-role=Stopped.
    """
    status = situation.status
    usable = [node for node in status.online if node not in status.standby]
    if disabled:
        return (f"it needs '{disabled[0].identifier}', which the administrator has stopped",
                maintenance.delete_command(situation.cib, disabled[0], "target-role"))
    if is_on(situation.cib, "stop-all-resources"):
        return "stop-all-resources is on", RESUME_COMMAND
    if not status.quorate:
        return "there is no quorum", "start the missing nodes"
    if status.lost:
        return (f"{status.lost[0]} is lost and has not been fenced",
                remedy_for_dead_node(situation, status.lost[0]))
    if status.online and not usable:
        return (f"{join_names(status.online)} {'is' if len(status.online) == 1 else 'are'} in "
                "standby", leave_standby(situation, status.online[0]))
    for resource in needed:
        node = status.locks.get(resource.identifier)
        if node and node not in status.online:
            # `crm_resource --refresh` does not remove a lock while Corosync runs on that node.
            return (f"shutdown-lock keeps it for {node}",
                    f"start the cluster on {node}; to start the resources elsewhere: "
                    "crm_attribute --name shutdown-lock --delete")
    for name in (resource.identifier
                 for resource in needed if not status.places.get(resource.identifier)):
        bans = {failure.node: failure.reason for failure in status.failures
                if failure.resource == name and is_barring(status, failure)
                and (failure.code == FATAL_EXIT_CODE or failure.node in usable)}
        if bans:
            subject = "it" if name == needed[0].identifier else f"'{name}'"
            return ("; ".join(f"{subject} has failed on {node}{reason and f': {reason}'}"
                              for node, reason in bans.items()),
                    f"after fixing the cause: crm_resource --cleanup -r {name}")
    offline = [node for node in status.nodes if node not in status.online]
    if offline and any(resource.agent == mirrors.AGENT for resource in needed):
        return (f"DRBD's copy on {offline[0]} may be newer than the one here",
                resuming.how_to_power_on(situation.cib, offline[0])
                + "; if it is dead: mailha takeover" * situation.is_pair)
    return "", "'crm_mon -1rf' shows what has failed; 'crm_simulate -sL' shows the bans per node"
