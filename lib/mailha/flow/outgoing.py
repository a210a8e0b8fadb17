# SPDX-License-Identifier: GPL-2.0-or-later
"""Detect that outgoing mail has stopped leaving. The senders would notice that only after days.

Every queue has old mail for dead or misspelt domains. So there is a warning only if the relay host
or several unrelated domains fail, and no message has left since the first of them was queued.
Mail from the null sender and held mail do not count, nor does a server that defers one recipient.
Mail that bounces leaves nothing in the queue, so the log is judged by the same rule.
"""

from __future__ import annotations

import re
from typing import NamedTuple, Sequence

from mailha.common.times import duration
from mailha.flow import queue
from mailha.flow.result import OK, OUTGOING, UNKNOWN, WARNING, LogSummary, Outcome
from mailha.products.postfix.instances import PostfixInstance, words
from mailha.products.postfix.postqueue import NULL_SENDER, QueuedMail
from mailha.products.postfix.traffic import LoggedDelivery, LoggedTraffic

STALL_LIMIT = 30 * 60.0
"""How long no mail must have left, in seconds."""

MIN_DOMAINS = 3
"""How many unrelated domains must fail."""

BOUNCE_LIMIT = 24 * 3600.0
"""How long a bounce counts, in seconds."""

_BAD_RECIPIENT = re.compile(
    r"[ -]5\.(1\.([0-36]|10) (?!\S+ Sender)|2\.[1-3] |3\.4 )|user unknown|unknown user|no such|"
    r"mailbox (unavailable|not found)|unroute?able|does not exist", re.IGNORECASE)
_BAD_CONTENT = re.compile(r"(spam|virus|content|attachment|size).*end of DATA", re.IGNORECASE)
_TOO_LARGE = re.compile(r"[ -]5\.(3\.4|2\.3) |\bsize\b|too (large|big)", re.IGNORECASE)
_BAD_SENDER = re.compile(r"sender (address|verify)", re.IGNORECASE)
_UNKNOWN_SENDER = re.compile(r" said: 4\d\d[ -]4\.1\.[78] ")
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


def record(instance: PostfixInstance, traffic: LoggedTraffic, log: LogSummary, test_mailbox: str
           ) -> None:
    """Remember the last message that has left, and the later bounces. A line may be read again."""
    relay = _relay_pattern(instance)
    own_domains = {*instance.local_domains, test_mailbox.lower().rpartition("@")[2]}
    bounced = {domain: time for domain, time in log.bounced.items() if time > traffic.reloaded}
    for delivery in traffic.deliveries:
        # An access table can name a filter, too.
        is_filter = _LOOPBACK.search(delivery.relay) \
            and not (relay and relay.search(delivery.relay))
        if delivery.program != "smtp" or is_filter or delivery.domain in own_domains:
            continue
        if delivery.status == "sent":
            log.sent = max(log.sent, delivery.time)
            bounced.clear()
        elif _is_own_mail(delivery, own_domains) and _refuses_site(delivery):
            bounced[_parent_domain(delivery.domain)] = delivery.time
            log.reply = delivery.reply[:300]
    newest = sorted(bounced, key=lambda domain: -bounced[domain])[:MIN_DOMAINS]
    log.bounced = {domain: bounced[domain] for domain in newest}


def _is_own_mail(delivery: LoggedDelivery, own_domains: set[str]) -> bool:
    """Return False for a bounce or a forwarded message. Servers refuse those of a healthy site."""
    if not delivery.sender or delivery.is_to_alias:
        return False
    # A client in mynetworks needs no login.
    has_own_sender = delivery.sender.lower().rpartition("@")[2] in own_domains
    return has_own_sender or not delivery.is_from_outside


def _refuses_site(delivery: LoggedDelivery) -> bool:
    """Return True if a server has rejected a message, but not for its recipient or content."""
    if delivery.status != "bounced" or not delivery.reply.startswith("host "):
        return False
    # The name of the server, an address or a URL may contain any word.
    said = delivery.reply.split()[2:]
    reply = " ".join("<>" if "@" in word or "://" in word else word for word in said)
    if reply.endswith("(in reply to MAIL FROM command)"):
        return not _TOO_LARGE.search(reply)
    if _BAD_SENDER.search(reply):
        return True
    return not (_BAD_RECIPIENT.search(reply) or _BAD_CONTENT.search(reply))


def test(instance: PostfixInstance, remote: Sequence[QueuedMail], log: LogSummary,
         active_since: float, now: float) -> Outcome:
    """Judge the bounces, and the queued mail for remote domains."""
    target = instance.name
    if sum(now - time < BOUNCE_LIMIT for time in log.bounced.values()) >= MIN_DOMAINS:
        return Outcome(OUTGOING, target, WARNING, f"outgoing mail for {MIN_DOMAINS} or more "
                       f"domains has bounced, and none has left since ({log.reply})",
                       "fix the cause that the reply names; then send a message to another "
                       f"domain, or run '{instance.advice('postfix', 'reload')}'")
    failing = [mail for mail in remote if mail.sender != NULL_SENDER
               and now - mail.arrived >= STALL_LIMIT and _UNREACHABLE.search(mail.reason)]
    # Forwarded spam often has a sender whose domain does not exist.
    if len({mail.sender for mail in failing}) == 1:
        failing = [mail for mail in failing if not _UNKNOWN_SENDER.search(mail.reason)]
    failing.sort(key=lambda mail: -mail.arrived)
    # What left before this node became active is in the log of the other node.
    stall = _relay_stall(instance, failing) \
        or _domains_stall([mail for mail in failing if mail.arrived >= active_since])
    if stall is None or stall.first.arrived < log.sent:
        return Outcome(OUTGOING, target, OK, "outgoing mail is not stuck in the queue")
    if not stall.is_relay and not log.begin <= now - STALL_LIMIT < log.end:
        return Outcome(OUTGOING, target, UNKNOWN,
                       "it is unknown whether outgoing mail leaves: the log is incomplete")
    cause = "the relay host fails" if stall.is_relay else f"{MIN_DOMAINS} or more domains fail"
    return Outcome(OUTGOING, target, WARNING,
                   f"no outgoing mail has left for at least {duration(now - stall.first.arrived)}: "
                   f"{cause} ({stall.first.reason})", queue.remedy(instance))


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
