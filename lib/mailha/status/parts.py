# SPDX-License-Identifier: GPL-2.0-or-later
"""The lines of the report. Each has a state and a text, derived from the cluster and findings."""

from __future__ import annotations

import time
from typing import Iterable, Sequence

from mailha.alerts import delivery
from mailha.check import disks, space, watchdog
from mailha.check.cluster import Situation
from mailha.check.flow import ENABLE_TIMER_COMMAND
from mailha.cluster import mirrors, quorum
from mailha.cluster.cib import all_resources
from mailha.cluster.devices import devices
from mailha.common.errors import join_names
from mailha.common.times import duration, when
from mailha.findings import catalog
from mailha.findings import finding as levels
from mailha.findings.effects import Takeover
from mailha.findings.finding import Finding
from mailha.findings.readiness import readiness
from mailha.flow.result import CRITICAL, MAX_AGE, OK, STATES, UNKNOWN, WARNING, ProbeResult
from mailha.node.space import Space
from mailha.services.clients import CLIENTS_AGENT
from mailha.site.model.mail_service import MailService, find_all
from mailha.site.model.model import ALERT_PROGRAM, SYNC
from mailha.site.records.history import Failover
from mailha.site.records.watch_settings import FILE as WATCH_FILE
from mailha.site.records.watch_settings import WatchSettings
from mailha.status import topics
from mailha.status.comparison import Comparison
from mailha.status.report import (ACTIVE, LOST, OFFLINE, STANDBY, CopyPart, DiskPart, FlowPart,
                                  MailPart, NodePart, Part, StatusReport, TimedPart, neutral)

_STATE_BY_LEVEL = {levels.CRITICAL: CRITICAL, levels.WARNING: WARNING, levels.NOTE: OK}


def _worst_finding(findings: Iterable[Finding], *kinds: catalog.Kind) -> Finding | None:
    """Return the worst finding of the given kinds, ignoring notes. The findings must be sorted."""
    return next((finding for finding in findings
                 if finding.kind in kinds and finding.level != levels.NOTE), None)


def mail(situation: Situation, service: MailService, findings: Sequence[Finding],
         now: float) -> MailPart:
    """Return the line that shows where the mail server is running, and since when."""
    node, since = service.node(situation.status), service.since(situation.status)
    part = MailPart(server=service.title, node=node, address=service.address, since=since)
    # Users do not notice a restart of these two, which follows each cleanup of the mail server.
    changing = [member.identifier for member in service.members
                if member.identifier in situation.status.changing
                and not (node and member.agent in (SYNC, CLIENTS_AGENT))]
    if changing:
        part.text = f"Pacemaker is starting or stopping {join_names(changing)}"
    elif node:
        part.state = OK
        part.text = f"{service.name} is running on {node}" + (
            service.address and f" at {service.address}") + (
            f", since {when(since, now)}" if since else "")
        members = {member.identifier for member in service.members}
        of_members = [finding for finding in findings if finding.resource in members]
        if degraded := _worst_finding(of_members, catalog.DEGRADED):
            part.state = WARNING
            part.text += f", but '{degraded.resource}' is degraded"
    elif any(map(topics.is_outage, findings)):
        part.state, part.text = CRITICAL, f"{service.name} is not running on any node"
    else:
        part.text = f"Pacemaker does not see {service.name} on any node"
    for buddy in _buddies(situation, service):
        place = buddy.node(situation.status)
        part.text += f"; {buddy.name} is {f'running on {place}' if place else 'not running'}"
    return part


def _buddies(situation: Situation, service: MailService) -> list[MailService]:
    services = find_all(situation.cib) if service.has_buddies else []
    return [other for other in services if other.server != service.server]


