# SPDX-License-Identifier: GPL-2.0-or-later
"""One run of the timer: check mail flow on the active node, send alerts, write the metrics.

The active node sends the alerts. If there is none, the first online node sends them. A node that
sees no cluster sends its own alerts, so a split cluster may send an alert twice.
"""

from __future__ import annotations

import contextlib
import time
from typing import Callable

from mailha.alerts import delivery, records, states
from mailha.alerts.delivery import Alert
from mailha.alerts.records import AlertRecord
from mailha.check.finding import Finding
from mailha.check.safety import QUERY_TIMEOUT
from mailha.cluster import pacemaker
from mailha.common import errors
from mailha.flow import result
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.site import history, watch_settings
from mailha.site.watch_settings import WatchSettings
from mailha.status import comparison, gather, parts, prometheus, text
from mailha.status.gather import View
from mailha.status.report import StatusReport
from mailha.status.topics import ACTIVE_NODE_TOPICS, GRACE, Topics

FAULT_TO_START = 300.0
"""The maximum time from a fault on the other node to a start on this one, in seconds.

A start within this time counts as a failover.
"""

MAX_QUEUED_ALERTS = 20
"""The maximum number of unsent alerts to keep. The oldest ones are dropped."""

Log = Callable[[str], None]


def run(machine: Machine, log: Log) -> None:
    """Run the probe, the alerts and the metrics. Raises errors.Failed.

    An error in the probe is logged, and does not stop the alerts.
    """
    settings, _ = watch_settings.read(machine)
    view = gather.read_view(machine)
    if isinstance(view, View) and view.is_serving:
        try:
            _record_failover(machine, view)
            gather.refresh(machine, view, settings, by_hand=False)
        except errors.MailhaError as error:
            log(str(error))
        view = gather.read_view(machine)
    report, topics = gather.report(machine, view, settings)
    if settings.has_alerts:
        _alert(machine, settings, view, report, topics, log)
    else:
        machine.files.remove(records.FILE)
    if settings.prometheus_file:
        machine.files.write_atomic(settings.prometheus_file, prometheus.render(report).encode())


def _record_failover(machine: Machine, view: View) -> None:
    """Record a failover if this node became active after a fault on the other node."""
    status, here = view.situation.status, view.situation.here
    since, last = view.service.since(status), history.last_failover(machine)
    if since is None or last and last.time >= since:
        return
    faults = [*view.fencings(),
              *((failure.time, failure.node) for failure in view.service.failures(status))]
    for moment, node in faults:
        if node != here and -5 <= since - moment <= FAULT_TO_START:
            with contextlib.suppress(errors.Failed):        # the node's own disk may be full
                documents.write(machine, history.FAILOVER, history.Failover(since, node, here))
            return


def _is_sender(view: View | Finding) -> bool:
    if isinstance(view, Finding):
        return True
    here, online = view.situation.here, view.situation.status.online
    return here == (view.active or min(online))


def _alert(machine: Machine, settings: WatchSettings, view: View | Finding, report: StatusReport,
           topics: Topics, log: Log) -> None:
    record = records.load(machine)
    if _is_sender(view):
        observation = _observe(machine, view, report, topics, record.ledger)
        decision = states.decide(record.ledger, record.runs, observation, machine.clock.monotonic(),
                                 report.time)
        if decision:
            log(f"alert: {decision.subject}")
            record.outbox = [*record.outbox[1 - MAX_QUEUED_ALERTS:], _compose(decision, report)]
    else:
        record.runs.clear()
    # Save first, so that the alert is not lost if this run is killed while sending.
    records.save(machine, record)
    if record.outbox:
        _send(machine, settings, record, log)
        records.save(machine, record)


def _observe(machine: Machine, view: View | Finding, report: StatusReport, topics: Topics,
             ledger: states.Ledger) -> states.RunObservation:
    """Convert a status report to the input of states.decide()."""
    topics = topics._replace(
        is_updating="update" in pacemaker.attributes(
            machine, pacemaker.TASK, QUERY_TIMEOUT).values())
    problems = topics.problems([finding for finding in report.findings
                                if finding.check != parts.ALERT_FAILED])
    summary = f"{parts.how_mail_flows(report)} on {report.mail.node}"
    if report.takeover.state == result.OK:
        summary += f", and {report.takeover.text}"
    if isinstance(view, Finding):
        return states.RunObservation(problems, False, summary)
    compared = comparison.read(machine)
    is_complete = view.is_serving and report.flow.time is not None \
        and not any(test.has_failed and not test.is_confirmed for test in report.flow.tests) \
        and compared is not None and compared.is_current(report.time, view.layout)
    status = view.situation.status
    if report.unknown or set(status.nodes) != set(status.online):
        # A problem on a node is not resolved just because that node is not responding.
        current = {problem.topic for problem in problems}
        problems += [states.Problem(topic, reported.severity, reported.headline, is_fading=True)
                     for topic, reported in ledger.reported.items()
                     if topic not in (*current, *ACTIVE_NODE_TOPICS)]
    fencing = next(((moment, f"{node} was fenced at {parts.when(moment, report.time)}; {summary}")
                    for moment, node in view.fencings() if report.time - moment < GRACE), None)
    return states.RunObservation(problems, is_complete, summary, fencing)


def _compose(decision: states.Decision, report: StatusReport) -> Alert:
    when = time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(report.time))
    body = [*(f"Resolved: {headline}." for headline in decision.ended),
            *[""] * bool(decision.ended), *text.lines(report, reasons=True), "",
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
