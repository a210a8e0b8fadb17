# SPDX-License-Identifier: GPL-2.0-or-later
"""Test Postfix's restrictions for a client that is not in mynetworks. No message is sent.

Only a reply that shows a broken server is a fault. A site may reject or greylist any client.
"""

from __future__ import annotations

import re
from typing import Mapping, NamedTuple

from mailha.flow import smtp
from mailha.flow.clients import SmtpClient, address_literal, reply_of
from mailha.flow.ports import OpenPort
from mailha.flow.result import CRITICAL, OK, OUTSIDE, RELAY, RESOLVER, UNKNOWN, WARNING, Outcome
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.products.postfix.smtpd import RESTRICTION_LISTS, SmtpdService
from mailha.site.records.watch_settings import WatchSettings

TIMEOUT = 40.0
"""Timeout for a reply, in seconds. Each DNS lookup may first wait for a dead name server."""

NOWHERE = "probe@mailha-probe.example"
"""An address whose domain cannot exist. A resolver answers for ".invalid" even without a link."""

_HELO_NAME = "[192.0.2.1]"
"""An address needs no DNS. Many sites reject their own name and address, and localhost."""

_SERVER_FAULT = re.compile(r"4\d\d 4\.3\.[05] ")

_RESTRICTIONS_REMEDY = "repair the restriction, table or policy service; 'postconf -n' and " \
    "'postconf -P' list the restrictions"


class _Answer(NamedTuple):
    """How a session has ended.

    reply: the last reply, or why there was none.
    cause: the last error that smtpd has reported.
    is_late: smtpd has not replied in time.
    has_crashed: smtpd has exited with an error after its banner.
    """

    reply: str
    cause: str = ""
    is_late: bool = False
    has_crashed: bool = False

    @property
    def is_accepted(self) -> bool:
        """True if smtpd has asked for the message."""
        return self.reply.startswith("354")

    @property
    def is_fault(self) -> bool:
        """True if the server is broken for every such client."""
        return self.has_crashed or _SERVER_FAULT.match(self.reply) is not None \
            and not smtp.is_limit(self.reply)

    def __str__(self) -> str:
        if self.is_late:
            return f"no reply within {TIMEOUT:g} s"
        if not self.reply[:3].isdigit():
            return f"no reply ({self.cause or self.reply})"
        return f"'{self.reply}'" + (f" ({self.cause})" if self.cause and self.is_fault else "")


def test_stranger(machine: Machine, port: OpenPort, test_mailbox: str) -> Outcome:
    """Offer a message as another mail server does. The null sender needs no DNS and no SPF."""
    if port.smtpd is None:
        return Outcome(OUTSIDE, str(port), UNKNOWN,
                       "mail from outside is probed only with a Postfix on the node itself")
    answer = _offer(machine, port.smtpd, "", test_mailbox or _postmaster(port, port.smtpd), {})
    if answer.is_accepted:
        return Outcome(OUTSIDE, str(port), OK, f"{port} accepts mail from outside mynetworks")
    text = f"at {port}, a client outside mynetworks gets {answer}"
    if answer.is_fault:
        return Outcome(OUTSIDE, str(port), CRITICAL, text, _RESTRICTIONS_REMEDY)
    if answer.is_late:
        return Outcome(OUTSIDE, str(port), WARNING, text,
                       "look for a hung policy service or name server")
    return Outcome(OUTSIDE, str(port), UNKNOWN, text)


def test_resolver(machine: Machine, port: OpenPort, service: SmtpdService) -> Outcome:
    """Make smtpd look up a domain that does not exist. It replies 450 only if DNS fails."""
    answer = _offer(machine, service, NOWHERE, _postmaster(port, service), {
        **dict.fromkeys(RESTRICTION_LISTS, ""), "smtpd_relay_restrictions": "reject",
        "smtpd_sender_restrictions": "reject_unknown_sender_domain",
        "unknown_address_reject_code": "550", "unknown_address_tempfail_action": "defer"})
    if answer.is_late or answer.reply.startswith("450 4.1.8"):
        return Outcome(RESOLVER, str(port), CRITICAL, "Postfix's DNS lookups fail, and "
                       f"{service.dns_restriction()} needs them: a test gets {answer}",
                       "repair the name server in /etc/resolv.conf; a chrooted smtpd reads "
                       f"{service.value('queue_directory')}/etc/resolv.conf")
    if answer.reply.startswith("5"):
        return Outcome(RESOLVER, str(port), OK, "Postfix's DNS lookups work")
    return Outcome(RESOLVER, str(port), UNKNOWN, f"a test of Postfix's DNS lookups gets {answer}")


def test_user(machine: Machine, port: OpenPort, service: SmtpdService,
              account: WatchSettings) -> Outcome:
    """Log in, and offer a message for another domain, as a user at home does."""
    answer = _offer(machine, service, account.test_mailbox, NOWHERE, {
        "smtpd_sasl_security_options": service.value("smtpd_sasl_tls_security_options")}, account)
    if answer.is_accepted:
        return Outcome(RELAY, str(port), OK, f"{port} accepts a user's mail for other domains")
    text = f"at {port}, a user outside mynetworks who sends to another domain gets {answer}"
    if answer.is_fault:
        return Outcome(RELAY, str(port), CRITICAL, text, _RESTRICTIONS_REMEDY)
    if "access denied" in answer.reply.lower():
        return Outcome(RELAY, str(port), WARNING, text,
                       "check that the restrictions contain permit_sasl_authenticated")
    return Outcome(RELAY, str(port), UNKNOWN, text)


def _postmaster(port: OpenPort, service: SmtpdService) -> str:
    """Return a local address. Postfix skips all restrictions for "postmaster" without a domain."""
    domains = service.instance.local_domains
    return f"postmaster@{domains[0] if domains else address_literal(port.address)}"


def _offer(machine: Machine, service: SmtpdService, sender: str, recipient: str,
           settings: Mapping[str, str], account: WatchSettings | None = None) -> _Answer:
    """Offer a message to a private smtpd, and disconnect in place of sending its text."""
    try:
        child = service.start_private(
            machine, {"smtpd_sasl_auth_enable": "yes" if account else "no", **settings})
    except ChildFailed as error:
        return _Answer(error.reason)
    banner, is_late, begin = "", False, machine.clock.monotonic()
    client = SmtpClient(_HELO_NAME, TIMEOUT)
    try:
        reply = banner = client.attach(child.connection)
        if reply.startswith("2"):
            reply = client.ehlo()
        if reply.startswith("2") and account:
            user = account.test_user or account.test_mailbox
            reply = client.log_in(user, account.test_password) or "AUTH is not offered"
        if reply.startswith("2"):
            reply = client.send_envelope(sender, recipient)
        if reply.startswith("2"):
            reply = client.command("DATA")
    except OSError as error:
        reply, is_late = reply_of(error), machine.clock.monotonic() - begin >= TIMEOUT
    finally:
        client.disconnect()
        log = child.finish()
    level, cause = [("", ""), *re.findall(r": (warning|error|fatal|panic): (.*)", log)][-1]
    return _Answer(reply, cause, is_late, bool(banner) and level in ("fatal", "panic"))
