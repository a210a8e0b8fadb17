# SPDX-License-Identifier: GPL-2.0-or-later
"""Describe an incident to the administrator: the outage, its cause, and what is left to do."""

from __future__ import annotations

import math
import re
import shlex
import time
from typing import Iterator, NamedTuple, Sequence

from mailha.cluster.cib import INFINITY, boolean
from mailha.cluster.devices import has_watchdog
from mailha.cluster.mail_pair import is_mail_pair
from mailha.cluster.status import JOINING, LEFT, LOST, ONLINE, UNRESPONSIVE, fail_counts, membership
from mailha.common.errors import join_names
from mailha.prove.agent_traits import MAIL, PING, PINGD, STORES, matches
from mailha.why import active_twice
from mailha.why.active_twice import ACTIVE_TWICE
from mailha.why.causes import RESTART, TIME, Cause
from mailha.why.changes import (ATTRIBUTE, CONFIGURATION, FAILURE, HISTORY, PROMOTION_SCORE_PREFIX,
                                QUORUM, TICKET, CibChange)
from mailha.why.conditions import CONDITION
from mailha.why.fencings import Fencing
from mailha.why.incidents import STOP_WINDOW, UNKNOWN, Incident
from mailha.why.inputs import SHUTDOWN, SchedulerInput, staying_nodes
from mailha.why.node_losses import Explanation, LossAnalyzer
from mailha.why.outages import (PROMOTED, Outage, TimedAction, down_resources, running_resources,
                                services)
from mailha.why.record import time_of_day

SECRET_NAME = re.compile(r"pass|secret|token|key|community", re.IGNORECASE)
"""Matches the names of parameters whose values are never shown."""

TAKEOVER = "mailha takeover"

DETECTION_TIME = 10
"""The time it takes the cluster to notice that an administrator has fenced a node, in seconds."""

_MONITOR_RESULT_PHRASES = {"0": "was running unexpectedly", "1": "reported an error",
                           "7": "was no longer running",
                           "2": "reported invalid parameters", "5": "was not installed",
                           "6": "was not configured",
                           "8": "was promoted unexpectedly", "9": "failed while promoted"}

_FAILED_ACTION_PHRASES = {"start": "did not start", "stop": "did not stop",
                          "promote": "could not be promoted",
                          "demote": "could not be demoted"}

_ACTION_NOUNS = {"promote": "promotion", "demote": "demotion"}

_ELEMENT_NOUNS = {"primitive": "resource", "rsc_location": "location constraint",
                  "rsc_order": "order",
                  "rsc_colocation": "colocation", "op": "operation"}


class OpenItem(NamedTuple):
    """A problem that remains at the end of the records, that is, in the newest scheduler input.

    about: the node or resource.
    command: the command to run, or "".
    passes: True if the cluster will resolve the problem automatically.
    """

    about: str
    text: str
    command: str = ""
    passes: bool = False


