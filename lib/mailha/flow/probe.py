# SPDX-License-Identifier: GPL-2.0-or-later
"""Probe the whole mail path once. This runs on the active node."""

from __future__ import annotations

import contextlib
import json
from concurrent.futures import Future, ThreadPoolExecutor, wait
from dataclasses import asdict, replace
from functools import partial
from typing import Callable, Iterator, Sequence

from mailha.common import errors
from mailha.flow import (certificates, dependencies, mailbox, outgoing, outside, ports, queue,
                         real_mail, result, smtp, submission, unattempted)
from mailha.flow.attempts import Attempts, digest
from mailha.flow.clients import REFUSED, SMTP_PORT, SUBMISSION_PORTS, ImapClient, reply_of
from mailha.flow.ports import OpenPort
from mailha.flow.result import (ADDRESS, CRITICAL, FILTER, INCOMING, KINDS, LOGIN, MESSAGE, OK,
                                OUTGOING, OUTSIDE, POLICY, QUEUE, RELAY, RESOLVER, SENDING, SMTP,
                                SUBMISSION, TABLE, UNKNOWN, WARNING, LogSummary, Outcome,
                                ProbeResult)
from mailha.node import documents, sockets
from mailha.node.commands import ChildFailed, ChildTimedOut
from mailha.node.machine import Machine, wait_for_lock
from mailha.products.postfix import instances as postfix
from mailha.products.postfix import listeners, maillog, postqueue
from mailha.products.postfix.instances import PostfixInstance
from mailha.products.postfix.postqueue import QueuedMail
from mailha.products.postfix.traffic import LoggedTraffic
from mailha.products.programs import TRUSTED_TABLE
from mailha.services import contents, records
from mailha.site.docker import engine, health
from mailha.site.docker import postfix as docker_postfix
from mailha.site.model.mail_service import MailService
from mailha.site.records import watch_settings
from mailha.site.records.watch_settings import WatchSettings

PROBE_TIMEOUT = 55.0
"""Time limit for a whole probe, in seconds, so that it ends before the next one is due."""

OPTIONAL_TIMEOUT = 48.0
"""The time, in seconds, after which a probe ends without its unfinished optional tests."""

RETRY_DELAY = 3600.0
"""Delay before a refused password or recipient is tried again, in seconds.

fail2ban counts both kinds of refusal and could ban this node, so attempts must be rare. They cannot
stop altogether: a dead user database looks like a wrong password, and only a retry shows that the
database has recovered.
"""

LOCK = f"{result.FILE}.lock"

_OWN_IDENTITY = "<>"
"""The name under which a refusal of the probe's host name or null sender is recorded."""

_BUG_REMEDY = f"check {watch_settings.FILE}; if it is correct, report a bug in mailha"

_DATABASE_PORTS = {"ldap": "389", "mysql": "3306", "pgsql": "5432"}


def run(machine: Machine, service: MailService, settings: WatchSettings, *,
        by_hand: bool = False) -> ProbeResult:
    """Run a probe, record the result and return it.

    by_hand: also try the logins and recipients that were refused in the last hour, and run the
        hourly tests.
    Raises errors.Failed.
    """
    machine.files.make_directory(watch_settings.RUN_DIRECTORY)
    with wait_for_lock(machine, LOCK, PROBE_TIMEOUT + 5, lambda: errors.Failed(
            "timed out waiting for another probe",
            remedy="'systemctl status mailha-watch' shows the running probe")):
        last = result.read(machine) or ProbeResult(0.0)
        probe = _Probe(machine, service, settings, last.successor(machine.clock.wall()), by_hand)
        try:
            # Use a child process: a socket on a hung disk would block us and hold up the alert.
            current = documents.load(ProbeResult, json.loads(
                machine.children.bounded(probe.run, timeout=PROBE_TIMEOUT)))
        except ChildFailed as error:
            current = last.successor(machine.clock.wall())
            current.tests.append(_unfinished_outcome(service, error))
        real_mail.excuse_refusal(current)
        current.count_failures(last)
        documents.write(machine, result.FILE, current)
        return current


def _unfinished_outcome(service: MailService, error: ChildFailed) -> Outcome:
    endpoint = f"{service.address}:{SMTP_PORT}"
    if isinstance(error, ChildTimedOut):
        return Outcome(SMTP, endpoint, CRITICAL, f"the probe timed out after {PROBE_TIMEOUT:g} s",
                       "look for a hung disk or server with 'ps -eo pid,stat,wchan,args'")
    return Outcome(SMTP, endpoint, WARNING, f"the probe failed: {error.reason}", _BUG_REMEDY)