def flow(situation: Situation, service: MailService, probed: tuple[ProbeResult, float] | None,
         findings: Sequence[Finding] = ()) -> FlowPart:
    """Return the line that shows the result of the last probe, or why there is none."""
    node = service.node(situation.status)
    for address in situation.routed:
        if address.is_unreachable:      # the probe cannot see that: it reaches its own interface
            return FlowPart(CRITICAL, address.problem, probed[0].time if probed else None,
                            probed[0].tests if probed else [])
    if probed:
        result, age = probed
        state, text = result.verdict()
        for finding in findings:
            if finding.check == catalog.PORT_UNREACHABLE.name and state != CRITICAL:
                state, text = _STATE_BY_LEVEL[finding.level], finding.found
        if service.has_buddies:
            text = f"{service.name}: {text}"
        part = FlowPart(state, f"{text} (probed {duration(age)} ago)", result.time, result.tests,
                        result.queue_age)
        return part if part.has_delivered else neutral(part)
    if node is None:
        return FlowPart(text="not probed because the mail server is not running")
    if node != situation.here:
        return FlowPart(text=f"the result is available only on {node}: run 'mailha status' there")
    if not situation.facts[node].has_timer:
        return FlowPart(text=f"not probed; on both nodes: {ENABLE_TIMER_COMMAND}")
    return FlowPart(text="no recent probe; 'mailha status --probe' runs one")


def takeover(situation: Situation, service: MailService, findings: Sequence[Finding],
             compared: Comparison | None) -> Part:
    """Return the line that shows whether another node could take over, and if not, why."""
    active = service.node(situation.status)
    others = [node for node in situation.status.online if node != active]
    by_node = {node: readiness(findings, node) for node in others}
    best = min(by_node.values(), key=lambda ready: ready.verdict, default=readiness(findings, None))
    if best.verdict is Takeover.IMPOSSIBLE:
        obstacle = best.takeover[0]
        return Part(_STATE_BY_LEVEL[obstacle.level], f"not possible: {obstacle.found}")
    if not others:
        return Part(WARNING, "not possible: the cluster has no other node")
    if best.verdict is Takeover.DOUBTFUL:
        doubt = best.takeover[0]
        return Part(CRITICAL if doubt.level == levels.CRITICAL else WARNING,
                    f"in doubt: {doubt.found}")
    if active is None:
        return Part(text="unknown because the mail server is not running")
    names = " or ".join(node for node in others if not by_node[node].takeover)
    prediction = f"Pacemaker would start the mail service on {names}"
    if compared is None:
        return Part(text=f"{prediction}; the nodes have not been compared yet")
    if compared.unknown:
        return Part(text=f"{prediction}; this could not be checked: {compared.unknown[0]}")
    if not set(others) <= set(compared.nodes):
        return neutral(Part(OK, f"{names} can take over, as far as Pacemaker can tell"))
    return Part(OK, f"{names} can take over")


def nodes(situation: Situation, service: MailService) -> list[NodePart]:
    """Return each node with its role."""
    status = situation.status

    def describe(name: str) -> NodePart:
        if name in status.lost:
            return NodePart(CRITICAL, "not responding, and not fenced", name, LOST)
        if name not in status.online:
            return NodePart(WARNING, "powered off, or the cluster is stopped on it", name, OFFLINE)
        role = ACTIVE if name == service.node(status) else STANDBY
        if name in status.standby:
            return NodePart(WARNING, "not allowed to run services (Pacemaker standby mode)", name,
                            role)
        if name not in status.watched:
            return NodePart(WARNING, "in maintenance", name, role)
        return NodePart(OK, "running the mail service" if role == ACTIVE else "online", name, role)

    return [describe(name) for name in status.nodes]


def disk(spaces: Sequence[Space], findings: Sequence[Finding]) -> DiskPart:
    """Return the line for mail disk usage, or the finding if a disk is damaged or at risk."""
    if not spaces:
        return DiskPart(text="not mounted on this node")
    of_space = (catalog.DISK_SPACE, catalog.DISK_FULL)
    worst = _worst_finding(findings, *of_space, catalog.DISK_ERRORS, catalog.DISK_MOUNTED)
    text = worst.found if worst and worst.kind not in of_space \
        else "; ".join(map(space.describe, spaces))
    # The screen has room for only a few findings, and a full system disk causes many.
    if own := _worst_finding(findings, catalog.OWN_DISK_SPACE):
        text += f"; {own.found}"
        worst = worst or own
    return DiskPart(_STATE_BY_LEVEL[worst.level] if worst else OK, text, list(spaces))


