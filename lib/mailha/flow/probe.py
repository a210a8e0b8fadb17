# SPDX-License-Identifier: GPL-2.0-or-later
"""Probe the whole mail path once. This runs on the active node."""

from __future__ import annotations

import contextlib
import hashlib
import imaplib
import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from typing import Sequence

from mailha.common import errors
from mailha.flow import dependencies, mailbox, queue, result, smtp
from mailha.flow.clients import REFUSED, SMTP_PORT, reply_of
from mailha.flow.result import (CRITICAL, FILTER, LOGIN, MESSAGE, OK, POLICY, QUEUE, SMTP, TABLE,
                                UNKNOWN, WARNING, Outcome, ProbeResult)
from mailha.node import documents
from mailha.node.commands import ChildFailed, ChildTimedOut
from mailha.node.machine import Machine
from mailha.products.postfix import instances as postfix
from mailha.products.postfix import listeners, postqueue
from mailha.products.postfix.instances import PostfixInstance
from mailha.services import contents
from mailha.site import watch_settings
from mailha.site.service import MailService
from mailha.site.watch_settings import WatchSettings

PROBE_TIMEOUT = 55.0
"""Time limit for a whole probe, in seconds, so that it ends before the next one is due."""

RETRY_DELAY = 3600.0
"""Delay before a refused password or recipient is tried again, in seconds.

fail2ban counts both kinds of refusal and could ban this node, so attempts must be rare. They cannot
stop altogether: a dead user database looks like a wrong password, and only a retry shows that the
database has recovered.
"""

LOCK = f"{result.FILE}.lock"

_DATABASE_PORTS = {"ldap": "389", "mysql": "3306", "pgsql": "5432"}


def run(machine: Machine, service: MailService, settings: WatchSettings, *,
        by_hand: bool = False) -> ProbeResult:
    """Run a probe, record the result and return it.

    by_hand: also try the logins and recipients that were refused in the last hour.
    Raises errors.Failed.
    """
    machine.files.make_directory(watch_settings.RUN_DIRECTORY)
    deadline = machine.clock.monotonic() + PROBE_TIMEOUT + 5
    while (lock := machine.files.lock(LOCK)) is None:
        if machine.clock.monotonic() > deadline:
            raise errors.Failed("timed out waiting for another probe",
                                remedy="'systemctl status mailha-watch' shows the running probe")
        machine.clock.sleep(0.2)
    try:
        last = result.read(machine) or ProbeResult(0.0)
        probe = _Probe(machine, service, settings, {
            name: time for name, time in last.refused.items()
            if not by_hand and abs(machine.clock.wall() - time) < RETRY_DELAY})
        try:
            # Use a child process: a socket on a hung disk would block us and hold up the alert.
            current = documents.load(ProbeResult, json.loads(
                machine.children.bounded(probe.run, timeout=PROBE_TIMEOUT)))
        except ChildFailed as error:
            current = ProbeResult(machine.clock.wall(), [_unfinished_outcome(service, error)],
                                  refused=last.refused)
        current.count_failures(last)
        documents.write(machine, result.FILE, current)
        return current
    finally:
        lock.release()


def _unfinished_outcome(service: MailService, error: ChildFailed) -> Outcome:
    endpoint = f"{service.address}:{SMTP_PORT}"
    if isinstance(error, ChildTimedOut):
        return Outcome(SMTP, endpoint, CRITICAL, f"the probe timed out after {PROBE_TIMEOUT:g} s",
                       "look for a hung disk or server with 'ps -eo pid,stat,wchan,args'")
    return Outcome(SMTP, endpoint, WARNING, f"the probe failed: {error.reason}",
                   f"check {watch_settings.FILE}; if it is correct, report a bug in mailha")