class _Probe:
    """The tests that make up one probe.

    current: the result to fill in.
    """

    def __init__(self, machine: Machine, service: MailService, settings: WatchSettings,
                 current: ProbeResult, by_hand: bool) -> None:
        self._machine = machine
        self._service = service
        self._settings = settings
        self._by_hand = by_hand
        self._result = current
        current.refused = {name: time for name, time in current.refused.items()
                           if not by_hand and abs(current.time - time) < RETRY_DELAY}
        self._attempts = Attempts(current, by_hand)
        self._site = _read_site(machine)
        self._ports: list[OpenPort] = []
        self._queues: dict[str, list[QueuedMail]] = {}
        self._executor = ThreadPoolExecutor(32)
        self._optional: dict[Future[None], Outcome | None] = {}

    def run(self) -> bytes:
        """Return the result as JSON. The process must then exit, which ends unfinished tests."""
        machine, tests = self._machine, self._result.tests
        deadline = machine.clock.monotonic() + OPTIONAL_TIMEOUT
        try:
            instances = postfix.running(machine)
        except errors.Failed as error:
            instances = []
            tests.append(Outcome(TABLE, "main.cf", WARNING, "Postfix's configuration cannot be "
                                 f"read ({error.reason})", "'postfix check' shows the error"))
        self._ports = ports.find(machine, self._service.addresses, instances,
                                 has_containers=engine.is_mail_server(self._site))
        with self._isolated(OUTSIDE):
            self._start_outside_tests()
        with self._isolated(ADDRESS):
            self._start_address_tests()
        if self._by_hand or certificates.is_due(self._result):
            self._optional[self._executor.submit(self._read_certificates)] = None
        with ThreadPoolExecutor(8) as executor:
            futures: list[Future[Outcome]] = []
            for instance in instances:
                with self._isolated(FILTER):
                    futures += map(executor.submit, dependencies.tests(machine, instance))
            instances = [*self._instances_in_containers(), *instances]
            queue_test = executor.submit(self._test_queue, instances)
            with self._isolated(SMTP):
                tests += self._test_as_client(instances, queue_test)
        for future in [*futures, queue_test]:
            with self._isolated(QUEUE if future is queue_test else FILTER):
                tests.append(future.result())
        tests += list(self._unfinished_tests(deadline))
        return self._to_json()

    @contextlib.contextmanager
    def _isolated(self, kind: str) -> Iterator[None]:
        """Turn an exception into a warning, so that the other tests still count."""
        try:
            yield
        except Exception as error:
            # The text of an unexpected exception may contain a password.
            is_expected = isinstance(error, (errors.MailhaError, OSError))
            reason = str(error) if is_expected else type(error).__name__
            self._result.tests.append(Outcome(
                kind, "probe", WARNING, f"the probe's {kind} test failed: {reason}", _BUG_REMEDY))

    def _to_json(self) -> bytes:
        """Return a copy of the result, because an unfinished test may still change the original."""
        current = self._result
        tests = sorted({(test.kind, test.target): test for test in list(current.tests)}.values(),
                       key=lambda test: (KINDS.index(test.kind), test.target))
        for outcome in tests:
            outcome.text = errors.one_line(outcome.text)
        _improve_remedies(self._site.units, tests)
        if engine.is_mail_server(self._site):
            _name_containers(self._machine, self._site, tests)
        return json.dumps(asdict(replace(
            current, time=self._machine.clock.wall(), tests=tests,
            attempts=dict(current.attempts), logs=dict(current.logs)))).encode()

    # The optional tests. If one is slow, it is "not probed", and no proof that mail is down.

    def _start(self, kind: str, target: str, test: Callable[[], Outcome | Iterator[Outcome]]
               ) -> None:
        def record() -> None:
            outcomes = test()
            for outcome in [outcomes] if isinstance(outcomes, Outcome) else outcomes:
                self._result.tests.append(outcome)

        self._optional[self._executor.submit(record)] = Outcome(
            kind, target, UNKNOWN, f"the test did not end within {OPTIONAL_TIMEOUT:g} s")

    def _unfinished_tests(self, deadline: float) -> Iterator[Outcome]:
        wait(self._optional, max(0.0, deadline - self._machine.clock.monotonic()))
        for future, unfinished in self._optional.items():
            if future.done():
                with self._isolated(unfinished.kind if unfinished else ADDRESS):
                    future.result()     # raises the test's exception
            elif unfinished:
                yield unfinished

    def _start_outside_tests(self) -> None:
        for port in ports.distinct(self._ports, [SMTP_PORT]):
            self._start(OUTSIDE, str(port), partial(outside.test_stranger, self._machine, port,
                                                    self._settings.test_mailbox))
            if port.smtpd and port.smtpd.dns_restriction():
                self._start(RESOLVER, str(port),
                            partial(outside.test_resolver, self._machine, port, port.smtpd))

    def _start_address_tests(self) -> None:
        offered = [port for port in self._ports
                   if port.number in ports.BANNER_PORTS and not port.is_restricted]
        # A further address has its own purpose, so it need not offer the ports of the others.
        further = contents.more_addresses(self._machine)
        common = {port.number for port in offered if port.address not in further}
        for address in self._service.addresses[1:]:
            if not sockets.is_local(address, self._machine.sockets.local_addresses()):
                # Pacemaker reports an address that has failed or is stopped.
                self._result.tests.append(Outcome(ADDRESS, address, UNKNOWN,
                                                  f"{address} is not on this node"))
                continue
            for number in () if address in further else common:
                outcome = self._attempts.run(f"listen {address} {number}", partial(
                    ports.test_listener, address, number, self._ports))
                if outcome.state != OK:
                    self._result.tests.append(outcome)
        for port in offered:
            if port.address != self._service.address:
                self._start(ADDRESS, str(port), partial(ports.test_banner, port))

    def _start_submission_test(self, may_log_in: bool) -> None:
        test = submission.SubmissionTest(self._machine, self._attempts, self._settings, may_log_in)
        self._start(SUBMISSION, "",
                    partial(test.run, ports.distinct(self._ports, SUBMISSION_PORTS)))

    def _read_certificates(self) -> None:
        current = self._result
        presented = certificates.read(self._machine, self._ports,
                                      _own_ports(self._machine, self._service))
        # If one is missing, its server may be restarting, so the next probe reads them again.
        is_complete = len(presented) >= len(current.certificates)
        current.certificates = presented
        current.certificates_time = current.time if is_complete else 0.0

    def _test_real_mail(self, instance: PostfixInstance, remote: Sequence[QueuedMail]
                        ) -> Iterator[Outcome]:
        machine, now = self._machine, self._machine.clock.wall()
        log = self._result.logs.setdefault(instance.name, LogSummary())
        try:
            # The periods overlap, because the lines of one message belong together.
            lines = maillog.read(machine, instance, max(min(log.end - 1, now - real_mail.WINDOW),
                                                        now - real_mail.QUIET_LIMIT))
        except errors.Failed as error:
            yield Outcome(INCOMING, instance.name, UNKNOWN, f"the log was not read: {error.reason}")
        else:
            if lines:
                log.extend(lines[0].time, lines[-1].time)
            traffic = LoggedTraffic(instance, lines, _own_addresses(machine))
            real_mail.record(traffic, log)
            outgoing.record(instance, traffic, log, self._settings.test_mailbox)
            yield real_mail.test_sessions(instance, traffic, now)
        yield outgoing.test(instance, remote, log, self._result.since, now)

    # The tests that must end in time

    def _instances_in_containers(self) -> list[PostfixInstance]:
        try:
            if engine.is_mail_server(self._site):
                return docker_postfix.running(self._machine)
        except (errors.Failed, OSError) as error:
            self._result.tests.append(Outcome(OUTGOING, engine.TITLE, UNKNOWN,
                                              f"the containers were not read: {error}"))
        return []

    def _test_queue(self, instances: Sequence[PostfixInstance]) -> Outcome:
        machine, test_mailbox = self._machine, self._settings.test_mailbox
        if not instances:
            of_exim = None if engine.is_mail_server(self._site) else unattempted.test_exim(machine)
            return of_exim or Outcome(
                QUEUE, "", UNKNOWN, "the queue was not read: found no running Postfix")
        waiting = []
        waits = []
        for instance in instances:
            try:
                self._queues[instance.name], length = postqueue.sample(machine, instance)
            except errors.Failed as error:
                self._result.tests.append(Outcome(OUTGOING, instance.name, UNKNOWN,
                                                  "the queue was not read"))
                return Outcome(QUEUE, "", UNKNOWN, error.reason)
            self._result.queue_length += length
            local, remote = queue.split(machine, instance, self._queues[instance.name])
            waiting += local
            waits += unattempted.in_postfix(machine, instance, local)
            self._start(OUTGOING, instance.name, partial(self._test_real_mail, instance, remote))
            self._start(SENDING, test_mailbox,
                        partial(submission.find_deferred, machine, instance, local, test_mailbox))
        now = machine.clock.wall()
        self._result.queue_age = max([0.0, *(now - mail.arrived for mail in waiting)])
        stuck = queue.evaluate(instances[0], waiting, now)
        untried = unattempted.evaluate(waits, queue.remedy(instances[0]))
        return untried if untried.has_failed and not stuck.has_failed else stuck

    def _test_as_client(self, instances: Sequence[PostfixInstance], queue_test: Future[Outcome]
                        ) -> list[Outcome]:
        """Test what a client of the site would see: SMTP, a login and a message."""
        address, recipient = self._service.address, self._settings.test_mailbox
        if not address:
            return [Outcome(kind, "", UNKNOWN, "the cluster has no floating address")
                    for kind in (SMTP, LOGIN, MESSAGE)]
        with contextlib.ExitStack() as stack:
            login, client = Outcome(LOGIN, "", UNKNOWN, "the login was not tested"), None
            with self._isolated(LOGIN):
                login, client = self._log_in()
            self._start_submission_test(may_log_in=client is not None)
            if client:
                stack.callback(client.close)
            # A container does not trust this node.
            name = next((instance.settings.get("myhostname", "") for instance in instances
                         if instance.container), "")
            session = stack.enter_context(contextlib.closing(smtp.SmtpSession(address, name)))
            if self._is_refused(_OWN_IDENTITY) or self._is_refused(recipient):
                session.policy_reply = self._result.policy_reply        # it is not provoked again
            smtp_outcome = self._offer(session, instances)
            message = Outcome(MESSAGE, recipient, UNKNOWN, "no test message was sent" if recipient
                              else "there is no test mailbox")
            if recipient and self._is_refused(_OWN_IDENTITY):
                message.text += ": the site rejects the probe's host name or null sender"
            elif recipient and self._is_refused(recipient):
                message = Outcome(MESSAGE, recipient, WARNING, f"{address} refuses mail for the "
                                  f"test mailbox {recipient}", self._account_remedy("test-mailbox"))
                if session.policy_reply:
                    message.text += f" ({session.policy_reply})"
            stack.enter_context(self._isolated(MESSAGE))
            try:
                if client and session.takes_message and session.recipient == recipient:
                    trip = mailbox.RoundTrip(self._machine, instances, client, recipient)
                    wait([queue_test], postfix.TIMEOUT)
                    message = trip.run(session, self._queues)
                    self._result.is_message_overdue = trip.is_overdue
                elif client:
                    mailbox.delete_test_messages(client)
            except REFUSED as error:
                login = Outcome(LOGIN, login.target, CRITICAL, "the test mailbox cannot be "
                                f"read ({reply_of(error)})", smtp.SEE_LOG_REMEDY)
        self._result.policy_reply = session.policy_reply
        return [smtp_outcome, login, message]

    def _log_in(self) -> tuple[Outcome, ImapClient | None]:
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
        if any(port.is_restricted for port in self._ports
               if (port.address, port.number) == (self._service.address, SMTP_PORT)):
            return Outcome(SMTP, endpoint, UNKNOWN,
                           f"{endpoint} only accepts connections through a proxy, or with a "
                           "client certificate")
        domains = instances[0].local_domains if instances and not instances[0].container else []
        # Prefer a full address. Every server must accept a bare "postmaster", but Postfix skips
        # all lookups for it, so it tests the least.
        candidates = [self._settings.test_mailbox]
        if domains:
            candidates.append(f"postmaster@{domains[0]}")
        usable = (address for address in candidates if address and not self._is_refused(address))
        recipient = next(usable, "postmaster")
        if self._is_refused(_OWN_IDENTITY):
            recipient = "postmaster"
        try:
            outcome = session.offer(recipient)
        except ConnectionRefusedError:
            if self._must_listen():
                return Outcome(SMTP, endpoint, CRITICAL, f"nothing is listening on {endpoint}",
                               smtp.SEE_LOG_REMEDY)
            return Outcome(SMTP, endpoint, UNKNOWN, f"this site does not accept mail at {endpoint}")
        if recipient == "postmaster":
            return outcome
        if session.is_probe_rejected:
            self._record_refusal(_OWN_IDENTITY)
        elif session.is_recipient_unknown:
            self._record_refusal(recipient)
        elif not session.is_greylisted:
            return outcome
        return session.offer("postmaster")

    def _must_listen(self) -> bool:
        """Return True if port 25 is meant to be open. An MTA may serve only local programs."""
        machine = self._machine
        if SMTP_PORT in engine.mail_ports(self._site):
            return True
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
        return digest(attempt) in self._result.refused

    def _record_refusal(self, attempt: str) -> None:
        self._result.refused[digest(attempt)] = self._machine.clock.wall()

    @staticmethod
    def _account_remedy(setting: str) -> str:
        return f"repair the account, or correct {setting} in {watch_settings.FILE} on both " \
            "nodes; then: mailha status --probe"


