# SPDX-License-Identifier: GPL-2.0-or-later
"""Detect that outgoing mail has stopped leaving. The senders would notice that only after days.

Every queue has old mail for dead or misspelt domains. So there is a warning only if the relay host
or several unrelated domains fail, and no message has left since the first of them was queued.
Bounces and held mail do not count, and neither does a server that defers one recipient.
"""

from __future__ import annotations

import re
from typing import NamedTuple, Sequence

from mailha.common import errors
from mailha.flow.result import OK, OUTGOING, UNKNOWN, WARNING, Outcome, ProbeResult, duration
from mailha.node.machine import Machine
from mailha.products.postfix import deliveries
from mailha.products.postfix.instances import PostfixInstance, words
from mailha.products.postfix.postqueue import NULL_SENDER, QueuedMail

STALL_LIMIT = 30 * 60.0
"""How long no mail must have left, in seconds."""

MIN_DOMAINS = 3
"""How many unrelated domains must fail."""

_UNREACHABLE = re.compile(
    r"connect to |Name service error|unable to look up host|SASL authentication failed|"
    r"refused to talk to me|lost connection with|conversation with \S+ timed out|"
    r"TLS is required|Cannot start TLS|certificate not (trusted|verified)|mail transport|"
    r"Relay access denied|in reply to MAIL FROM")
_SERVER = re.compile(r"[\w.:-]+\[([\da-f.:]+)\]")
_LOOPBACK = re.compile(r"\[(127\.[\d.]+|::1)\]")


class _Stall(NamedTuple):
    """Evidence in the queue that no mail can leave.

    first: the oldest message that the evidence needs.
    """

    first: QueuedMail
    is_relay: bool


def test(machine: Machine, instance: PostfixInstance, remote: Sequence[QueuedMail],
         result: ProbeResult, test_mailbox: str) -> Outcome:
    """Judge the queued mail for remote domains. The log is read only if the queue suggests a fault.

    result: the running probe, which remembers the last delivery.
    """
    now, target = machine.clock.wall(), instance.directory
    failing = [mail for mail in remote if mail.sender != NULL_SENDER
               and now - mail.arrived >= STALL_LIMIT and _UNREACHABLE.search(mail.reason)]
    failing.sort(key=lambda mail: -mail.arrived)
    # What left before this node became active is in the log of the other node.
    stall = _relay_stall(instance, failing) \
        or _domains_stall([mail for mail in failing if mail.arrived >= result.since])
    if stall and stall.first.arrived >= result.last_sent.get(target, 0.0):
        try:
            result.last_sent[target] = _last_sent(machine, instance, stall.first.arrived,
                                                  test_mailbox)
        except errors.Failed as error:
            if not stall.is_relay:
                return Outcome(OUTGOING, target, UNKNOWN,
                               f"it is unknown whether outgoing mail leaves: {error.reason}")
    if stall is None or stall.first.arrived < result.last_sent.get(target, 0.0):
        return Outcome(OUTGOING, target, OK, "outgoing mail is not stuck in the queue")
    cause = "the relay host fails" if stall.is_relay else f"{MIN_DOMAINS} or more domains fail"
    return Outcome(OUTGOING, target, WARNING,
                   f"no outgoing mail has left for at least {duration(now - stall.first.arrived)}: "
                   f"{cause} ({stall.first.reason})",
                   f"'postqueue -c {target} -p' lists the messages; after fixing the cause: "
                   f"postqueue -c {target} -f")


def _relay_stall(instance: PostfixInstance, failing: Sequence[QueuedMail]) -> _Stall | None:
    relay = _relay_pattern(instance)
    return next((_Stall(mail, True) for mail in failing
                 if relay and relay.search(mail.reason)), None)


def _domains_stall(failing: Sequence[QueuedMail]) -> _Stall | None:
    """Find unrelated domains that fail: they share neither a server nor a parent domain."""
    domains: set[str] = set()
    servers: set[str] = set()
    for mail in failing:
        server = _SERVER.search(mail.reason)
        servers.add(server[1] if server else mail.domain)
        domains.add(_parent_domain(mail.domain))
        if min(len(domains), len(servers)) >= MIN_DOMAINS:
            return _Stall(mail, False)
    return None


def _parent_domain(domain: str) -> str:
    """Return "example.org" for "lists.example.org", and "example.co.uk" for "a.example.co.uk"."""
    length = 3 if re.search(r"\.\w{2,3}\.\w\w$", domain) else 2
    return ".".join(domain.split(".")[-length:])


def _relay_pattern(instance: PostfixInstance) -> re.Pattern[str] | None:
    """Return a pattern that finds the relay hosts in a text of Postfix; None if there are none."""
    relays = instance.settings.get("default_transport", "").partition(":")[2] \
        or instance.settings.get("relayhost", "")
    patterns = []
    for relay in words(relays):
        match = re.fullmatch(r"(\[.*\]|[^:]+)(?::(\d+)|:.+)?", relay)
        if match:
            host = re.escape(match[1].strip("[]").lower().removeprefix("ipv6:"))
            other_port = rf"(?!\[[^]]*\]:(?!{match[2]}\b)\d)" if match[2] else ""
            patterns.append(rf"(?<![\w\[-]){host}(?![\w.-]){other_port}")
    return re.compile("|".join(patterns), re.IGNORECASE) if patterns else None


def _last_sent(machine: Machine, instance: PostfixInstance, since: float,
               test_mailbox: str) -> float:
    """Return when a message last left, 0 if none has left since a time. Raises errors.Failed."""
    relay = _relay_pattern(instance)
    own_domains = {*instance.local_domains, test_mailbox.lower().rpartition("@")[2]}
    latest = 0.0
    for delivery in deliveries.read(machine, instance, since):
        # Postfix also logs "sent" when it passes a message to a content filter.
        is_filter = _LOOPBACK.search(delivery.relay) \
            and not (relay and relay.search(delivery.relay))
        if not is_filter and delivery.domain not in own_domains:
            latest = max(latest, delivery.time)
    return latest