def copy(situation: Situation) -> CopyPart:
    """Return the line that shows whether DRBD has a second copy."""
    if not any(resource.agent == mirrors.AGENT for resource in all_resources(situation.cib)):
        return neutral(CopyPart(OK, "not needed: the nodes share the disk"))
    states = situation.facts[situation.here].mirrors
    for name, problem in states.items():
        if problem:
            node = disks.diskless_node(situation, name)
            return CopyPart(WARNING, f"DRBD: {problem}{node and f' on {node}'}", is_mirrored=True)
    return CopyPart(OK, "DRBD: both copies are up to date", is_mirrored=True) if states \
        else CopyPart(text="DRBD is not running on this node", is_mirrored=True)


def fencing(situation: Situation, findings: Sequence[Finding]) -> Part:
    """Return the line that shows whether each node can be fenced, according to Pacemaker."""
    worst = next((finding for finding in findings if finding.level != levels.NOTE
                  and finding.kind.topic in (catalog.FENCING, catalog.WITNESS)), None)
    if worst:
        return Part(_STATE_BY_LEVEL[worst.level], worst.found)
    if situation.status.lost:
        return Part(WARNING, f"{situation.status.lost[0]} has not been fenced yet")
    if situation.fencing.reason:
        return Part(WARNING, situation.fencing.reason)
    if not situation.fencing.nodes and situation.facts[situation.here].unknown:
        return Part()
    agents = sorted({device.agent for device in devices(situation.cib).values()})
    if watchdog.is_diskless(situation.cib):
        agents.append("watchdog")
    return Part(OK, f"ready: {', '.join(agents) or 'watchdog'}{_witness_text(situation)}")


def _witness_text(situation: Situation) -> str:
    """Return the text to append to the fencing line if the cluster has a witness."""
    ballot = situation.ballot
    if ballot is None or not situation.votes.device_votes:
        return ""
    if ballot.witness_problem:
        return f"; {ballot.witness_problem}"
    host = quorum.settings(situation.corosync)[0].get("quorum.device.net.host", "")
    return f"; the witness {host} is voting" \
        + ": do not restart it or corosync-qdevice while a node is off" * ballot.needs_witness


def certificate(compared: Comparison | None, probed: tuple[ProbeResult, float] | None,
                findings: Sequence[Finding], now: float) -> TimedPart:
    """Return the line that shows the earliest expiry of a certificate, in a file or at a port."""
    expiries = list(compared.certificates.values()) if compared else []
    if probed:
        expiries += [presented.expiry for presented in probed[0].certificates]
    if not expiries:
        return neutral(TimedPart(OK, "none found")) if compared else TimedPart(text="not read yet")
    expiry = min(expiries)
    worst = _worst_finding(findings, catalog.CERTIFICATE)
    if worst:
        return TimedPart(_STATE_BY_LEVEL[worst.level], worst.found, expiry)
    day = time.strftime("%Y-%m-%d", time.gmtime(expiry))
    if expiry <= now:       # the administrator ignores that finding
        return neutral(TimedPart(OK, f"expired on {day}", expiry))
    return TimedPart(OK, f"valid until {day}", expiry)


