# SPDX-License-Identifier: GPL-2.0-or-later
"""Run a drill: check the cluster, cause the fault, wait for recovery, and count lost messages."""

from __future__ import annotations

import contextlib
import os
import time
from typing import Callable, Sequence

from mailha.check import safety
from mailha.cluster import cib, pacemaker, resuming, witness
from mailha.common import errors
from mailha.console.terminal import NegativeAnswer
from mailha.findings.finding import CRITICAL, WARNING
from mailha.findings.readiness import readiness, rules_out_takeover
from mailha.flow.clients import REFUSED, ImapRefused
from mailha.node.machine import Machine
from mailha.site.addresses import address_move
from mailha.site.records import history, watch_settings
from mailha.status import failovers, routed
from mailha.tasks import roles
from mailha.tasks.drill import failover, final_check, power_cycle, probe_messages, report, watchdog
from mailha.tasks.drill.failover import TimelineEvent
from mailha.tasks.drill.mail import DrillAccount, DrillMailbox, DrillSender, Imap
from mailha.tasks.drill.reasons import RefusalPrinter
from mailha.tasks.drill.report import DrillReport

TIMEOUT = 900.0
"""How long to wait for the mail service, and then for the previously active node, in seconds. A
large database needs time to recover, and greylisting takes a few minutes.
"""

NO_EFFECT_AFTER = 240.0
"""A node that still serves after this many seconds has survived the fault, even a watchdog's."""

EXTRA_DELIVERY_TIME = 5.0
"""How long to keep delivering messages after the mail service is up again, in seconds."""