def explain(cause: Cause, incident: Incident, losses: LossAnalyzer) -> Explanation:
    """Return the description of a cause."""
    change, pe_input = cause.change, incident.pe_input
    kind, node, name = (*change.key, "", "")[:3]
    if change.key == TIME:
        return Explanation("time", change.now)
    if change.key == UNKNOWN:
        return Explanation("unknown", "of an unknown cause", "The record of that moment is "
                           "missing: Pacemaker has deleted it, or it is stored on another node.")
    if change.key == CONDITION and change.now:
        return Explanation(kind, change.now, "The records do not show when that began.")
    if change.key == CONDITION:
        return Explanation("unknown", "of a cause that these records do not show",
                           f"'crm_simulate -Rs -x FILE' shows the scores in {pe_input.name}.")
    if kind == ACTIVE_TWICE:
        return Explanation(kind, change.now.text, change.now.reaction(cause.effects))
    if kind == TICKET:
        return Explanation(kind, f"the ticket {change.key[1]} was "
                           + ("granted" if change.now else "revoked or put on standby"))
    if change.key == RESTART:
        nodes = staying_nodes(change.was)
        if nodes:
            return losses.explain_restart(nodes, change.was.when, change.now.when)
        return Explanation("shutdown", "the cluster was started again after a shutdown")
    if change.key == QUORUM:
        return Explanation("quorum", f"the cluster {'gained' if change.now else 'lost'} quorum")
    if kind == CONFIGURATION:
        return Explanation(CONFIGURATION, _describe_setting(change, pe_input),
                           _describe_author(pe_input))
    if kind == FAILURE:
        return _explain_failure(change, incident)
    if kind == HISTORY:
        return Explanation("history-lost", f"Pacemaker had to probe the resources on {node} again",
                           "Pacemaker was restarted there, or the resources were refreshed.")
    if change.now == ONLINE or name == SHUTDOWN and not change.now:
        return Explanation("node-back", f"{node} came back")
    if kind == ATTRIBUTE and name != SHUTDOWN:
        return _explain_attribute(node, name, change, pe_input)
    manual_fencing = next((fencing for fencing in incident.fencing
                           if fencing.target == node and fencing.by_hand
                           and fencing.when < cause.when + DETECTION_TIME), None)
    if manual_fencing:      # the time limit excludes a later "stonith_admin --confirm"
        return Explanation("fenced-by-hand", f"an administrator fenced {node}",
                           f"The request came from stonith_admin on {manual_fencing.origin}, at "
                           f"{time_of_day(manual_fencing.when)}.")
    if change.now == UNRESPONSIVE:
        return Explanation("pacemaker-died", f"Pacemaker died on {node}", "Corosync was still "
                           f"running there. See 'journalctl -u pacemaker' on {node}.")
    if change.now != LOST and not any(fencing.target == node for fencing in incident.fencing):
        return Explanation("shutdown", f"{node} was shut down, or Pacemaker was stopped there")
    if change.now == LEFT:
        return Explanation("unknown", f"{node} was fenced for a reason that these records do not "
                           "show", "See 'journalctl -u pacemaker' for that minute on all nodes.")
    return incident.explain_loss(node, cause.when, losses)


def _explain_attribute(node: str, name: str, change: CibChange,
                       pe_input: SchedulerInput) -> Explanation:
    """Describe the change of a transient node attribute."""
    if name.startswith(PROMOTION_SCORE_PREFIX):
        return Explanation("promotion", "the promotion score of "
                           f"{name[len(PROMOTION_SCORE_PREFIX):]} on {node} changed from "
                           f"{change.was or 'nothing'} to {change.now or 'nothing'}")
    if name == "terminate" and boolean(change.now or ""):
        return Explanation("fenced-by-hand", f"an administrator requested the fencing of {node}",
                           "The 'terminate' attribute was set, as 'crm node fence' does.")
    if name not in {resource.value("name") or PINGD for resource in pe_input.resources.values()
                    if resource.type in PING}:
        return Explanation("attribute", f"the attribute {name} of {node} changed" + (
            "" if SECRET_NAME.search(name) else f" from {change.was} to {change.now}"))
    was, now = (int(value) if value and value.isdigit() else 0
                for value in (change.was, change.now))
    if now > was:
        return Explanation("connectivity", f"{node} reached its ping hosts again")
    text = "reached fewer of its ping hosts" if now else "no longer reached its ping hosts"
    return Explanation("connectivity", f"{node} {text}", "The network failed some time earlier, "
                       "because the cluster waits before it reacts (dampen).")


def _explain_failure(change: CibChange, incident: Incident) -> Explanation:
    """Describe how a resource failed, and whether the failure bans it from the node."""
    (_, node, resource), failed = change.key, change.now
    if not failed:
        return Explanation("cleanup", f"the failure of {resource} on {node} was cleared",
                           "An administrator cleaned it up, or its failure-timeout expired.")
    phrase = _FAILED_ACTION_PHRASES.get(failed.operation, f"failed to {failed.operation}")
    if failed.operation == "monitor":
        phrase = _MONITOR_RESULT_PHRASES.get(failed.code, f"returned {failed.code}")
    text = f"{resource} {phrase} on {node}"
    if failed.timed_out:
        text = f"the {failed.operation} of {resource} timed out on {node}"
    elif failed.reason:
        text += f': "{failed.reason}"'
    count, _ = fail_counts(incident.pe_input.states[node]).get(resource, (0, 0))
    configured = incident.pe_input.resources.get(resource)
    ended = incident.maintenance_ended
    more = f"It may have died in maintenance mode, which ended at {time_of_day(ended)}. " \
        if ended else ""
    if count == INFINITY:
        more += (f"{resource} cannot start on {node} again until "
                 f"{_expiry(resource, node, incident.pe_input) or 'its failure is cleaned up'}.")
    elif configured and 0 < configured.migration_threshold <= count:
        more += (f"That was failure {count} of {configured.migration_threshold} "
                 "(migration-threshold), so it had to move.")
    return Explanation(FAILURE, text, more.rstrip())


