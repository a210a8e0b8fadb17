# SPDX-License-Identifier: GPL-2.0-or-later
"""What people read of an incident: the service first, then the cause, then what is left to do."""

from __future__ import annotations

import math
import re
import shlex
import time
from typing import Iterator, NamedTuple, Sequence

from mailha.cluster.cib import INFINITY, boolean
from mailha.cluster.devices import has_watchdog
from mailha.cluster.mail_pair import is_mail_pair
from mailha.cluster.status import COMING, DEAF, LEFT, LOST, ONLINE, fail_counts, membership
from mailha.common.errors import listed
from mailha.prove.agent_traits import MAIL, PING, PINGD, matches
from mailha.why.causes import RESTART, TIME, Cause
from mailha.why.changes import (ATTRIBUTE, CONFIGURATION, FAILURE, HISTORY, PROMOTION, QUORUM,
                                SHUTDOWN, Change)
from mailha.why.fencings import Fencing
from mailha.why.incidents import UNKNOWN, Incident, staying_nodes
from mailha.why.inputs import Recorded
from mailha.why.node_losses import Deaths, Explanation
from mailha.why.outages import PROMOTED, Outage, down, running, services
from mailha.why.record import clock

SECRET = re.compile(r"pass|secret|token|key|community", re.IGNORECASE)
"""The names of parameters whose values nobody is shown."""

TAKEOVER = "mailha takeover"

AT_ONCE = 10
"""Seconds until the cluster has noticed that somebody switched a node off."""

_CODES = {"0": "ran where it should not", "1": "reported an error", "7": "was not running any more",
          "2": "found its parameters wrong", "5": "was not installed", "6": "was not configured",
          "8": "was promoted where it should not be", "9": "failed while promoted"}

_VERBS = {"start": "did not start", "stop": "did not stop", "promote": "could not be promoted",
          "demote": "could not be demoted"}

_KINDS = {"primitive": "resource", "rsc_location": "location constraint", "rsc_order": "order",
          "rsc_colocation": "colocation", "op": "operation"}


class Left(NamedTuple):
    """Something that is left to do. about: the node or resource. command: "" if there is none.

    passes: whether the cluster does it by itself.
    """

    about: str
    text: str
    command: str = ""
    passes: bool = False


def because(cause: Cause, incident: Incident, deaths: Deaths) -> Explanation:
    """Return a cause in words."""
    change, recorded = cause.change, incident.recorded
    kind, node, name = (*change.key, "", "")[:3]
    if change.key == TIME:
        return Explanation("time", change.now)
    if change.key == UNKNOWN:
        return Explanation("unknown", "of something unknown", "The record of that moment is "
                           "missing: Pacemaker has deleted it, or it lies on another node.")
    if change.key == RESTART:
        nodes = staying_nodes(change.was)
        if nodes:
            return deaths.explain_restart(nodes, change.was.when, change.now.when)
        return Explanation("shutdown", "the cluster was started again after a shutdown")
    if change.key == QUORUM:
        return Explanation("quorum", f"the cluster {'got' if change.now else 'lost'} quorum")
    if kind == CONFIGURATION:
        return Explanation(CONFIGURATION, _setting(change, recorded), _who(recorded))
    if kind == FAILURE:
        return _failure(change, incident)
    if kind == HISTORY:
        return Explanation("history-lost", f"Pacemaker had to find out anew what runs on {node}",
                           "It was started again there, or somebody refreshed the resources.")
    if change.now == ONLINE or name == SHUTDOWN and not change.now:
        return Explanation("node-back", f"{node} came back")
    if kind == ATTRIBUTE and name != SHUTDOWN:
        return _attribute(node, name, change, recorded)
    hand = next((each for each in incident.fencing if each.target == node and each.by_hand
                 and each.when < cause.when + AT_ONCE), None)
    if hand:            # who confirms that a lost node is off comes later
        return Explanation("fenced-by-hand", f"somebody switched {node} off",
                           f"That was stonith_admin on {hand.origin}, at {clock(hand.when)}.")
    if change.now == DEAF:
        return Explanation("pacemaker-died", f"Pacemaker died on {node}", "Corosync still answered "
                           f"there. See 'journalctl -u pacemaker' on {node}.")
    if change.now != LOST and not any(each.target == node for each in incident.fencing):
        return Explanation("shutdown", f"{node} was shut down, or Pacemaker was stopped there")
    if change.now == LEFT:
        return Explanation("unknown", f"{node} was switched off for a reason that these records do "
                           "not show", "See 'journalctl -u pacemaker' of that minute on all nodes.")
    return incident.death(node, cause.when, deaths)


