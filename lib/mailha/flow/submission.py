# SPDX-License-Identifier: GPL-2.0-or-later
"""Test that users can send: TLS and a login on ports 587 and 465, and a message each hour.

A message each minute would use up a sender's quota. The site may forbid the test account to send,
so a refusal is reported only if the same test has passed before.
"""

from __future__ import annotations

import contextlib
from functools import partial
from typing import Iterator, Sequence

from mailha.common import errors
from mailha.flow import mailbox, outside, smtp
from mailha.flow.attempts import BAN_WINDOW, HOUR, Attempts, Pauses
from mailha.flow.clients import SmtpClient, own_name, reply_of
from mailha.flow.ports import OpenPort
from mailha.flow.result import CRITICAL, OK, RELAY, SENDING, SUBMISSION, UNKNOWN, WARNING, Outcome
from mailha.flow.smtp import SEE_LOG_REMEDY
from mailha.node.machine import Machine
from mailha.products.postfix import postqueue
from mailha.products.postfix.instances import PostfixInstance
from mailha.products.postfix.postqueue import QueuedMail
from mailha.site.records.watch_settings import WatchSettings

# fail2ban counts each failed login and each rejected message.
_LOGIN_PAUSES = Pauses(
    unknown=24 * HOUR, unknown_by_hand=BAN_WINDOW, warning=BAN_WINDOW, critical=BAN_WINDOW
)
_MESSAGE_PAUSES = Pauses(ok=HOUR, unknown=HOUR, unknown_by_hand=BAN_WINDOW, warning=BAN_WINDOW)
_RELAY_PAUSES = Pauses(ok=HOUR, unknown=HOUR)


class SubmissionTest:
    """Tests the submission ports in turn.

    may_log_in: True if IMAP has just accepted the test account.
    """

    def __init__(
        self, machine: Machine, attempts: Attempts, account: WatchSettings, may_log_in: bool
    ) -> None:
        self._machine = machine
        self._attempts = attempts
        self._account = account
        self._may_log_in = may_log_in

    def run(self, ports: Sequence[OpenPort]) -> Iterator[Outcome]:
        """Yield the outcomes of all ports."""
        for port in ports:
            if port.is_restricted:
                yield _outcome(SUBMISSION, port, UNKNOWN, "needs a proxy or a client certificate")
                continue
            client = SmtpClient(
                own_name(port.address), smtp.TIMEOUT, is_tls_first=port.is_tls_first
            )
            with contextlib.closing(client):
                yield from self._test_port(port, client)

    def _test_port(self, port: OpenPort, client: SmtpClient) -> Iterator[Outcome]:
        run, account, service = self._attempts.run, self._account, port.smtpd
        connection = run(f"connect {port}", lambda: _connect(port, client))
        if connection.state != OK:
            yield connection
            return
        if not self._may_log_in:
            yield _outcome(SUBMISSION, port, UNKNOWN, "answers; no login was tried")
            return
        name = f"{port} {account.test_mailbox} {account.test_user} {account.test_password}"
        login = run(f"{SUBMISSION} {name}", lambda: self._log_in(port, client), _LOGIN_PAUSES)
        self._may_log_in = not login.has_failed
        yield login
        if login.state != OK:
            return
        yield run(f"{SENDING} {name}", lambda: self._send(port, client), _MESSAGE_PAUSES)
        if service:
            yield run(
                f"{RELAY} {name}",
                partial(outside.test_user, self._machine, port, service, account),
                _RELAY_PAUSES,
            )

    def _log_in(self, port: OpenPort, client: SmtpClient) -> Outcome:
        user = self._account.test_user or self._account.test_mailbox
        try:
            reply = client.log_in(user, self._account.test_password)
        except OSError as error:
            return _outcome(
                SUBMISSION, port, CRITICAL, f"does not answer a login ({reply_of(error)})"
            )
        if not reply:
            return _outcome(SUBMISSION, port, WARNING, "offers no login with PLAIN or LOGIN")
        if reply.startswith("2"):
            return _outcome(SUBMISSION, port, OK, "accepts the login of the test account")
        is_down = reply.startswith("454") or mailbox.SERVER_ERROR.search(reply)
        return _outcome(
            SUBMISSION,
            port,
            CRITICAL if is_down else _state_of_refusal(reply),
            f"answers the login of the test account with '{reply}'",
        )

    def _send(self, port: OpenPort, client: SmtpClient) -> Outcome:
        address = self._account.test_mailbox
        try:
            reply = client.send_envelope(address, address)
            if reply.startswith("2"):
                reply = client.send_text(mailbox.test_message(address, mailbox.SUBMITTED))
        except OSError as error:
            return _outcome(
                SENDING, port, CRITICAL, f"does not answer a user's message ({reply_of(error)})"
            )
        if reply.startswith("2"):
            return _outcome(SENDING, port, OK, "accepts a user's message")
        return _outcome(
            SENDING, port, _state_of_refusal(reply), f"answers a user's message with '{reply}'"
        )


def find_deferred(
    machine: Machine, instance: PostfixInstance, waiting: Sequence[QueuedMail], test_mailbox: str
) -> Iterator[Outcome]:
    """Report a submitted test message that is deferred, as by a filter for outgoing mail."""
    deferred = [
        mail
        for mail in waiting
        if mail.reason and mail.sender.lower() == mail.recipient == test_mailbox.lower()
    ]
    for mail in deferred:
        with contextlib.suppress(errors.Failed):
            postqueue.retry(machine, instance, mail)
    if deferred:
        yield Outcome(
            SENDING,
            test_mailbox,
            WARNING,
            f"a message from the test account is deferred ({deferred[-1].reason})",
            SEE_LOG_REMEDY,
        )


def _connect(port: OpenPort, client: SmtpClient) -> Outcome:
    """Start a session with TLS. Postfix drops it if the SASL server is unavailable."""
    try:
        reply = client.connect(port.address, port.number)
        if reply.startswith("2"):
            reply = client.ehlo()
        if reply.startswith("2") and client.offers_tls:
            reply = client.start_tls()
    except OSError as error:
        # A server other than Postfix may be waiting for a proxy.
        return _outcome(
            SUBMISSION,
            port,
            CRITICAL if port.smtpd else WARNING,
            f"fails before the login ({reply_of(error)})",
        )
    return _outcome(
        SUBMISSION,
        port,
        OK if reply.startswith("2") else _state_of_refusal(reply),
        f"answers '{reply}'",
    )


def _state_of_refusal(reply: str) -> str:
    if smtp.is_limit(reply):
        return UNKNOWN
    return CRITICAL if smtp.is_outage(reply) else WARNING


def _outcome(kind: str, port: OpenPort, state: str, text: str) -> Outcome:
    return Outcome(
        kind,
        str(port),
        state,
        f"{port} {text}",
        SEE_LOG_REMEDY if state in (CRITICAL, WARNING) else "",
    )