def _read_site(machine: Machine) -> contents.Contents:
    try:
        return contents.read(machine)
    except errors.MailhaError:
        return contents.Contents()


def _own_ports(machine: Machine, service: MailService) -> set[int]:
    """Return the ports of the services that the mail server's agent has started."""
    numbers: set[int] = set()
    with contextlib.suppress(errors.MailhaError):
        group = records.read(machine, service.server)
        for started in group.services if group else ():
            numbers.update(listening.port for listening in started.listens)
    return numbers


def _own_addresses(machine: Machine) -> set[str]:
    """Return the addresses from which probes, filters and the cron jobs of both nodes connect."""
    addresses = {"127.0.0.1", "::1", *machine.sockets.local_addresses()}
    with contextlib.suppress(OSError, errors.Failed):
        addresses.update(machine.files.read(TRUSTED_TABLE).decode(errors="replace").split())
    return addresses


def _name_containers(machine: Machine, site: contents.Contents, tests: Sequence[Outcome]) -> None:
    """Add the dead and hung containers to each critical outcome."""
    failed = [test for test in tests if test.state == CRITICAL]
    if not failed:
        return
    faults = health.find_faults(machine, site)
    for test in failed:
        test.text = "; ".join(dict.fromkeys([test.text, *(fault.describe() for fault in faults)]))
        if faults:
            test.remedy = faults[0].remedy
        elif test.kind != QUEUE:
            test.remedy = "see 'docker ps --all' and 'docker logs NAME'"


