# SPDX-License-Identifier: GPL-2.0-or-later
"""One run of mailha-watch.timer: probe mail flow, send alerts, and write the metrics.

The timer runs on both nodes, but only the active node probes and sends the alerts. If no node is
active, the online node whose name sorts first sends them. A node that sees no cluster sends its own
alerts, so a split cluster may send an alert twice.

The other node sends in its place while that timer does not run, and delivers the alerts that it
cannot deliver.
"""

from __future__ import annotations

import contextlib
import time
from dataclasses import replace
from typing import Callable, Mapping

from mailha.alerts import delivery, notices, records, states
from mailha.alerts.delivery import Alert
from mailha.alerts.notices import Notice
from mailha.alerts.records import AlertRecord
from mailha.check import services
from mailha.check.safety import QUERY_TIMEOUT
from mailha.cluster import pacemaker
from mailha.common import errors
from mailha.common.times import when
from mailha.findings import catalog
from mailha.findings.finding import Finding
from mailha.flow import result
from mailha.node.machine import Machine
from mailha.site.agents import monitor_pause
from mailha.site.observe import reach, routed
from mailha.site.records import history, watch_settings
from mailha.site.records.watch_settings import WatchSettings
from mailha.status import (comparison, gather, late_disks, parts, prometheus, remote, text, timers,
                           topics)
from mailha.status.gather import View
from mailha.status.report import StatusReport
from mailha.status.topics import GRACE_PERIOD

FENCING_WAIT = 30.0
"""Seconds after which a lost node that is still not fenced causes an alert in the same run."""

MAX_QUEUED_ALERTS = 20
"""The maximum number of unsent alerts to keep. The oldest ones are dropped."""

HOUR = 3600.0

RUN_INTERVAL = 65.0
"""The timer's interval with its inaccuracy, in seconds."""

Log = Callable[[str], None]


def run(machine: Machine, log: Log) -> View | Finding:
    """Run the probe, the alerts and the metrics, and return the view. Raises errors.Failed.

    An error in the probe is logged, and does not stop the alerts.
    """
    settings, _ = watch_settings.read(machine)
    try:
        monitor_pause.review(machine, log)
    except errors.MailhaError as error:
        log(str(error))
    view = gather.read_view(machine)
    if isinstance(view, View):
        try:
            late_disks.clear_failures(machine, view.situation, log)
        except errors.MailhaError as error:
            log(str(error))
        history.share(machine, view.situation.status.online)
        for address in view.situation.routed:
            try:
                routed.watch(machine, address, view.situation.here, log)
            except errors.MailhaError as error:
                log(str(error))
        if view.active not in (None, view.situation.here) and not view.situation.status.changing:
            with contextlib.suppress(errors.MailhaError):       # the next comparison reports it
                reach.watch(machine, view.service, view.situation.here)
    if isinstance(view, View) and view.is_serving:
        try:
            gather.refresh(machine, view, settings, by_hand=False)
        except errors.MailhaError as error:
            log(str(error))
        view = gather.read_view(machine)
    if settings.has_alerts and not records.read(machine).ledger.is_critical(catalog.MAIL):
        view = _wait_for_fencing(machine, view)
    report = gather.report(machine, view, settings)
    if settings.has_alerts:
        _decide_and_send_alerts(machine, settings, view, report, log)
    else:
        notices.withdraw(machine)
    if settings.prometheus_file:
        machine.files.write_atomic(settings.prometheus_file, prometheus.render(report).encode())
    return view


def _needs_takeover(view: View | Finding) -> bool:
    """Return True if the mail is down, and the remedy is `mailha takeover`."""
    if isinstance(view, Finding) or view.active:
        return False
    if view.situation.status.changing and not view.situation.status.lost:
        return False
    return any(topics.is_outage(finding) and "mailha takeover" in finding.remedy
               for finding in services.find_problems(view.situation))


def _wait_for_fencing(machine: Machine, view: View | Finding) -> View | Finding:
    """Return the view once an ordinary failover, which looks the same at first, is ruled out."""
    deadline = machine.clock.monotonic() + FENCING_WAIT
    while _needs_takeover(view) and machine.clock.monotonic() < deadline:
        machine.clock.sleep(5.0)
        view = gather.read_view(machine)
    return view


def _report_for_alerts(machine: Machine, settings: WatchSettings, view: View | Finding,
                       own: StatusReport, record: AlertRecord) -> StatusReport | None:
    """Return the report that this node must alert about; None if another node does that."""
    if isinstance(view, Finding):
        return own
    sender = view.active or min(view.situation.status.online)
    if sender == view.situation.here:
        return own
    silence = record.silences[sender]
    if silence.seconds < timers.ASK_AFTER:
        return None
    try:
        answer = remote.query_node(machine, sender, probe=False)
    except errors.MailhaError:
        answer = None
    # Two senders that see different problems would keep contradicting each other. So a node that
    # has never given a sign, and does not answer, counts as sending.
    is_needed = timers.sends_no_alerts(answer) if answer else notices.has_stopped(silence)
    return timers.on_behalf_of(sender, answer or own, own, settings.ignored) if is_needed else None