def _describe_setting(change: CibChange, pe_input: SchedulerInput) -> str:
    """Describe a configuration change."""
    (_, tag, identifier), was, now, places = change
    attributes = now or was
    owner = next((step.split("'")[1] for step in reversed(places[0]) if step.startswith(
        ("primitive[", "group[", "clone[", "master[", "bundle[", "node["))), "")
    owner = {node.identifier: node.name for node in pe_input.cib.nodes()}.get(owner, owner)
    name, value = attributes.get("name", ""), attributes.get("value", "")
    if identifier.startswith("cli-prefer-") and now and "node" not in attributes \
            and is_mail_pair(pe_input.cib):
        # Only mailha's own commands name the node in a rule (with a lifetime), not in an attribute.
        return f"{attributes.get('rsc') or identifier} was moved by a switchover"
    if identifier.startswith(("cli-prefer-", "cli-ban-")):
        action = "moved to" if "prefer" in identifier else "banned from"
        verb = f"{action} {attributes.get('node', 'a node')}" if now \
            else "allowed to run anywhere again"
        return f"{attributes.get('rsc') or identifier} was {verb} manually"
    if tag != "nvpair":
        verb = "added" if not was else "changed" if now else "deleted"
        return f"the {_ELEMENT_NOUNS.get(tag, tag)} {identifier} was {verb}"
    if name == "standby":
        return f"{owner} was {'put on' if now and boolean(value) else 'taken out of'} standby"
    if name == "target-role" and now:
        verb = "stopped" if value.lower() == "stopped" else "started"
        return f"{owner or 'everything'} was {verb} manually"
    return (f"{name}{' of ' * bool(owner)}{owner} was "
            + ("deleted" if not now else "changed" if was else "set")
            + ("" if not now or SECRET_NAME.search(name) else f" to {value}"))


def _describe_author(pe_input: SchedulerInput) -> str:
    """Return a sentence that names the author of the last configuration change.

    Pacemaker 2.1.7 to 3.0.1 write the user's name in place of the program's; the program is then
    left out.
    """
    user, client, node = (pe_input.root.get(f"update-{name}", "")
                          for name in ("user", "client", "origin"))
    program = {"cibadmin": " with crm or pcs", "": "", user: ""}.get(client, f" with {client}")
    return f"The change was made by {user or 'an unknown user'}{program} on {node}." if node else ""


def headline(incident: Incident, losses: LossAnalyzer) -> str:
    """Return the first sentence of an incident: what was down, for how long, and why."""
    causes = join_names(list(dict.fromkeys(
        explain(cause, incident, losses).text for cause in incident.causes)))
    shown = _main_outages(incident)
    if not shown and incident.duplicates:
        return f"At {time_of_day(incident.began)}, {causes}."
    if not shown:
        is_condition = incident.causes[0].change.key == CONDITION
        for verb, phrase in (("stop", "stop"), ("demote", "be demoted"), ("start", "start"),
                             ("promote", "be promoted")):
            affected = incident.affected(verb)
            if affected and (verb in ("stop", "demote") or not is_condition):
                return (f"{_format_names(affected, incident.pe_input)} had to {phrase} at "
                        f"{time_of_day(incident.began)}, because {causes}.")
        if is_condition:
            return (f"Pacemaker decided at {time_of_day(incident.began)} to "
                    f"{_describe_stops(incident)}, because {causes}.")
        if incident.is_disruptive:
            return f"The cluster started at {time_of_day(incident.pe_input.when)}, after {causes}."
        return f"Nothing was interrupted at {time_of_day(incident.began)}, when {causes}."
    names = _format_names({outage.resource for outage in shown}, incident.pe_input)
    if _of_type(shown, MAIL, incident):
        names = "Mail"
    if shown[0].role == PROMOTED:
        begin_phrase, duration_phrase = "lost the promoted instance", "had no promoted instance"
    else:
        begin_phrase, duration_phrase = "went down", "were down" if " and " in names else "was down"
    began = min(outage.began for outage in shown)
    ended = max(outage.ended or math.inf for outage in shown)
    if ended == math.inf:
        at = "at or before" if _begin_is_unknown(incident) else "at"
        return f"{names} {begin_phrase} {at} {time_of_day(began)}, because {causes}."
    is_estimate = incident.estimated or incident.pe_input.time_is_estimated
    return (f"{names} {duration_phrase} for {'about' if is_estimate else 'at least'} "
            f"{max(1, int(ended) - int(began))} s ({time_of_day(began)} to {time_of_day(ended)}), "
            f"because {causes}.")


