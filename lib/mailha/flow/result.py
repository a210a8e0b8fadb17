# SPDX-License-Identifier: GPL-2.0-or-later
"""The result of a mail flow probe, and the file in /run that holds the last result."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from mailha.node import documents
from mailha.node.machine import Machine
from mailha.products.postfix import dependencies, queue_files
from mailha.site.records.watch_settings import RUN_DIRECTORY

FILE = f"{RUN_DIRECTORY}/probe.json"

MAX_AGE = 180.0
"""The age, in seconds, at which a result is out of date, because two probes have been missed."""

CRITICAL, WARNING, UNKNOWN, OK = STATES = ("critical", "warning", "unknown", "ok")
"""The states, most severe first.

CRITICAL: mail is refused or stuck.
UNKNOWN: mail flow could not be probed.
"""

SMTP, QUEUE, LOGIN, MESSAGE = "smtp", "queue", "login", "message"
FILTER, POLICY, DELIVERY, TABLE = dependencies.KINDS
OUTSIDE, RESOLVER, ADDRESS, OUTGOING = "outside", "resolver", "address", "outgoing"
SUBMISSION, SENDING, RELAY, INCOMING = "submission", "sending", "relay", "incoming"
KINDS = (SMTP, LOGIN, MESSAGE, FILTER, POLICY, DELIVERY, TABLE, QUEUE, RESOLVER, OUTSIDE,
         SUBMISSION, SENDING, RELAY, INCOMING, OUTGOING, ADDRESS)

_EFFECTS = {SMTP: "mail is refused", POLICY: "mail is refused", QUEUE: "mail is stuck",
            DELIVERY: "mail is stuck", LOGIN: "users cannot read mail",
            **dict.fromkeys((OUTSIDE, RESOLVER), "mail from outside is refused"),
            **dict.fromkeys((SUBMISSION, SENDING, RELAY), "users cannot send mail")}

_NOT_PROBED = {OUTSIDE: "mail from outside", RESOLVER: "DNS", SUBMISSION: "submission",
               SENDING: "submission", RELAY: "sending to other domains", OUTGOING: "outgoing mail"}

EXEMPT_REMEDY = "exempt the nodes' addresses and the floating address in that policy or filter"

WARN_BEFORE_EXPIRY = 14 * 24 * 3600.0
"""How long before a certificate's expiry to warn, in seconds. Certbot renews 30 days before expiry,
so by this time the renewal has failed.
"""

FAILURES_TO_CONFIRM = 2
"""The number of consecutive failures before a test is reported. A single failure may be caused by a
service restart.
"""


@dataclass
class Outcome:
    """The result of one test of a probe.

    kind: one of KINDS.
    target: the address, socket or table.
    text: the result in words, with the server's reply.
    remedy: what to do if the test has failed.
    failures: the number of consecutive failures.
    """

    kind: str
    target: str
    state: str
    text: str
    remedy: str = ""
    failures: int = 0

    @property
    def has_failed(self) -> bool:
        """True if the test has failed, even if only once."""
        return self.state in (CRITICAL, WARNING)

    @property
    def is_confirmed(self) -> bool:
        """True if the test has failed often enough to be reported."""
        return self.failures >= FAILURES_TO_CONFIRM

    @property
    def headline(self) -> str:
        """The text, preceded by the effect on mail flow if the failure is critical."""
        if self.state != CRITICAL:
            return self.text
        return f"{_EFFECTS.get(self.kind, 'mail is not flowing')}: {self.text}"


@dataclass
class LastAttempt:
    """The last run of a test that depends on its earlier results.

    has_passed: True if any run has passed.
    """

    time: float
    outcome: Outcome
    has_passed: bool


@dataclass
class PresentedCertificate:
    """The certificate that clients get at an address and port.

    unit: the service on that port; looked up only if the certificate expires soon.
    """

    endpoint: str
    expiry: float
    unit: str = ""

    def expires_soon(self, now: float) -> bool:
        """Return True if the certificate has expired, or should have been renewed."""
        return self.expiry <= now + WARN_BEFORE_EXPIRY


@dataclass
class LogSummary:
    """What the probes remember of the log of one Postfix instance.

    begin, end: the period that they have read without a gap.
    delivered, sent: when a message from outside last reached a mailbox, and when one last left.
    bounced: when mail for a few domains has bounced since then. reply: the last reason.
    """

    begin: float = 0.0
    end: float = 0.0
    delivered: float = 0.0
    sent: float = 0.0
    bounced: dict[str, float] = field(default_factory=dict)
    reply: str = ""

    def extend(self, begin: float, end: float) -> None:
        """Add a period that was read. Mail may have left during a gap before it."""
        if not begin <= self.end <= end:
            self.begin, self.bounced = begin, {}
        self.end = end


@dataclass
class ProbeResult:
    """The result of a probe of the whole mail path.

    time: when the probe ended.
    queue_age: how long the oldest local mail has been waiting, in seconds; None if the queue was
        not read.
    refused: the time at which the server refused each login or recipient, by digest. The probes
        of the next hour do not repeat these attempts, so that fail2ban does not ban this node.
    is_message_overdue: the test message of an earlier probe is still in the queue.
    since: the time from which this node has probed without a gap.
    attempts: see mailha.flow.attempts.
    certificates_time: when the certificates were read.
    logs: by the name of the Postfix instance.
    policy_reply: the reply with which a policy or filter of the site refuses the probe, or "".
    last_admitted: when a probe last met no such refusal.
    is_excused: other people's mail is delivered in spite of that refusal.
    queue_length: the number of queued messages, as far as they were counted.
    """

    time: float
    tests: list[Outcome] = field(default_factory=list)
    queue_age: float | None = None
    refused: dict[str, float] = field(default_factory=dict)
    is_message_overdue: bool = False
    since: float = 0.0
    attempts: dict[str, LastAttempt] = field(default_factory=dict)
    certificates: list[PresentedCertificate] = field(default_factory=list)
    certificates_time: float = 0.0
    logs: dict[str, LogSummary] = field(default_factory=dict)
    policy_reply: str = ""
    last_admitted: float = 0.0
    is_excused: bool = False
    queue_length: int = 0

    def successor(self, now: float) -> ProbeResult:
        """Return an empty result for the next probe, with all that it must remember."""
        has_gap = not self.since or abs(now - self.time) > MAX_AGE
        return replace(self, time=now, tests=[], queue_age=None, is_message_overdue=False,
                       queue_length=0, is_excused=False, since=now if has_gap else self.since)

    def count_failures(self, last: ProbeResult) -> None:
        """Carry the failure counts over from the previous probe."""
        counts = {(test.kind, test.target): test.failures for test in last.tests
                  if abs(self.time - last.time) <= MAX_AGE}
        for test in self.tests:
            test.failures = counts.get((test.kind, test.target), 0) + 1 if test.has_failed else 0

    @property
    def failed(self) -> list[Outcome]:
        """The tests whose failure is confirmed, most severe first."""
        return sorted((test for test in self.tests if test.is_confirmed),
                      key=lambda test: STATES.index(test.state))

    def verdict(self) -> tuple[str, str]:
        """Return the overall state, and a description that also mentions what was not probed."""
        if self.failed:
            return self.failed[0].state, self.failed[0].headline
        for test in self.tests:
            if test.has_failed:
                return UNKNOWN, f"one probe has failed: {test.text}; it is repeated in a " \
                    "minute, or now with 'mailha status --probe'"
        if self.is_message_overdue:
            return UNKNOWN, self._text_of(MESSAGE)
        passed = {test.kind for test in self.tests if test.state == OK}
        if MESSAGE in passed:
            text = "a test message is accepted and delivered, and its recipient can log in"
        elif self.is_excused:
            text = "the site refuses the probe, but its log shows that other mail is delivered"
        elif SMTP in passed:
            text = "mail is accepted"
        else:
            return UNKNOWN, self._text_of(SMTP)
        if self.queue_length > queue_files.LONG:
            text += f"; the queue is long: at least {self.queue_length} messages, of which " \
                f"{queue_files.LONG} were checked"
        missing = self._not_probed(passed)
        return OK, f"{text}; not probed: {', '.join(missing)}" if missing else text

    def _text_of(self, kind: str) -> str:
        return next((test.text for test in self.tests if test.kind == kind), "")

    def _not_probed(self, passed: set[str]) -> list[str]:
        names = []
        if MESSAGE not in passed:
            for kind, name in (MESSAGE, "filtering"), (LOGIN, "logins"), (QUEUE, "the queue"):
                if kind not in passed:
                    names.append(name)
        for test in self.tests:
            if test.state == UNKNOWN and test.kind in (*_NOT_PROBED, ADDRESS):
                names.append(_NOT_PROBED.get(test.kind, test.target))
        return list(dict.fromkeys(names))


def read(machine: Machine) -> ProbeResult | None:
    """Return the last result on this node, None if there is none."""
    return documents.read(machine, FILE, ProbeResult)