def _attribute(node: str, name: str, change: Change, recorded: Recorded) -> Explanation:
    """Say what a transient attribute of a node tells."""
    if name.startswith(PROMOTION):
        return Explanation("promotion", f"the promotion score of {name[len(PROMOTION):]} on {node} "
                           f"changed from {change.was or 'nothing'} to {change.now or 'nothing'}")
    if name == "terminate" and boolean(change.now or ""):
        return Explanation("fenced-by-hand", f"somebody wanted {node} to be switched off",
                           "That was the attribute terminate, as 'crm node fence' sets it.")
    if name not in {each.value("name") or PINGD for each in recorded.resources.values()
                    if each.type in PING}:
        return Explanation("attribute", f"the attribute {name} of {node} changed" + (
            "" if SECRET.search(name) else f" from {change.was} to {change.now}"))
    was, now = (int(each) if each and each.isdigit() else 0 for each in (change.was, change.now))
    if now > was:
        return Explanation("connectivity", f"{node} reached its ping hosts again")
    what = "reached fewer of its ping hosts" if now else "no longer reached its ping hosts"
    return Explanation("connectivity", f"{node} {what}", "The network had been gone for some time "
                       "before: the cluster waits (dampen).")


def _failure(change: Change, incident: Incident) -> Explanation:
    """Say how a resource failed, and whether it may stay."""
    (_, node, resource), failed = change.key, change.now
    if not failed:
        return Explanation("cleanup", f"the failure of {resource} on {node} was forgotten",
                           "Somebody cleaned it up, or its failure-timeout was over.")
    text = f"{resource} {_VERBS.get(failed.operation, f'failed to {failed.operation}')} on {node}"
    if failed.operation == "monitor":
        text = f"{resource} {_CODES.get(failed.code, f'said {failed.code}')} on {node}"
    if failed.timed_out:
        text = f"the {failed.operation} of {resource} timed out on {node}"
    elif failed.reason:
        text += f': "{failed.reason}"'
    count, _ = fail_counts(incident.recorded.states[node]).get(resource, (0, 0))
    known = incident.recorded.resources.get(resource)
    more = "" if not incident.unwatched else \
        f"It may have died in maintenance mode, which ended at {clock(incident.unwatched)}. "
    if count == INFINITY:
        more += (f"{resource} may not start on {node} again until "
                 f"{_forgotten(resource, node, incident.recorded) or 'its failure is cleaned up'}.")
    elif known and 0 < known.migration_threshold <= count:
        more += (f"That was failure {count} of {known.migration_threshold} (migration-threshold), "
                 "so it had to move.")
    return Explanation(FAILURE, text, more.rstrip())


def _setting(change: Change, recorded: Recorded) -> str:
    """Say what was changed in the configuration."""
    (_, tag, identifier), was, now, places = change
    one = now or was
    owner = next((step.split("'")[1] for step in reversed(places[0]) if step.startswith(
        ("primitive[", "group[", "clone[", "master[", "bundle[", "node["))), "")
    owner = {each.identifier: each.name for each in recorded.cib.nodes()}.get(owner, owner)
    name, value = one.get("name", ""), one.get("value", "")
    if identifier.startswith("cli-prefer-") and now and "node" not in one \
            and is_mail_pair(recorded.cib):
        # Its node is in a rule with a lifetime, as the commands of mailha write it.
        return f"{one.get('rsc') or identifier} was moved by a switchover"
    if identifier.startswith(("cli-prefer-", "cli-ban-")):
        verb = "allowed to run anywhere again" if not now else \
            f"{'moved to' if 'prefer' in identifier else 'banned from'} {one.get('node', 'a node')}"
        return f"{one.get('rsc') or identifier} was {verb} by hand"
    if tag != "nvpair":
        verb = "added" if not was else "changed" if now else "deleted"
        return f"the {_KINDS.get(tag, tag)} {identifier} was {verb}"
    if name == "standby":
        return f"{owner} was {'put on' if now and boolean(value) else 'taken out of'} standby"
    if name == "target-role" and now:
        verb = "stopped" if value.lower() == "stopped" else "started"
        return f"{owner or 'everything'} was {verb} by hand"
    return (f"{name}{' of ' * bool(owner)}{owner} was "
            + ("deleted" if not now else "changed" if was else "set")
            + ("" if not now or SECRET.search(name) else f" to {value}"))


def _who(recorded: Recorded) -> str:
    """Say who has changed the configuration last.

    Pacemaker 2.1.7 to 3.0.1 write the user's name where the program's belongs.
    """
    user, client, node = (recorded.root.get(f"update-{name}", "")
                          for name in ("user", "client", "origin"))
    program = {"cibadmin": " with crm or pcs", "": "", user: ""}.get(client, f" with {client}")
    return f"That was {user or 'somebody'}{program} on {node}." if node else ""


