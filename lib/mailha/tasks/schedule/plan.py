# SPDX-License-Identifier: GPL-2.0-or-later
"""The regular switchover, which proves the standby by letting it serve.

mailha-watch.timer starts it on the active node, as a task. No administrator is watching, so it runs
only when all is green, returns once if mail does not flow on the target, and is then suspended.
"""

from __future__ import annotations

import contextlib
from dataclasses import replace
from typing import Iterator

from mailha.check import safety
from mailha.cluster import cib, pacemaker
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.readiness import readiness
from mailha.flow.result import OK
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.site.records import history, schedule, watch_settings
from mailha.site.records.schedule import TIMEOUT
from mailha.site.records.watch_settings import WatchSettings
from mailha.status import gather, remote
from mailha.status.gather import View
from mailha.steps.mail_flow import FlowStopped
from mailha.steps.roles import ClusterStep
from mailha.steps.runner import Reporter
from mailha.steps.step import Step
from mailha.steps.switchover import switchover_steps
from mailha.tasks import roles, unit
from mailha.tasks.safeguard import Safeguard
from mailha.tasks.schedule import jobs


def require_suitable(machine: Machine, view: View, settings: WatchSettings) -> None:
    """Raise errors.Failed unless the pair has what an unattended switchover needs."""
    here = view.situation.here
    if len(view.situation.status.nodes) != 2:
        raise errors.Failed("this cluster is not a pair", remedy="use 'mailha switchover NODE'")
    if not settings.test_mailbox or not settings.test_password:
        raise errors.Failed(
            "without a test mailbox, it is unknown whether mail flows after a switchover",
            remedy="add one with 'mailha setup', or set test-mailbox and test-password in "
            f"{watch_settings.FILE} on both nodes",
        )
    fencing = view.situation.fencing
    if fencing.reason:
        raise errors.Failed(
            "without fencing, a failed stop would leave the mail down: " + fencing.reason,
            remedy=fencing.remedy,
        )
    if not machine.files.exists(watch_settings.LINK):
        raise errors.Failed(
            f"the timer that starts the switchover is not enabled on {here}",
            remedy=f"on both nodes: systemctl enable --now {watch_settings.TIMER}",
        )


def start_if_due(machine: Machine, view: View, settings: WatchSettings, log: Reporter) -> None:
    """Start the task on the active node, or record why it cannot start. Raises errors.Failed."""
    ordered, now = schedule.read(view.situation.cib), machine.clock.wall()
    if ordered is None or ordered.failure:
        return
    if ordered.running:
        _suspend_if_interrupted(machine)
    elif ordered.next_run(now) <= now:
        try:
            require_suitable(machine, view, settings)
            _require_green(machine, view, settings)
            _require_quiet(machine)
            unit.start(machine, ["schedule"])
            log("the regular switchover begins")
        except errors.Failed as error:
            log(f"the regular switchover cannot begin: {error.reason}")
            documents.write(machine, history.SKIPPED, history.SkippedRun(now, error.reason))


def _suspend_if_interrupted(machine: Machine) -> None:
    if pacemaker.attributes(machine, pacemaker.TASK, TIMEOUT):
        return
    ordered = schedule.read(cib.read(machine, TIMEOUT))  # the task may just have ended
    if ordered and ordered.running:
        schedule.end_run(machine, f"it was interrupted before {ordered.running} was tested")


def _require_green(machine: Machine, view: View, settings: WatchSettings) -> None:
    """Raise errors.Failed unless status and check find nothing, except earlier skipped runs."""
    report = gather.report(
        machine,
        view,
        replace(settings, ignore=f"{settings.ignore} {catalog.SCHEDULE_SKIPPED.name}"),
    )
    if report.state != OK:
        raise errors.Failed(report.summary.rstrip("."))
    if not report.flow.has_delivered:
        raise errors.Failed(report.flow.text)
    if report.copy.state != OK:
        raise errors.Failed(report.copy.text)
    # The report's comparison may be ten minutes old, and has asked no fencing device.
    target = roles.other_node(view, view.situation.here)
    checked = safety.run_checks(machine, [], login=True)
    if checked.unknown or target not in checked.compared:
        raise errors.Failed(f"cannot check {next(iter(checked.unknown), target)}")
    ready = readiness(checked.findings, target)
    for finding in ready.takeover:
        if finding in ready.drill or finding.check not in settings.ignored:
            raise errors.Failed(finding.found)


def _require_quiet(machine: Machine) -> None:
    """Raise errors.Failed if the switchover would abort or disturb other work."""
    tasks = [
        *unit.running_task_arguments(machine)[:1],
        *pacemaker.attributes(machine, pacemaker.TASK, TIMEOUT).values(),
    ]
    if machine.files.is_locked(history.BACKUP_LOCK):
        tasks.append("backup")
    work = [f"'mailha {task}'" for task in tasks] + jobs.running(machine)
    if work:
        raise errors.Failed(f"{work[0]} was running")


def run_in_unit(machine: Machine, say: Reporter) -> None:
    """Switch over, and record the result. After a failure, the safeguard brings the mail back."""
    safeguard = Safeguard(machine, say)

    def steps() -> Iterator[Step]:
        view = roles.read_view(machine)
        ordered = schedule.read(view.situation.cib)
        if ordered is None or not view.is_serving:  # changed since the timer has looked
            return
        target = roles.other_node(view, view.situation.here)
        schedule.begin_run(machine, ordered, target)
        yield from safeguard.around(
            [*switchover_steps(machine, view, target, ()), RequireTestMessage(machine, target)]
        )
        schedule.end_run(machine, "")

    def recover(error: errors.MailhaError) -> str:
        outcome = safeguard.recover(error)
        with contextlib.suppress(errors.Failed):  # the timer then reports an interruption
            schedule.end_run(machine, outcome)
        return outcome

    unit.run_steps(machine, steps, say, recover)


class RequireTestMessage(ClusterStep):
    """Require a green probe on a node. Other tasks accept "unknown", because they are watched."""

    def __init__(self, machine: Machine, target: str) -> None:
        super().__init__(machine)
        self.title = f"wait until a test message arrives on {target}"
        self._target = target

    def done(self) -> bool:
        """Return False: the probe always runs."""
        return False

    def apply(self) -> None:
        """Probe for two minutes, because the filters may still be starting. Raises FlowStopped."""
        for _ in remote.probe_attempts(self._machine):
            fault = self._probe()
            if not fault:
                return
        raise FlowStopped(f"on {self._target}, {fault}")

    def _probe(self) -> str:
        """Return what is wrong; "" if a test message has arrived."""
        try:
            report = remote.fetch(self._machine, probe=True)
        except errors.MailhaError as error:
            return error.reason
        if report.mail.node != self._target:
            return "the mail server has stopped"
        if report.flow.has_delivered:
            return ""
        failed = [test.headline for test in report.flow.tests if test.has_failed]
        return next(iter([*failed, *report.unknown]), report.flow.text)