class Drill:
    """One drill. The constructor checks the cluster and changes nothing.

    inform, warn: functions that print a paragraph for the administrator.
    old_node, target: the active node before and after the drill.
    Raises errors.Failed.
    """

    def __init__(
        self,
        machine: Machine,
        inform: Callable[[str], None],
        warn: Callable[[str], None],
        *,
        switchover: bool,
        by_watchdog: bool,
    ) -> None:
        self._machine, self._inform, self._warn = machine, inform, warn
        self._switchover = switchover
        self._routed_at = 0.0
        self._has_moved = False
        self._reasons = RefusalPrinter(machine.clock, inform)
        try:
            self._cib = cib.read(machine, failover.QUERY_TIMEOUT)
        except cib.CibUnreadable as error:
            raise errors.Failed(
                f"cannot connect to the cluster on this machine: {error.reason}",
                remedy="start Pacemaker, or create a cluster with 'mailha setup'",
            ) from None
        self.service, active = failover.find(machine, self._cib)
        self.old_node = active
        self._here = pacemaker.own_name(machine, failover.QUERY_TIMEOUT)
        others = [node.name for node in self._cib.members() if node.name != active]
        self.by_watchdog = (
            by_watchdog or not switchover and watchdog.is_only_fencing(self._cib, active)
        )
        if active == self._here and not switchover:
            effect = "reset it" if self.by_watchdog else "cut its power"
            raise errors.Failed(
                f"{active} is the active node, and this command would {effect}",
                remedy=f"run it on {others[0]}, or use --switchover",
            )
        if self.by_watchdog:
            watchdog.earlier_levels(self._cib, active)
        self._require_spare_vote()
        self.target = self._here if self._here != active else others[0]
        self._has_ssh = self._check_readiness()

    @property
    def description(self) -> str:
        """The fault that the drill causes."""
        name, node = self.service.group, self.old_node
        if self._switchover:
            return f"'{name}' moves from {node} to {self.target}"
        if self.by_watchdog:
            return f"the watchdog resets {node}, which is running '{name}'"
        return f"the drill cuts the power to {node}, which is running '{name}'"

    def run(
        self, account: DrillAccount, addresses: Sequence[str], *, require_smtp: bool
    ) -> tuple[DrillReport, list[str]]:
        """Run the drill. Return the report, and any refusals that the previously active node got.

        addresses: the possible email addresses of the account; empty for a drill without SMTP.
        require_smtp: fail if none of the addresses works.
        Raises errors.Failed, or NegativeAnswer if the mail has ended up on the old node.
        """
        senders = [DrillSender(Imap(account._replace(letters_to="")))]
        require_login(senders[0])
        mailbox = DrillMailbox(account)
        if addresses:
            senders += self._smtp_senders(mailbox, addresses, require_smtp)
        self._require_spare_vote()  # recheck: the prompts and greylisting may take minutes
        if failover.find(self._machine, self._cib)[1] != self.old_node:
            raise errors.Failed(
                f"the drill has not begun, because {self.old_node} is no longer the active node",
                remedy="run it again",
            )
        begin = self._fail_over(senders)
        accepted, refused = self._final_check(senders[-1].path.account)
        for sender in senders:
            accepted += [word for word, _ in sender.accepted]
        lost = probe_messages.count_lost(self._machine, mailbox, accepted, self._reasons, TIMEOUT)
        if not self._has_moved:
            raise NegativeAnswer(
                f"{self.target} has not taken over, and the mail service runs on {self.old_node}; "
                f"{lost} of {len(accepted)} acknowledged messages lost",
                remedy="'mailha why' and 'mailha check' show the cause",
            )
        with contextlib.suppress(errors.MailhaError):
            status = pacemaker.status(self._machine, failover.QUERY_TIMEOUT)
            failovers.record(self._machine, self.service, status)
        outages = []
        events = failover.events(self._machine, self.service, self.old_node, begin)
        for sender, protocol in zip(senders, ("IMAP", "SMTP")):
            stopped, resumed = sender.outage(begin)
            outages.append(max(resumed, self._routed_at) - stopped)
            events.append(
                TimelineEvent(f"first {protocol} message accepted again", resumed, resumed)
            )
        if self._routed_at:
            events.append(
                TimelineEvent("address routed by the provider", self._routed_at, self._routed_at)
            )
        events.sort(key=lambda event: event.end)
        return DrillReport(
            self.description, begin, events, outages[0], len(accepted), lost, *outages[1:]
        ), refused

    def _require_spare_vote(self) -> None:
        if not self._switchover:
            witness.require_spare_vote(self._machine, "a drill")

    def _check_readiness(self) -> bool:
        """Warn about findings from `mailha check`. Return True if another node answers over SSH.

        Raises errors.Failed if the mail service might not recover.
        """
        result = safety.run_checks(self._machine, [], login=True)
        roles.require_supported_releases(result)
        ignored = watch_settings.read(self._machine)[0].ignored
        for finding in readiness(result.findings, self.target).drill:
            is_certain = finding.level == CRITICAL or rules_out_takeover(finding)
            if is_certain or finding.check not in ignored:
                raise errors.Failed(
                    f"the mail service might not recover: {finding.found}", remedy=finding.remedy
                )
        for finding in result.findings:
            if finding.level == WARNING:
                self._warn(f"{finding.found}; {finding.remedy}")
        if self.target not in pacemaker.status(self._machine, failover.QUERY_TIMEOUT).online:
            raise errors.Failed(
                f"{self.target} is not online, so it cannot take over",
                remedy="'mailha check' shows more",
            )
        return bool(result.compared)

    def _smtp_senders(
        self, mailbox: DrillMailbox, addresses: Sequence[str], is_required: bool
    ) -> list[DrillSender]:
        """Return a list with the sender for the first address that works; [] if none works."""
        try:
            return [
                probe_messages.choose_sender(
                    self._machine, mailbox, addresses, self._reasons.report_senders, TIMEOUT
                )
            ]
        except errors.Failed as error:
            remedy = (
                f"'postqueue -p' on {self.old_node} shows the queued messages; specify "
                "a different address for the account with --mail-to"
            )
            if is_required:
                raise errors.Failed(error.reason, remedy=remedy) from None
            self._warn(f"this drill does not test SMTP: {error.reason}; {remedy}")
            return []

    def _fail_over(self, senders: Sequence[DrillSender]) -> float:
        """Cause the fault while the senders run, and wait for recovery. Return the start time."""
        machine = self._machine
        last_start = failover.serves_since(machine, self.service, self.old_node) or 0.0
        for sender in senders:
            sender.start()
        begin = machine.clock.wall()
        fault = contextlib.ExitStack()
        try:
            if self.by_watchdog:
                fault.enter_context(watchdog.resetting(machine, self._cib, self.old_node))
            elif not self._switchover:
                self._cut_power()
            self._inform("The drill has started. Waiting until messages are accepted again.")
            if self._switchover:
                failover.move(machine, self.service, self.target)
            self._wait_for_mail(senders, last_start)
            self._wait_for_provider()
            machine.clock.sleep(EXTRA_DELIVERY_TIME)
        except KeyboardInterrupt:
            raise KeyboardInterrupt(
                f"The drill has already started and is not being undone: {self.description}, if "
                "that has not happened yet. 'mailha status' shows the result. The test messages "
                f"remain in the inbox of {senders[0].path.account.name}."
            ) from None
        finally:
            fault.close()
            for sender in senders:
                sender.stop()
        return begin

    def _cut_power(self) -> None:
        node = self.old_node
        if not resuming.stays_off(self._cib, node):
            failover.cut_power(self._machine, self._cib, node)
            return
        self._inform(f"A fenced node stays off here, so the drill will power on {node} again.")
        power_cycle.perform(self._machine, self._cib, node, self._warn)

    def _wait_for_mail(self, senders: Sequence[DrillSender], last_start: float) -> None:
        """Wait until the group runs again, and each sender has delivered a message since then.

        last_start: when the group started on the old node, before the drill.
        """
        clock, running_at = self._machine.clock, 0.0
        begin = clock.monotonic()
        while not running_at or any(sender.accepted[-1][1] < running_at for sender in senders):
            waited = clock.monotonic() - begin
            if waited > TIMEOUT:
                reasons = "; ".join(
                    f"{sender.path.endpoint()}: {sender.refusal}"
                    for sender in senders
                    if sender.refusal
                )
                raise errors.Failed(
                    f"the mail service has not recovered after {TIMEOUT:.0f} s. {reasons}",
                    remedy="'mailha check' and 'crm_mon -1rf' show why",
                )
            clock.sleep(1.0)
            self._reasons.report_senders(senders)
            since = failover.serves_since(self._machine, self.service, self.old_node)
            if since is not None and (since > last_start or waited > NO_EFFECT_AFTER):
                running_at, self._has_moved = running_at or clock.wall(), False
            elif not self._has_moved and failover.has_moved(
                self._machine, self.service, self.old_node
            ):
                running_at, self._has_moved = clock.wall(), True

    def _wait_for_provider(self) -> None:
        """Wait for an address that a command moves. The active node reaches it even before."""
        if any(member.agent == address_move.AGENT for member in self.service.members):
            if late := routed.wait_for_arrival(self._machine):
                raise errors.Failed(late.problem, remedy="'mailha status' shows what to do")
            self._routed_at = self._machine.clock.wall()

    def _final_check(self, account: DrillAccount) -> tuple[list[str], list[str]]:
        """Test login and delivery from the previously active node; see final_check.wait()."""
        node = self.old_node
        if self._here != self.target or not self._has_moved:
            return [], []
        if not self._has_ssh:
            self._warn(
                f"{node} cannot be reached over SSH, so login and delivery were not tested "
                "from there"
            )
            return [], []
        self._inform(
            f"The mail service is up again. Waiting for {node}, in order to test login "
            "and delivery from there. Press Ctrl-C to stop waiting."
        )
        accepted, refused = final_check.wait(self._machine, node, account, TIMEOUT)
        if not accepted and not refused:
            self._warn(
                f"{node} has not come back, so login and delivery were not tested from there"
            )
        return accepted, refused


def require_login(sender: DrillSender) -> None:
    """Deliver the first message. Raises errors.Failed if the server refuses it."""
    try:
        sender.deliver()
    except REFUSED as error:
        remedy = (
            "specify an account that can log in over IMAP"
            if isinstance(error, ImapRefused)
            else "'mailha check' shows whether the "
            "mail server is running; specify its IMAP port with --port"
        )
        raise errors.Failed(
            f"cannot store a message in the mailbox. {sender.path.endpoint()}: {sender.refusal}",
            remedy=remedy,
        ) from None


def write_page(machine: Machine, result: DrillReport) -> str:
    """Store the report as an HTML page, and return its path."""
    path = f"{history.DRILLS}/{time.strftime(history.DRILL_PAGE, time.localtime(result.begin))}"
    machine.files.make_directory(os.path.dirname(path), 0o755)
    machine.files.write_atomic(path, report.page(result).encode("utf-8", "replace"))
    return path
