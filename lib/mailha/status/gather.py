# SPDX-License-Identifier: GPL-2.0-or-later
"""Build the report on this node, from Pacemaker's state and the results of mailha-watch.timer.

That timer records the last mail flow probe and the last comparison of the nodes. The report thus
needs no connection to a mail server and no login, and takes a fraction of a second.
"""

from __future__ import annotations

import contextlib
import os
from typing import NamedTuple

from mailha.alerts import notices
from mailha.check import disks, flow, next_start, safety, services, space, watch_settings
from mailha.check.cluster import Situation
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, WARNING, Finding
from mailha.flow.result import OK
from mailha.flow.result import read as read_probe
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.site.model.mail_service import MailService
from mailha.site.observe import reach
from mailha.site.records import history, schedule, spare
from mailha.site.records.watch_settings import WatchSettings
from mailha.status import (backups, comparison, failovers, hardware, parts, served, spares, timers,
                           topics)
from mailha.status.report import StatusReport
from mailha.status.topics import GRACE_PERIOD
from mailha.why.record import parse_time


class View(NamedTuple):
    """The cluster and its mail service as this node sees them."""

    situation: Situation
    service: MailService

    @property
    def active(self) -> str | None:
        """The active node."""
        return self.service.node(self.situation.status)

    @property
    def is_serving(self) -> bool:
        """True if this is the active node, and no mail resource is starting or stopping."""
        return self.active == self.situation.here \
            and not self.service.is_changing(self.situation.status)

    @property
    def layout(self) -> str:
        """See comparison.layout()."""
        return comparison.layout(self.service, self.situation.status)

    def fencings(self) -> list[tuple[float, str]]:
        """Return (time, node) for the last fencing of each node, most recent first."""
        return sorted(((parse_time(when), node)
                       for node, when in self.situation.status.fenced.items()),
                      reverse=True)


def read_view(machine: Machine) -> View | Finding:
    """Return this node's view of the cluster, or a finding that explains why it is unavailable.

    Raises errors.Failed if the cluster has no mail server.
    """
    try:
        situation = safety.read_situation(machine)
    except errors.MailhaError as error:
        node = os.uname().nodename.partition(".")[0]
        if not safety.is_pacemaker_active(machine):
            return safety.outside_cluster(machine, node)[0]
        return Finding(catalog.NO_CLUSTER, CRITICAL,
                       f"Pacemaker is not responding on {node}: {error.reason}",
                       "This node is not monitoring the mail service, and cannot take over.",
                       "'journalctl -u pacemaker -u corosync' shows why", node)
    if situation.service is None:
        raise errors.Failed(
            "this cluster has no mail server",
            remedy="load its example or run 'mailha setup'; 'mailha check' works on any cluster")
    if situation.here not in situation.status.online:
        # Until the node has joined, crm_mon shows all nodes as lost and no running mail server.
        # Do not report that as an outage.
        return Finding(catalog.NO_CLUSTER, WARNING,
                       f"{situation.here} has not joined the cluster yet",
                       "It cannot take over, and does not know which node is active.",
                       "wait a minute; if that does not help, see "
                       "'journalctl -u pacemaker -u corosync'", situation.here)
    return View(situation, situation.service)


def refresh(machine: Machine, view: View, settings: WatchSettings, *, by_hand: bool) -> None:
    """Check mail flow, and compare the nodes if a comparison is due. Raises errors.Failed."""
    # Most calls of `mailha status` do not probe, and imports take most of their time.
    from mailha.flow import probe

    probe.run(machine, view.service, settings, by_hand=by_hand)
    _record_serving(machine)
    last = comparison.read(machine)
    situation = view.situation
    lacks_disk = any(disks.diskless_node(situation, name)
                     for name in situation.facts[situation.here].mirrors)
    if by_hand or last is None or last.is_due(machine.clock.wall(), view.layout, settings.ignored) \
            or lacks_disk or reach.has_failed_since(machine, last.time):
        comparison.run(machine, view.service)