def sentence(incident: Incident, deaths: Deaths) -> str:
    """Return the first sentence: what was away, for how long, and why."""
    causes = listed(list(dict.fromkeys(
        because(each, incident, deaths).text for each in incident.causes)))
    # What moves back later, as when a node returns, is another short one.
    until = min((each.when for each in incident.then if each.change.now in (ONLINE, None)),
                default=math.inf)
    resources = incident.recorded.resources
    away: list[Outage] = []
    for outage in sorted(incident.away, key=lambda each: each.began):
        if outage.began <= until:
            away.append(outage)
            until = max(each.ended or math.inf for each in away)
    if not away:
        for verb, words in (("stop", "stop"), ("demote", "be demoted"), ("start", "start"),
                            ("promote", "be promoted")):
            concerned = incident.concerned(verb)
            if concerned:
                return (f"{_groups(concerned, incident.recorded)} had to {words} at "
                        f"{clock(incident.began)}, because {causes}.")
        if incident.hurt:
            return f"The cluster started at {clock(incident.recorded.when)}, after {causes}."
        return f"Nothing was interrupted at {clock(incident.began)}, when {causes}."
    mail = [each for each in away if each.resource in resources
            and matches(resources[each.resource].type, MAIL)]
    away = mail or [each for each in away if each.role != PROMOTED] or away
    names = "Mail" if mail else _groups({each.resource for each in away}, incident.recorded)
    if away[0].role == PROMOTED:
        went, was = "lost the promoted instance", "had no promoted instance"
    else:
        went, was = "went down", "were away" if " and " in names else "was away"
    began, ended = min(each.began for each in away), max(each.ended or math.inf for each in away)
    if ended == math.inf:
        at = "at or before" if _begin_is_unknown(incident) else "at"
        return f"{names} {went} {at} {clock(began)}, because {causes}."
    vague = incident.estimated or incident.recorded.time_is_estimated
    return (f"{names} {was} for {'about' if vague else 'at least'} "
            f"{max(1, int(ended) - int(began))} s ({clock(began)} to {clock(ended)}), because "
            f"{causes}.")


def _begin_is_unknown(incident: Incident) -> bool:
    return incident.causes[0].change.key == RESTART and not incident.estimated


def remarks(incident: Incident, deaths: Deaths) -> list[str]:
    """Return the sentences that follow the first one."""
    found = [because(cause, incident, deaths).more for cause in incident.causes]
    if not all(cause.needed for cause in incident.causes):
        found.append("Not all of these were needed for it.")
    found += [f"{resource} had been degraded on {node} since {clock(since)}, for "
              f"{max(1, incident.began - since)} s before: users may have been affected that long."
              for resource, node, since in incident.degraded]
    if any(outage.unrecorded for outage in incident.away):
        found.append("The end of this outage is unknown: all nodes stopped before it was saved.")
    return list(dict.fromkeys(filter(None, found)))


def _groups(names: set[str], recorded: Recorded) -> str:
    """Name groups of which all resources are named, and the other resources."""
    tops: dict[str, set[str]] = {}
    for name, resource in recorded.resources.items():
        tops.setdefault((*resource.containers, name)[0], set()).add(name)
    whole = {top: members for top, members in tops.items() if members <= names}
    return listed(sorted({*whole, *names.difference(*whole.values())}))


def course(incident: Incident, deaths: Deaths) -> list[tuple[float, str]]:
    """Return what happened then, each with its time."""
    found = [(float(cause.when), because(cause, incident, deaths).text) for cause in incident.then
             if not cause.change.key[-1].startswith(PROMOTION)]
    for fencing in incident.fencing:
        verb = "switched" if fencing.succeeded else "could not switch"
        what = f"counted {fencing.target} as off: the time of its watchdog was over" \
            if fencing.by_watchdog \
            else f"{verb} {fencing.target} off" + f": {fencing.reason}" * bool(fencing.reason)
        found.append((fencing.when, f"{fencing.by or 'the cluster'} {what}"))
    places: dict[tuple[str, str, str], list[Outage]] = {}
    for outage in incident.away:
        if outage.ended:
            # Neither a clone nor what starts after a restart has come from another node.
            resource = incident.recorded.resources.get(outage.resource)
            moved = not (incident.recorded.restarted or resource and resource.is_cloned)
            places.setdefault((outage.was_on if moved else "", outage.is_on, outage.role),
                              []).append(outage)
    for (old, new, role), moves in places.items():
        names = _groups({each.resource for each in moves}, incident.recorded)
        found.append((max(each.ended or 0 for each in moves),
                      f"{names} was promoted on {new}" if role == PROMOTED
                      else f"{names} started again on {new}" if old in ("", new)
                      else f"{names} had moved from {old} to {new}"))
    return sorted(found)