class _Probe:
    """The tests that make up one probe.

    refused: see ProbeResult.
    """

    def __init__(self, machine: Machine, service: MailService, settings: WatchSettings,
                 refused: dict[str, float]) -> None:
        self._machine = machine
        self._service = service
        self._settings = settings
        self._result = ProbeResult(0.0, refused=refused)

    def run(self) -> bytes:
        """Return the result as JSON."""
        machine, tests = self._machine, self._result.tests
        try:
            instances = postfix.running(machine)
        except errors.Failed as error:
            instances = []
            tests.append(Outcome(TABLE, "main.cf", WARNING, "Postfix's configuration cannot be "
                                 f"read ({error.reason})", "'postfix check' shows the error"))
        with ThreadPoolExecutor(8) as executor:
            client_future = executor.submit(self._test_as_client, instances)
            queue_future = executor.submit(self._test_queue, instances)
            futures = [executor.submit(test) for instance in instances
                       for test in dependencies.tests(machine, instance)]
        outcomes = [*client_future.result(), *(future.result() for future in futures),
                    queue_future.result()]
        tests += {(outcome.kind, outcome.target): outcome for outcome in outcomes}.values()
        for outcome in tests:
            outcome.text = errors.one_line(outcome.text)
        _improve_remedies(machine, tests)
        self._result.time = machine.clock.wall()
        return json.dumps(asdict(self._result)).encode()

    def _test_queue(self, instances: Sequence[PostfixInstance]) -> Outcome:
        if not instances:
            return Outcome(QUEUE, "", UNKNOWN, "the queue was not read: Postfix is not running")
        try:
            waiting = [mail for instance in instances for mail in queue.local(
                self._machine, instance, postqueue.read(self._machine, instance))]
        except errors.Failed as error:
            return Outcome(QUEUE, "", UNKNOWN, error.reason)
        now = self._machine.clock.wall()
        self._result.queue_age = max([0.0, *(now - mail.arrived for mail in waiting)])
        return queue.evaluate(instances[0], waiting, now)

    def _test_as_client(self, instances: Sequence[PostfixInstance]) -> list[Outcome]:
        """Test what a client of the site would see: SMTP, a login and a message."""
        address, recipient = self._service.address, self._settings.test_mailbox
        if not address:
            return [Outcome(kind, "", UNKNOWN, "the cluster has no floating address")
                    for kind in (SMTP, LOGIN, MESSAGE)]
        with contextlib.ExitStack() as stack:
            login, client = self._log_in()
            if client:
                stack.callback(mailbox.close, client)
            session = stack.enter_context(contextlib.closing(smtp.SmtpSession(address)))
            smtp_outcome = self._offer(session, instances)
            message = Outcome(MESSAGE, recipient, UNKNOWN, "no test message was sent" if recipient
                              else "there is no test mailbox")
            if recipient and self._is_refused(recipient):
                message = Outcome(MESSAGE, recipient, WARNING, f"{address} refuses mail for the "
                                  f"test mailbox {recipient}", self._account_remedy("test-mailbox"))
            elif client and session.takes_message:
                try:
                    message = mailbox.RoundTrip(self._machine, instances, client,
                                                recipient).run(session)
                except REFUSED as error:
                    login = Outcome(LOGIN, login.target, CRITICAL, "the test mailbox cannot be "
                                    f"read ({reply_of(error)})", smtp.SEE_LOG_REMEDY)
        return [smtp_outcome, login, message]

    def _log_in(self) -> tuple[Outcome, imaplib.IMAP4 | None]:
        settings = self._settings
        user = settings.test_user or settings.test_mailbox
        if not settings.test_mailbox or not settings.test_password:
            return Outcome(LOGIN, "", UNKNOWN, "there is no test mailbox"), None
        account = f"{user} {settings.test_password}"
        try:
            if not self._is_refused(account):
                client = mailbox.log_in(self._service.address, user, settings.test_password)
                return Outcome(LOGIN, user, OK, f"{user} can log in"), client
        except mailbox.PasswordRefused:
            self._record_refusal(account)
        except REFUSED as error:
            return Outcome(LOGIN, user, CRITICAL, f"{user} cannot log in ({reply_of(error)})",
                           smtp.SEE_LOG_REMEDY), None
        return Outcome(LOGIN, user, WARNING, f"the login as {user} is refused: the name or "
                       "password is wrong, or the user database is down",
                       self._account_remedy("test-password")), None

    def _offer(self, session: smtp.SmtpSession, instances: Sequence[PostfixInstance]) -> Outcome:
        """Offer mail for the test mailbox, falling back to postmaster."""
        endpoint = f"{self._service.address}:{SMTP_PORT}"
        if instances and instances[0].expects_proxy:
            return Outcome(SMTP, endpoint, UNKNOWN,
                           f"{endpoint} only accepts connections through a proxy")
        domains = instances[0].local_domains if instances else []
        # Prefer a full address. Every server must accept a bare "postmaster", but Postfix skips
        # all lookups for it, so it tests the least.
        recipient = next((candidate for candidate in (
            self._settings.test_mailbox, *(f"postmaster@{domain}" for domain in domains[:1]))
            if candidate and not self._is_refused(candidate)), "postmaster")
        try:
            outcome = session.offer(recipient)
        except ConnectionRefusedError:
            if self._must_listen():
                return Outcome(SMTP, endpoint, CRITICAL, f"nothing is listening on {endpoint}",
                               smtp.SEE_LOG_REMEDY)
            return Outcome(SMTP, endpoint, UNKNOWN, f"this site does not accept mail at {endpoint}")
        if session.is_recipient_unknown and recipient != "postmaster":
            self._record_refusal(recipient)
            return session.offer("postmaster")
        return outcome

    def _must_listen(self) -> bool:
        """Return True if port 25 is meant to be open. An MTA may serve only local programs."""
        machine = self._machine
        if any(listener.port == SMTP_PORT for listener in machine.sockets.listeners()):
            return False
        if not self._service.has_mta and not postfix.starts_at_boot(machine):
            return False
        try:
            return any(listening.port == SMTP_PORT
                       for listening in listeners.read(machine, postfix.TIMEOUT))
        except errors.Failed:
            return self._service.has_mta        # the MTA is not Postfix

    def _is_refused(self, attempt: str) -> bool:
        return _digest(attempt) in self._result.refused

    def _record_refusal(self, attempt: str) -> None:
        self._result.refused[_digest(attempt)] = self._machine.clock.wall()

    @staticmethod
    def _account_remedy(setting: str) -> str:
        return f"repair the account, or correct {setting} in {watch_settings.FILE} on both " \
            "nodes; then: mailha status --probe"


def _improve_remedies(machine: Machine, tests: Sequence[Outcome]) -> None:
    """Improve the remedies: name the unit of a dead service, and the likely cause of a refusal."""
    try:
        units = contents.read(machine).units
    except errors.MailhaError:
        units = ()
    causes = [test for test in tests if test.has_failed and test.kind in (FILTER, POLICY, TABLE)]
    for cause in causes:
        kind, _, _ = cause.target.removeprefix("proxy:").partition(":")
        port = _DATABASE_PORTS.get(kind) or cause.target.rpartition(":")[2]
        unit = next((unit.name for unit in units for socket in unit.listens
                     if socket.endswith(f":{port}" if port.isdigit() else cause.target)), "")
        if unit and kind in _DATABASE_PORTS:
            cause.remedy = f"check that its database is running: systemctl status {unit}"
        elif unit:
            cause.remedy = f"systemctl restart {unit}; if it stays down: journalctl -u {unit}"
    remedy = next((cause.remedy for cause in causes if cause.state == CRITICAL), "")
    for test in tests:
        if remedy and test.state == CRITICAL and test.kind in (SMTP, MESSAGE):
            test.remedy = remedy


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode("utf-8", "surrogateescape")).hexdigest()[:16]