def _record_serving(machine: Machine) -> None:
    probed = read_probe(machine)
    if probed and probed.verdict()[0] == OK:
        with contextlib.suppress(errors.Failed):        # the node's own disk may be full
            documents.write(machine, history.SERVED, history.Served(probed.time))


def report(machine: Machine, view: View | Finding, settings: WatchSettings) -> StatusReport:
    """Return the report of this node."""
    now = machine.clock.wall()
    if isinstance(view, Finding):
        result = StatusReport(view.node, now, findings=[view])
    else:
        result = _cluster_report(machine, view, settings, now)
    own_notice = notices.read(machine).get(result.node) if settings.has_alerts else None
    record = notices.own_record(machine, own_notice)
    of_timers = [finding for finding in timers.findings(record, result.node, now)
                 if finding.kind is catalog.ALERT_FAILED or finding.check not in settings.ignored]
    result.findings = [*of_timers, *result.findings]
    result.alerts = parts.alerts(result, settings, record.time,
                                 None if isinstance(view, Finding) else view.situation)
    parts.conclude(result)
    return result


def add_hardware(machine: Machine, view: View, result: StatusReport,
                 settings: WatchSettings) -> None:
    """Add the state of the hardware, as the BMCs report it."""
    result.hardware = hardware.read(machine, view.situation.cib, view.situation.status.nodes)
    result.findings += [finding for finding in hardware.findings(result.hardware)
                        if finding.check not in settings.ignored]
    parts.conclude(result)


def _cluster_report(machine: Machine, view: View, settings: WatchSettings, now: float
                    ) -> StatusReport:
    situation, service = view
    facts = situation.facts[situation.here]
    last = comparison.read(machine)
    compared = last if last and last.is_current(now, view.layout) else None
    failovers.record(machine, service, situation.status)
    if not compared or len(compared.nodes) < len(situation.status.nodes):
        history.share(machine)      # the other node may have died since the timer's last run
    watch_facts = watch_settings.collect(machine)
    read_now = (catalog.WATCH_SETTINGS, catalog.OWN_DISK_SPACE)
    recorded = [finding for finding in (compared.findings if compared else ())
                if finding.node != situation.here or finding.kind not in read_now]
    current = safety.cluster_findings(situation)
    if any(finding.kind is catalog.MIRROR_BEHIND for finding in recorded):
        # Only the comparison knows whether the standby's disk is dead.
        current = [finding for finding in current if finding.kind is not catalog.MIRROR_BEHIND]
    last_backup = backups.part(
        [watch_facts.backup, last.backup if last else None],
        backups.known_since(situation, service, compared), settings.ignored, now)
    spare_line, of_spare = spares.describe(
        spare.read(situation.cib), history.read(machine).spare, settings.ignored, now)
    findings = [finding for finding in dict.fromkeys([
        *services.find_restart_after_failure(situation, service, now, GRACE_PERIOD),
        *current, *watch_settings.find_problems({situation.here: watch_facts}), *recorded,
        *space.local_disk_findings({situation.here: facts.own_space}),
        *backups.findings(last_backup), *of_spare,
        *served.findings(schedule.read(situation.cib), history.last_skipped_run(machine), now)])
        if finding.check not in settings.ignored]
    findings = next_start.without_repeats(topics.without_consequences(findings))
    findings.sort(key=topics.order)
    result = StatusReport(
        situation.here, now, findings=findings,
        unknown=[*facts.unknown, *(compared.unknown if compared else ())],
        mail=parts.mail(situation, service, findings, now),
        flow=parts.flow(situation, service, flow.last_probe(situation), findings),
        takeover=parts.takeover(situation, service, findings, compared),
        nodes=parts.nodes(situation, service), disk=parts.disk(facts.space, findings),
        copy=parts.copy(situation), fencing=parts.fencing(situation, findings),
        certificate=parts.certificate(last, flow.last_probe(situation), findings, now),
        last_served=served.part(situation, compared, now),
        last_failover=parts.last_failover(
            [watch_facts.failover, last.failover if last else None], now),
        last_drill=parts.last_drill([watch_facts.drill, last.drill if last else None], now),
        last_backup=last_backup, spare=spare_line)
    return result