def _decide_and_send_alerts(machine: Machine, settings: WatchSettings, view: View | Finding,
                            own: StatusReport, log: Log) -> None:
    others = notices.read(machine)
    record = notices.own_record(machine, others.pop(own.node, None))
    records.update_ledger(machine, record)
    peers = set(view.situation.status.online) - {own.node} if isinstance(view, View) else set()
    notices.follow_beats(record, others, peers, machine.clock.monotonic())
    _drop_relayed(record, others)
    report = _report_for_alerts(machine, settings, view, own, record)
    if report:
        observation = _observe(machine, view, report, record.ledger)
        decision = states.decide(record.ledger, record.runs, observation, machine.clock.monotonic(),
                                 report.time)
        if decision:
            log(f"alert: {decision.subject}")
            record.outbox = [*record.outbox[1 - MAX_QUEUED_ALERTS:], _compose(decision, report)]
    else:
        record.runs.clear()
    # Save first, so that the alert is not lost if this run is killed while sending.
    if not notices.save(machine, record):
        _send_without_memory(machine, settings, own, record.save_error, log)
        return
    records.share_ledger(machine, record)
    if record.outbox or record.relayed or any(notice.waiting for notice in others.values()):
        _send(machine, settings, record, log)
        _relay(machine, settings, record, others, own.node, log)
        notices.save(machine, record)


def _drop_relayed(record: AlertRecord, others: Mapping[str, Notice]) -> None:
    """Take the alerts out of the outbox that another node has delivered."""
    for notice in others.values():
        record.outbox = [alert for alert in record.outbox
                         if notices.digest(alert) not in notice.relayed]


def _relay(machine: Machine, settings: WatchSettings, record: AlertRecord,
           others: Mapping[str, Notice], here: str, log: Log) -> None:
    """Deliver the alerts that other nodes could not deliver, each once."""
    relayed = []
    for node, notice in others.items():
        if notice.waiting is None:
            continue
        digest = notices.digest(notice.waiting)
        if digest not in record.relayed:
            remark = f"{here} has delivered this alert, because {node} could not: {notice.error}"
            alert = replace(notice.waiting, body=f"{notice.waiting.body}\n{remark}\n", node=here)
            try:
                delivery.send(machine, settings, alert)
            except errors.Failed:
                continue        # the other node keeps the alert, and reports the failure
            log(f"alert of {node}: {alert.subject}")
        relayed.append(digest)
    record.relayed = relayed


def _send_without_memory(machine: Machine, settings: WatchSettings, report: StatusReport,
                         reason: str, log: Log) -> None:
    """Send the report at each full hour, because no run can know what an earlier one has sent."""
    subject = f"the timer on {report.node} cannot save its results: {reason}"
    log(subject)
    if report.time % HOUR < RUN_INTERVAL:
        state = result.CRITICAL if report.state == result.CRITICAL else result.WARNING
        alert = _compose(states.Decision(subject, state, []), report)
        _send(machine, settings, AlertRecord(outbox=[alert]), log)


def _observe(machine: Machine, view: View | Finding, report: StatusReport,
             ledger: states.Ledger) -> states.RunObservation:
    """Convert a status report to the input of states.decide()."""
    was_fault = isinstance(view, View) and _was_fault(view, report.time)
    tasks = pacemaker.attributes(machine, pacemaker.TASK, QUERY_TIMEOUT).values()
    findings = [finding for finding in report.findings if finding.kind is not catalog.ALERT_FAILED]
    pause = monitor_pause.read(machine)
    is_updating = "update" in tasks or pause is not None and not pause.is_held
    problems = topics.problems(findings, was_fault=was_fault, is_updating=is_updating)
    if _needs_takeover(view):
        problems = [problem._replace(is_confirmed=True, grace=0.0) if problem.is_outage else problem
                    for problem in problems]
    summary = f"{parts.describe_mail_flow(report)} on {report.mail.node}"
    if report.takeover.state == result.OK:
        summary += f", and {report.takeover.text}"
    if isinstance(view, Finding):
        return states.RunObservation(problems, False, summary)
    node_comparison = comparison.read(machine)
    is_complete = view.is_serving and report.flow.time is not None \
        and not any(test.has_failed and not test.is_confirmed for test in report.flow.tests) \
        and node_comparison is not None and node_comparison.is_current(report.time, view.layout)
    status = view.situation.status
    if report.unknown or set(status.nodes) != set(status.online):
        # A problem does not count as resolved just because its node is not responding, so carry
        # over the problems that were already reported.
        current = {problem.topic for problem in problems}
        problems += [states.Problem(topic, reported.severity, reported.headline, is_fading=True)
                     for topic, reported in ledger.reported.items()
                     if topic not in current and not topics.is_judged_by_active_node(topic)]
    fencing = next(((moment, f"{node} was fenced at {when(moment, report.time)}; {summary}")
                    for moment, node in view.fencings() if report.time - moment < GRACE_PERIOD),
                   None)
    return states.RunObservation(problems, is_complete, summary, fencing)


def _was_fault(view: View, now: float) -> bool:
    """Return True if a node is lost or was fenced recently."""
    return bool(view.situation.status.lost) \
        or any(now - moment < GRACE_PERIOD for moment, _ in view.fencings())


def _compose(decision: states.Decision, report: StatusReport) -> Alert:
    when = time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(report.time))
    resolved = [f"Resolved: {headline}." for headline in decision.ended]
    if resolved:
        resolved.append("")
    body = [*resolved, *text.lines(report, reasons=True), "",
            f"Sent by {report.node} at {when}. On either node, as root:",
            "    mailha status       the current state, and what to do",
            "    mailha why          failovers and restarts, and their causes"]
    return Alert(decision.subject, "\n".join(body) + "\n", decision.state, report.node)


def _send(machine: Machine, settings: WatchSettings, record: AlertRecord, log: Log) -> None:
    """Send the queued alerts in order, and stop at the first one that fails."""
    while record.outbox:
        try:
            for failure in delivery.send(machine, settings, record.outbox[0]):
                log(str(failure))
        except errors.Failed as error:
            if record.error != str(error):
                log(f"cannot send an alert, retrying every minute: {error}")
            record.error = str(error)
            return
        del record.outbox[0]
        record.error = ""