def _main_outages(incident: Incident) -> list[Outage]:
    """Return the outages that the headline counts: those of the mail, if it was down."""
    # Leave out the outage of a later failback, for example when a node returns: it is a separate
    # one.
    until = min((cause.when for cause in incident.consequences
                 if cause.change.now in (ONLINE, None)),
                default=math.inf)
    first: list[Outage] = []
    for outage in sorted(incident.outages, key=lambda outage: outage.began):
        if outage.began <= until:
            first.append(outage)
            until = max(included.ended or math.inf for included in first)
    mail = _of_type(first, MAIL, incident)
    if not mail:
        return [outage for outage in first if outage.role != PROMOTED] or first
    # Without its database, the mail is down before Pacemaker restarts it.
    failed = {cause.change.key[-1] for cause in incident.causes if cause.change.key[0] == FAILURE}
    stores = _of_type(first, STORES, incident)
    return [*mail, *(outage for outage in stores if outage.resource in failed)]


def _of_type(outages: Sequence[Outage], types: tuple[str, ...], incident: Incident) -> list[Outage]:
    """Return the outages of the resources whose agent matches one of some patterns."""
    resources = incident.pe_input.resources
    return [outage for outage in outages
            if outage.resource in resources and matches(resources[outage.resource].type, types)]


def slowest_action(incident: Incident) -> TimedAction | None:
    """Return the longest recorded action during the outage that the headline reports."""
    outages = _main_outages(incident)
    if not outages:
        return None
    # An action after the last input of an outage without an end belongs to another incident.
    open_end = incident.ended + STOP_WINDOW
    return incident.slowest_action(min(outage.began for outage in outages),
                                   max(outage.ended or open_end for outage in outages))


def _describe_slowest(slowest: TimedAction) -> str:
    if slowest.action == "stonith":
        action = f"fencing of {slowest.node}"
    else:
        noun = _ACTION_NOUNS.get(slowest.action, slowest.action)
        action = f"{noun} of {slowest.resource} on {slowest.node}"
    return f"The slowest recorded action was the {action}: {slowest.seconds:.0f} s."


def _describe_stops(incident: Incident) -> str:
    """Describe the fencing of nodes, and the stops of clone instances and deleted resources."""
    return join_names([f"{verb} {name} on {node}" if name else f"fence {node}"
                       for verb, name, node in incident.actions
                       if verb in ("stop", "demote", "stonith")])


def _begin_is_unknown(incident: Incident) -> bool:
    return incident.causes[0].change.key == RESTART and not incident.estimated


