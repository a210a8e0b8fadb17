# SPDX-License-Identifier: GPL-2.0-or-later
"""Why a resource runs on no node, and what starts it.

Pacemaker lists a failure long after its cause has gone. So the present state is asked first: what
is disabled, and which nodes may run anything. A failure counts only if it still bars a node.
"""

from __future__ import annotations

import shlex
import time

from mailha.check import maintenance
from mailha.check.cluster import Situation, is_on
from mailha.check.finding import CRITICAL, NOTE, Finding
from mailha.cluster import constraints, mirrors, witness
from mailha.cluster.cib import Resource, every
from mailha.cluster.devices import has_watchdog
from mailha.cluster.pacemaker import DEGRADED
from mailha.common.errors import listed
from mailha.products.catalog import in_cluster, mail_servers
from mailha.site import backup

HARD = ("2", "3", "4", "5")
"""Exit codes after one of which Pacemaker starts a resource on that node no more."""

FATAL = "6"
"""The exit code after which Pacemaker starts a resource on no node."""

RESUME = "crm_attribute --name stop-all-resources --delete"


def explain(found: Situation, resource: Resource) -> Finding:
    """Return the finding for a resource that runs on no node."""
    name = resource.identifier
    before = constraints.closure({name}, constraints.reverse(
        [*constraints.orders(found.cib), *constraints.colocations(found.cib)]))
    needed = [resource, *(each for each in every(found.cib) if each.identifier in before - {name})]
    if backup.banned(found.cib, time.time()).intersection(before):
        return Finding("stopped", NOTE, f"'{name}' is stopped for a backup", "Nobody gets mail.",
                       f"wait for its end; 'systemctl stop {backup.UNIT}' on its node aborts it")
    disabled = [each for each in needed if each.is_stopped]
    # With the mail server disabled, no mail is what the administrator wants.
    server = next((each for each in disabled if each.identifier in in_cluster(found.cib)
                   or each in mail_servers(found.cib)), None)
    if server is not None:
        text = "as the administrator wants it" if server is resource else \
            f"because the administrator has stopped '{server.identifier}'"
        return Finding("stopped", NOTE, f"'{name}' is stopped, {text}", "Nobody gets mail.",
                       maintenance.removal(found.cib, server, "target-role"))
    reason, remedy = _cause(found, needed, disabled)
    return Finding("not-running", CRITICAL, f"'{name}' runs on no node{reason and f': {reason}'}",
                   "Nobody gets mail.", remedy)


def leave_standby(found: Situation, node: str) -> str:
    """Return the command that lets a node run resources again."""
    return f"mailha maintenance off {shlex.quote(node)}" if found.service \
        else f"crm_standby --node {shlex.quote(node)} --delete"


def go_on_without(found: Situation, node: str) -> str:
    """Return how the cluster goes on without a node that is dead."""
    if found.is_pair and found.votes.device_votes and not found.status.quorate:
        return witness.go_on_alone(found.corosync, node)
    if found.status.quorate and node in found.status.lost and has_watchdog(found.cib, node):
        return f"wait a minute: {node} counts as off when the time of its watchdog is over"
    if found.is_pair:
        return "mailha takeover"
    return f"make sure that {node} has no power, then: " + (
        f"stonith_admin --confirm {shlex.quote(node)}" if found.status.quorate
        else "corosync-cmapctl -s quorum.cancel_wait_for_all u8 1")


def _cause(found: Situation, needed: list[Resource], disabled: list[Resource]) -> tuple[str, str]:
    """Return what keeps a resource down, "" if that is unknown, and the remedy.

    needed: the resource, and after it all that it needs. disabled: those with target-role=Stopped.
    """
    status = found.status
    usable = [node for node in status.online if node not in status.standby]
    if disabled:
        return (f"it needs '{disabled[0].identifier}', which the administrator has stopped",
                maintenance.removal(found.cib, disabled[0], "target-role"))
    if is_on(found.cib, "stop-all-resources"):
        return "stop-all-resources is on", RESUME
    if not status.quorate:
        return "there is no quorum", "start the nodes that are missing"
    if status.online and not usable:
        return (f"{listed(status.online)} {'is' if len(status.online) == 1 else 'are'} in standby",
                leave_standby(found, status.online[0]))
    for name in (each.identifier for each in needed if not status.places.get(each.identifier)):
        barring = {failure.node: failure.reason for failure in status.failures
                   if failure.resource == name and failure.code not in DEGRADED
                   and (failure.code == FATAL or failure.node in usable and (
                       failure.action == "start" or failure.code in HARD
                       or (name, failure.node) in status.worn_out))}
        if barring:
            what = "it" if name == needed[0].identifier else f"'{name}'"
            return ("; ".join(f"{what} has failed on {node}{reason and f': {reason}'}"
                              for node, reason in barring.items()),
                    f"when the cause is removed: crm_resource --cleanup -r {name}")
    away = [node for node in status.nodes if node not in status.online]
    if away and any(each.agent == mirrors.AGENT for each in needed):
        return (f"DRBD's copy on {away[0]} may be newer than the one here",
                f"switch {away[0]} on" + "; if it is dead: mailha takeover" * found.is_pair)
    return "", "'crm_mon -1rf' shows what has failed, and 'crm_simulate -sL' what bars each node"