def _improve_remedies(units: Sequence[contents.SiteUnit], tests: Sequence[Outcome]) -> None:
    """Improve the remedies: name the unit of a dead service, and the likely cause of a refusal."""
    causes = [test for test in tests if test.remedy and test.kind in (FILTER, POLICY, TABLE)]
    for cause in causes:
        kind, _, _ = cause.target.removeprefix("proxy:").partition(":")
        port = _DATABASE_PORTS.get(kind) or cause.target.rpartition(":")[2]
        unit = _listening_unit(units, f":{port}" if port.isdigit() else cause.target)
        if unit and kind in _DATABASE_PORTS:
            cause.remedy = f"check that its database is running: systemctl status {unit}"
        elif unit:
            cause.remedy = f"systemctl restart {unit}; if it stays down: journalctl -u {unit}"
    # A service that does not react is only a suspect. Mail bypasses one that has a warning.
    causes = sorted((cause for cause in causes if cause.state != WARNING),
                    key=lambda cause: cause.state != CRITICAL)
    for test in tests if causes else ():
        if test.state == CRITICAL and test.kind in (SMTP, MESSAGE, SUBMISSION, SENDING, RELAY) \
                or test.has_failed and test.kind in (OUTSIDE, INCOMING):
            test.remedy = causes[0].remedy
            if "timed out" in test.text or causes[0].state == UNKNOWN:
                test.text += f"; {causes[0].text}"


def _listening_unit(units: Sequence[contents.SiteUnit], suffix: str) -> str:
    """Return the first unit that has a socket whose name ends with a suffix, or ""."""
    for unit in units:
        if any(socket.endswith(suffix) for socket in unit.listens):
            return unit.name
    return ""