def remarks(incident: Incident, losses: LossAnalyzer) -> list[str]:
    """Return the sentences that follow the headline."""
    sentences = [explain(cause, incident, losses).more for cause in incident.causes]
    if incident.duplicates:
        sentences.append(
            "Usual causes are a start outside the cluster (by hand, by an enabled unit or by "
            "/etc/fstab), and a split without fencing. If both nodes could write to the same data, "
            "check the data.")
    else:
        for cause in incident.causes:
            sentences += active_twice.presumed(incident.pe_input, cause.effects)
    if not all(cause.needed for cause in incident.causes):
        sentences.append("Not all of these causes were necessary.")
    sentences += [f"{resource} had been degraded on {node} since {time_of_day(since)}, for "
                  f"{max(1, incident.began - since)} s before the outage. Users may have been "
                  "affected during that time." for resource, node, since in incident.degraded]
    for resource, reason in incident.partial.items():
        sentences.append(f'{resource} came back only in part, so users may have waited longer: '
                         f'"{reason}".')
    for outage in incident.outages:
        mover = incident.pe_input.resources.get(outage.resource)
        if mover and mover.type == "address-command" and outage.is_on:
            sentences.append(
                "Clients may have waited longer, until the provider had moved the address: see "
                f"'journalctl -u mailha-address@{outage.resource}' on {outage.is_on}.")
    if slowest := slowest_action(incident):
        sentences.append(_describe_slowest(slowest))
    if any(outage.unrecorded for outage in incident.outages):
        sentences.append("The end of this outage is unknown: all nodes stopped before it was "
                         "saved, or the records of that time are missing.")
    return list(dict.fromkeys(filter(None, sentences)))


def _format_names(names: set[str], pe_input: SchedulerInput) -> str:
    """Return the names of resources as a list in words. A complete group is shown by its name."""
    tops: dict[str, set[str]] = {}
    for name, resource in pe_input.resources.items():
        tops.setdefault((*resource.containers, name)[0], set()).add(name)
    complete_groups = {top: members for top, members in tops.items() if members <= names}
    return join_names(sorted({*complete_groups, *names.difference(*complete_groups.values())}))


def timeline(incident: Incident, losses: LossAnalyzer) -> list[tuple[float, str]]:
    """Return the events that followed the cause, each with its time."""
    entries = [(float(cause.when), explain(cause, incident, losses).text)
               for cause in incident.consequences
               if not cause.change.key[-1].startswith(PROMOTION_SCORE_PREFIX)]
    for fencing in incident.fencing:
        verb = "fenced" if fencing.succeeded else "could not fence"
        text = f"counted {fencing.target} as fenced after its watchdog timeout" \
            if fencing.by_watchdog \
            else f"{verb} {fencing.target}" + f": {fencing.reason}" * bool(fencing.reason)
        entries.append((fencing.when, f"{fencing.by or 'the cluster'} {text}"))
    by_route: dict[tuple[str, str, str], list[Outage]] = {}
    for outage in incident.outages:
        if outage.ended:
            # Clones, and resources that start after a cluster restart, have not moved.
            resource = incident.pe_input.resources.get(outage.resource)
            is_restart = incident.causes[0].change.key == RESTART
            moved = not (is_restart or resource and resource.is_cloned)
            by_route.setdefault((outage.was_on if moved else "", outage.is_on, outage.role),
                                []).append(outage)
    for (old, new, role), moves in by_route.items():
        names = _format_names({outage.resource for outage in moves}, incident.pe_input)
        entries.append((max(outage.ended or 0 for outage in moves),
                        f"{names} was promoted on {new}" if role == PROMOTED
                        else f"{names} started again on {new}" if old in ("", new)
                        else f"{names} had moved from {old} to {new}"))
    return sorted(entries)


def _expiry(resource: str, node: str, pe_input: SchedulerInput) -> str:
    """Return when the failures of a resource expire, or "" if they never do."""
    configured = pe_input.resources.get(resource)
    _, last = fail_counts(pe_input.states[node]).get(resource, (0, 0))
    if not (configured and configured.failure_timeout and last):
        return ""
    until = time.localtime(last + configured.failure_timeout)
    return f"{time.strftime('%A, %H:%M:%S', until)} (failure-timeout)"


