# SPDX-License-Identifier: GPL-2.0-or-later
"""One run of the timer: probe the mail on the active node, send alerts, write the metrics.

The active node sends the alerts. If the mail runs nowhere, the first node of the cluster sends
them. A node that sees neither sends its own, so a split cluster may send two.
"""

from __future__ import annotations

import contextlib
import time
from typing import Callable

from mailha.alerts import delivery, records, states
from mailha.alerts.delivery import Alert
from mailha.alerts.records import AlertRecord
from mailha.check.finding import Finding
from mailha.check.safety import QUESTION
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
from mailha.status.topics import GRACE, OF_THE_ACTIVE_NODE, Topics

FAULT_TO_START = 300.0
"""Seconds from a fault on the other node to the start here, within which that is a failover."""

MOST_WAITING = 20
"""Alerts that are kept while no path accepts them; the latest ones."""

Log = Callable[[str], None]


def run(machine: Machine, log: Log) -> None:
    """Do it all. A part that fails is logged, and does not stop the alerts. Raises errors.Failed.
    """
    settings, _ = watch_settings.read(machine)
    view = gather.look(machine)
    if isinstance(view, View) and view.is_serving:
        try:
            _record_failover(machine, view)
            gather.refresh(machine, view, settings, by_hand=False)
        except errors.MailhaError as error:
            log(str(error))
        view = gather.look(machine)
    report, topics = gather.report(machine, view, settings)
    if settings.has_alerts:
        _alert(machine, settings, view, report, topics, log)
    else:
        machine.files.remove(records.FILE)
    if settings.prometheus_file:
        machine.files.write_atomic(settings.prometheus_file, prometheus.render(report).encode())


def _record_failover(machine: Machine, view: View) -> None:
    """Record that the mail has come to this node after a fault of the other one."""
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
        seen = _seen(machine, view, report, topics, record.ledger)
        decision = states.decide(record.ledger, record.runs, seen, machine.clock.monotonic(),
                                 report.time)
        if decision:
            log(f"alert: {decision.subject}")
            record.outbox = [*record.outbox[1 - MOST_WAITING:], _compose(decision, report)]
    else:
        record.runs.clear()
    # Saved first: a run that is killed while it sends must not lose the alert.
    records.save(machine, record)
    if record.outbox:
        _send(machine, settings, record, log)
        records.save(machine, record)


def _seen(machine: Machine, view: View | Finding, report: StatusReport, topics: Topics,
          ledger: states.Ledger) -> states.Seen:
    """Return a report as the decision about alerts needs it."""
    topics = topics._replace(
        is_updating="update" in pacemaker.attributes(machine, pacemaker.TASK, QUESTION).values())
    problems = topics.problems([finding for finding in report.findings
                                if finding.check != parts.ALERT_FAILED])
    all_well = f"{parts.how_mail_flows(report)} on {report.mail.node}"
    if report.takeover.state == result.OK:
        all_well += f", and {report.takeover.text}"
    if isinstance(view, Finding):
        return states.Seen(problems, False, all_well)
    compared = comparison.read(machine)
    is_whole = view.is_serving and report.flow.time is not None \
        and not any(test.has_failed and not test.is_confirmed for test in report.flow.tests) \
        and compared is not None and compared.holds(report.time, view.layout)
    status = view.situation.status
    if report.unknown or set(status.nodes) != set(status.online):
        # What was found on a node has not ended because that node does not answer.
        present = {problem.topic for problem in problems}
        problems += [states.Problem(topic, known.severity, known.headline, is_fading=True)
                     for topic, known in ledger.reported.items()
                     if topic not in (*present, *OF_THE_ACTIVE_NODE)]
    fencing = next(((moment, f"{node} was fenced at {parts.when(moment, report.time)}; {all_well}")
                    for moment, node in view.fencings() if report.time - moment < GRACE), None)
    return states.Seen(problems, is_whole, all_well, fencing)


def _compose(decision: states.Decision, report: StatusReport) -> Alert:
    when = time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(report.time))
    body = [*(f"Resolved: {headline}." for headline in decision.ended),
            *[""] * bool(decision.ended), *text.lines(report, reasons=True), "",
            f"Sent by {report.node} at {when}. On either node, as root:",
            "    mailha status       the present state, and what to do",
            "    mailha why          failovers and restarts, and their causes"]
    return Alert(decision.subject, "\n".join(body) + "\n", decision.state, report.node)


def _send(machine: Machine, settings: WatchSettings, record: AlertRecord, log: Log) -> None:
    """Send what waits, in order, until one alert is not accepted."""
    while record.outbox:
        try:
            for failure in delivery.send(machine, settings, record.outbox[0]):
                log(str(failure))
        except errors.Failed as error:
            if record.error != str(error):
                log(f"an alert cannot be sent, and is tried again each minute: {error}")
            record.error = str(error)
            return
        del record.outbox[0]
        record.error = ""