def alerts(report: StatusReport, settings: WatchSettings, last_run: float,
           situation: Situation | None) -> Part:
    """Return the line that shows where alerts go.

    If this node sends none, the state is unknown, because a monitoring system may be sending them.

    last_run: when this node's timer last decided about alerts; 0 if it has not done so.
    """
    if settings.has_alerts:
        return _configured_alerts(report, settings, last_run, situation)
    if invalid := _worst_finding(report.findings, catalog.WATCH_SETTINGS):
        return Part(WARNING, invalid.found)
    if situation and any(alert.get("path") == ALERT_PROGRAM
                         for alert in situation.cib.section("alerts")):
        return Part(text="only for Pacemaker events, and only through the mail queue; "
                    f"set alert-to and alert-relay in {WATCH_FILE}")
    return Part(text=f"none are sent; set alert-to and alert-relay in {WATCH_FILE}")


def _configured_alerts(report: StatusReport, settings: WatchSettings, last_run: float,
                       situation: Situation | None) -> Part:
    if stopped := _worst_finding(report.findings, catalog.PROBE_OLD):
        return Part(WARNING, stopped.found)
    silence = abs(report.time - last_run)
    if situation and not situation.facts[situation.here].has_timer:
        return Part(text=f"none are sent; on both nodes: {ENABLE_TIMER_COMMAND}")
    if not last_run:
        return Part(text=f"the timer on {report.node} has not run yet")
    if silence > MAX_AGE:
        return Part(text=f"the timer on {report.node} has not run for {duration(silence)}; "
                    "'systemctl status mailha-watch.timer' shows why")
    worst = _worst_finding(report.findings, catalog.ALERT_FAILED, catalog.WATCH_SETTINGS,
                           catalog.WATCH_DIFFERS, catalog.NOT_PROBED)
    return Part(WARNING, worst.found) if worst else Part(OK, delivery.describe(settings))


def last_failover(recorded: Iterable[Failover | None], now: float) -> TimedPart:
    """Return the latest of the failovers that the nodes have recorded."""
    last = max(filter(None, recorded), default=None)
    if last is None:
        return neutral(TimedPart(OK, "none recorded"))
    return TimedPart(OK, f"{when(last.time, now)}, to {last.target} after a failure on "
                     f"{last.source}", last.time)


def last_drill(recorded: Iterable[float | None], now: float) -> TimedPart:
    """Return the latest of the drills that the nodes have recorded."""
    last = max(filter(None, recorded), default=None)
    return TimedPart(OK, when(last, now), last) if last \
        else neutral(TimedPart(OK, "none recorded; 'mailha drill' tests a failover"))


def describe_mail_flow(report: StatusReport) -> str:
    """Describe what is known to work. Only a test message proves that mail is delivered."""
    if report.flow.state != OK:
        return f"{report.mail.server} is running"
    return "mail flows" if report.flow.has_delivered else "mail is accepted"


def conclude(report: StatusReport) -> None:
    """Set the state and the summary of a report from its findings and parts."""
    report.findings.sort(key=topics.order)
    serious = [finding for finding in report.findings if topics.severity(finding)]
    essential_parts = [report.mail, report.flow, report.takeover, *report.hardware]
    report.is_mail_down = any(map(topics.is_outage, serious))
    report.state = min((*(_STATE_BY_LEVEL[finding.level] for finding in serious),
                        *(part.state for part in essential_parts),
                        *[CRITICAL] * report.is_mail_down, *[UNKNOWN] * bool(report.unknown)),
                       key=STATES.index)
    if serious:
        text = topics.headline(serious[0])
    elif report.state == OK:
        text = f"{describe_mail_flow(report)}, and {report.takeover.text}"
    elif report.mail.state != OK:
        text = report.mail.text
    elif report.flow.state == UNKNOWN:
        text = "it is unknown whether mail flows"
    elif report.flow.state != OK:
        text = report.flow.text
    elif report.takeover.state == WARNING:
        text = f"a failover is {report.takeover.text}"
    else:
        text = f"{describe_mail_flow(report)}; some other checks are inconclusive"
    # Do not capitalise the name of a node, a unit or a mailbox.
    word = text.partition(" ")[0]
    is_name = "." in word or word in (report.node, *(node.name for node in report.nodes))
    report.summary = f"{text if is_name else text[0].upper() + text[1:]}."