def _forgotten(resource: str, node: str, recorded: Recorded) -> str:
    """Say when the cluster forgets the failures of a resource by itself; "" if it does not."""
    known = recorded.resources.get(resource)
    _, last = fail_counts(recorded.states[node]).get(resource, (0, 0))
    if not (known and known.failure_timeout and last):
        return ""
    until = time.localtime(last + known.failure_timeout)
    return f"{time.strftime('%A, %H:%M:%S', until)} (failure-timeout)"


def left(now: Recorded, fencings: Sequence[Fencing], last: Incident | None) -> Iterator[Left]:
    """Yield what is left to do in a cluster, with the command for it.

    last: the last incident of all.
    """
    off = {each.target for each in fencings if each.succeeded and each.when >= now.when}
    stopped, end = down(now), now.when
    is_pair = is_mail_pair(now.cib)
    if last and last.inputs[-1] is now:
        stopped |= {each.resource for each in last.away if not each.ended}
        stopped |= last.concerned("stop", "start")
        end = max(end, last.began)
    if now.lacks_quorum:
        stopped |= {name for name in services(now) - running(now)
                    if not now.resources[name].is_cloned}
    names = _groups({name for name, each in now.resources.items()
                     if name in stopped and not each.is_stopped}, now)
    if names:
        # 'mailha status' does not show other services of the same cluster.
        is_mail = is_pair and any(name in stopped and matches(resource.type, MAIL)
                                  for name, resource in now.resources.items())
        yield Left(names, f"{names} {'were' if ' and ' in names else 'was'} down when the records "
                   f"end, at {clock(end)}. This shows what runs now",
                   "mailha status" if is_mail else "crm_mon -1")
    if now.lacks_quorum:
        yield _without_quorum(now)
    for constraint in now.cib.section("constraints"):
        name, resource = constraint.get("id", ""), constraint.get("rsc", "")
        if name.startswith(("cli-prefer-", "cli-ban-")):
            what = "has to stay on" if name.startswith("cli-prefer-") else "may not run on"
            yield Left(resource, f"{resource} {what} {constraint.get('node', 'its node')}, since "
                       f"an administrator moved it ({name})",
                       shlex.join(["crm_resource", "--clear", "-r", resource]))
    for node, state in now.states.items():
        if membership(state) == LOST and node not in off and has_watchdog(now.cib, node):
            yield Left(node, f"{node} is lost. Wait a minute: it counts as off when the time of "
                       "its watchdog is over. This shows how far that is",
                       "mailha status" if is_pair else "crm_mon -1")
        elif membership(state) == LOST and node not in off:
            yield Left(node, f"{node} is lost, and no record says that it was switched off. While "
                       "'crm_mon -1' shows it as UNCLEAN, nothing that ran there starts elsewhere: "
                       "go and see that it has no power. Only then",
                       TAKEOVER if is_pair else shlex.join(["stonith_admin", "--confirm", node]))
        elif membership(state) not in (ONLINE, COMING):
            yield Left(node, f"{node} is not in the cluster: nothing can take over there")
        for resource in sorted(fail_counts(state)):
            until = _forgotten(resource, node, now)
            yield Left(resource, f"{resource} has failed on {node}, which counts until "
                       f"{until or 'it is cleaned up'}",
                       shlex.join(["crm_resource", "--cleanup", "-r", resource, "-N", node]),
                       passes=bool(until))
    for member in now.cib.nodes():
        if boolean(dict(member.attributes()).get("standby", "")):
            yield Left(member.name, f"{member.name} is on standby: nothing can take over there",
                       shlex.join(["mailha", "maintenance", "off", member.name] if is_pair
                                  else ["crm_standby", "--node", member.name, "--delete"]))
    if now.in_maintenance:
        yield Left("maintenance-mode", "the cluster is in maintenance mode: nothing is watched",
                   "crm_attribute --name maintenance-mode --delete")


def _without_quorum(now: Recorded) -> Left:
    """Say that the cluster waits for other nodes, and how that ends."""
    names = [member.name for member in now.cib.nodes()]
    absent = [name for name in names if membership(now.states.get(name)) in (LOST, LEFT)]
    present = listed([name for name in names if name not in absent])
    text = f"Nothing starts on {present} without quorum"
    if not absent:
        return Left("quorum", f"{text}. This shows the votes", "corosync-quorumtool")
    text += (f". These records do not show what runs on {listed(absent)}: start the cluster there, "
             "or repair the network")
    if len(names) == 2 and membership(now.states.get(absent[0])) == LEFT:
        return Left("quorum", f"{text}. Only if you have seen that {absent[0]} has no power, let "
                    f"{present} go on alone", TAKEOVER if is_mail_pair(now.cib)
                    else "corosync-cmapctl -s quorum.cancel_wait_for_all u8 1")
    return Left("quorum", text)