def open_items(now: SchedulerInput, fencings: Sequence[Fencing],
               last: Incident | None) -> Iterator[OpenItem]:
    """Yield the problems that remain in a cluster, each with the command to run.

    last: the newest incident.
    """
    fenced = {fencing.target for fencing in fencings
              if fencing.succeeded and fencing.when >= now.when}
    stopped, end = down_resources(now), now.when
    is_pair = is_mail_pair(now.cib)
    if last and last.inputs[-1] is now:
        stopped |= {outage.resource for outage in last.outages if not outage.ended}
        stopped |= last.affected("stop", "start")
        end = max(end, last.began)
    if now.lacks_quorum:
        stopped |= {name for name in services(now) - running_resources(now)
                    if not now.resources[name].is_cloned}
    for name, duplicate in active_twice.find(now).items():
        stopped.discard(name)
        yield OpenItem(name, f"{duplicate.text} when the records ended ({time_of_day(end)}). If "
                       "that is still so, stop it by hand where it does not belong, and run",
                       shlex.join(["crm_resource", "--refresh", "-r", name]))
    names = _format_names({name for name, resource in now.resources.items()
                           if name in stopped and not resource.is_stopped}, now)
    if names:
        # Recommend 'mailha status' only for mail, because it does not show other services.
        is_mail = is_pair and any(name in stopped and matches(resource.type, MAIL)
                                  for name, resource in now.resources.items())
        yield OpenItem(names,
                       f"{names} {'were' if ' and ' in names else 'was'} down at the end of the "
                       f"records ({time_of_day(end)}). To see the current state, run",
                       "mailha status" if is_mail else "crm_mon -1")
    if now.lacks_quorum:
        yield _no_quorum_item(now)
    for constraint in now.cib.section("constraints"):
        name, resource = constraint.get("id", ""), constraint.get("rsc", "")
        if name.startswith(("cli-prefer-", "cli-ban-")):
            phrase = "must stay on" if name.startswith("cli-prefer-") else "must not run on"
            yield OpenItem(resource, f"{resource} {phrase} {constraint.get('node', 'its node')}, "
                           f"because an administrator moved it ({name})",
                           shlex.join(["crm_resource", "--clear", "-r", resource]))
    for node, state in now.states.items():
        if membership(state) == LOST and node not in fenced and has_watchdog(now.cib, node):
            yield OpenItem(node, f"{node} is lost. Wait a minute: it counts as fenced after its "
                           "watchdog timeout. To see the current state, run",
                           "mailha status" if is_pair else "crm_mon -1")
        elif membership(state) == LOST and node not in fenced:
            yield OpenItem(node, f"{node} is lost, and no record shows that it was fenced. While "
                           "'crm_mon -1' shows it as UNCLEAN, its resources do not start "
                           "elsewhere. Verify that it has no power, and only then run",
                           TAKEOVER if is_pair
                           else shlex.join(["stonith_admin", "--confirm", node]))
        elif membership(state) not in (ONLINE, JOINING):
            yield OpenItem(node, f"{node} is not in the cluster, so it cannot take over")
        for resource in sorted(fail_counts(state)):
            until = _expiry(resource, node, now)
            yield OpenItem(resource,
                           f"{resource} has failed on {node}, and the failure counts until "
                           f"{until or 'it is cleaned up'}",
                           shlex.join(["crm_resource", "--cleanup", "-r", resource, "-N", node]),
                           passes=bool(until))
    for member in now.cib.nodes():
        if boolean(dict(member.attributes()).get("standby", "")):
            yield OpenItem(member.name, f"{member.name} is on standby, so it cannot take over",
                           shlex.join(["mailha", "maintenance", "off", member.name] if is_pair
                                      else ["crm_standby", "--node", member.name, "--delete"]))
    if now.in_maintenance:
        yield OpenItem("maintenance-mode",
                       "the cluster is in maintenance mode and monitors nothing",
                       "crm_attribute --name maintenance-mode --delete")


def _no_quorum_item(now: SchedulerInput) -> OpenItem:
    """Return the item for a cluster that is waiting for quorum, including how to end the wait."""
    names = [member.name for member in now.cib.nodes()]
    absent = [name for name in names if membership(now.states.get(name)) in (LOST, LEFT)]
    present = join_names([name for name in names if name not in absent])
    text = f"Nothing starts on {present} without quorum"
    if not absent:
        return OpenItem("quorum", f"{text}. To see the votes, run", "corosync-quorumtool")
    text += (f". These records do not show what runs on {join_names(absent)}: start the cluster "
             "there, or repair the network")
    if len(names) == 2 and membership(now.states.get(absent[0])) == LEFT:
        return OpenItem("quorum",
                        f"{text}. Only if you have verified that {absent[0]} has no power, "
                        f"let {present} continue alone", TAKEOVER if is_mail_pair(now.cib)
                        else "corosync-cmapctl -s quorum.cancel_wait_for_all u8 1")
    return OpenItem("quorum", text)
